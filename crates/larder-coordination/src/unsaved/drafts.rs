// SPDX-License-Identifier: Apache-2.0
//! Asks other nodes about their open files, and answers them.
//!
//! A file that is too new to be listed is found by the claim on its name.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use larder_core::{
    Error, Result,
    request::{Wait, waiting},
};

use super::{
    exchange::UnsavedExchange,
    messages::{DATA_TAG, DraftQuery, DraftRead, DraftReport, Saving, UnsavedMessage},
};
use crate::protocol::encode;

/// How many drafts one reply describes.
const REPORTS_MAX: usize = 5_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a query that waits for a save.
const SAVING_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A draft on another node.
#[derive(Debug, Clone)]
pub struct PeerDraft {
    /// The node that has it.
    pub holder: u64,
    /// The draft's state, as that node reported it.
    pub report: DraftReport,
}

impl UnsavedExchange {
    /// Returns whether no other node lists any file.
    pub fn is_quiet(&self) -> bool {
        !self.table.read().has_open_files()
    }

    /// Returns the nodes that list the file `uri`, or a file in that directory. Sends no message.
    pub fn listed_holders(&self, uri: &str) -> BTreeSet<u64> {
        self.table.read().file_holders(uri, self.members.now())
    }

    /// Asks the arbiter which nodes may be creating the file `uri`, or a file in that directory.
    pub async fn find_creators(&self, uri: &str) -> BTreeSet<u64> {
        let may_ask = || {
            let now = self.members.now();
            self.searches.lock().reserve(1.0, now, Duration::ZERO).is_some()
        };
        waiting(Wait::Peer, self.claims.find_creators(uri, may_ask)).await
    }

    /// Returns the drafts that match `query` on those of the `holders` that respond.
    pub async fn ask_all(&self, holders: BTreeSet<u64>, query: &DraftQuery) -> Vec<PeerDraft> {
        if holders.is_empty() {
            return Vec::new();
        }
        let responding = self.members.responding();
        let asked = holders.intersection(&responding).map(|holder| self.ask(*holder, query));
        join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    /// Returns the drafts that match `query` on one node.
    ///
    /// Fails if the node does not respond.
    pub async fn ask(&self, holder: u64, query: &DraftQuery) -> Result<Vec<PeerDraft>> {
        let timeout = match query.saving {
            Saving::Never | Saving::InBackground => CALL_TIMEOUT,
            Saving::ForReader | Saving::ForWriter | Saving::ForRemoval => SAVING_TIMEOUT,
        };
        let message = UnsavedMessage::DescribeDrafts(query.clone());
        let reports: Vec<DraftReport> =
            waiting(Wait::Peer, self.members.call(holder, &message, timeout)).await?;
        Ok(reports.into_iter().map(|report| PeerDraft { holder, report }).collect())
    }

    /// Reads a draft of another node.
    ///
    /// Fails with `Stale` if the draft has ended, and otherwise if the node does not respond.
    pub async fn read(&self, holder: u64, read: DraftRead) -> Result<Bytes> {
        let environment = &self.members.environment;
        let call = environment.host.call(holder, encode(&UnsavedMessage::ReadDraft(read)));
        let reply = waiting(Wait::Peer, environment.clock.within(READ_TIMEOUT, call)).await?;
        match reply.split_first() {
            Some((&DATA_TAG, data)) if data.len() <= read.length => Ok(reply.slice(1..)),
            _ => Err(Error::stale("the node that was writing the file no longer has it")),
        }
    }

    pub(super) async fn describe_own(&self, query: &DraftQuery) -> Vec<DraftReport> {
        let hosts = self.hosts();
        let reports = join_all(hosts.iter().map(|it| it.describe(query))).await;
        reports.into_iter().flatten().take(REPORTS_MAX).collect()
    }

    pub(super) async fn read_own(&self, read: DraftRead) -> Bytes {
        for host in self.hosts() {
            if let Some(data) = host.read(read).await {
                return [&[DATA_TAG], &data[..]].concat().into();
            }
        }
        Bytes::new()
    }
}
