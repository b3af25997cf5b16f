// SPDX-License-Identifier: Apache-2.0
//! The questions about mounts that precede and follow a change.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_core::Result;
use serde_json::Value;

use crate::{
    nodes::Cluster,
    wire::{MOUNT_CHANGE, NodeInfo},
};

/// How long a member that is away has to answer a question.
const AWAY_TIMEOUT: Duration = Duration::from_secs(2);
/// How often, and how many times, the heartbeats are checked for a changed mount.
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_POLLS_MAX: u32 = 60;

/// What the mount registry asks of the other nodes.
#[async_trait]
pub trait MountPeers: Send + Sync {
    /// Returns the addresses of the other nodes that this one is configured to join.
    fn seeds(&self) -> Vec<String>;

    /// Sends `question` to every member. Returns the address and answer of each that gives one
    /// within `wait`, or sooner if it is known to be away.
    async fn ask_about_mounts(&self, question: &Value, wait: Duration) -> Vec<(String, Value)>;

    /// Like [`Self::ask_about_mounts`], but also asks the seeds that are no members yet.
    async fn ask_seeds_about_mounts(&self, question: &Value) -> Vec<(String, Value)>;

    /// Waits a few heartbeats at most, until this node and the reachable peers report `location`
    /// for the shared mount `name`. Until then, the status shows a change as a disagreement.
    async fn wait_for_mount_reports(&self, name: &str, location: Option<String>);
}

#[async_trait]
impl MountPeers for Cluster {
    fn seeds(&self) -> Vec<String> {
        let seeds = self.settings.join.iter().filter(|it| *it != self.address());
        seeds.cloned().collect()
    }

    async fn ask_about_mounts(&self, question: &Value, wait: Duration) -> Vec<(String, Value)> {
        self.ask_all(self.member_addresses(), question, wait).await
    }

    async fn ask_seeds_about_mounts(&self, question: &Value) -> Vec<(String, Value)> {
        let mut addresses = self.member_addresses();
        addresses.extend(self.resolve_seeds().await);
        addresses.remove(self.address());
        self.ask_all(addresses, question, AWAY_TIMEOUT).await
    }

    async fn wait_for_mount_reports(&self, name: &str, location: Option<String>) {
        let agrees = |about: &NodeInfo| {
            let reported = about.mounts.iter().find(|(mount, _)| mount.as_str() == name);
            reported.map(|(_, it)| it) == location.as_ref()
        };
        let all_agree = || {
            let members = self.members();
            let mut peers = members.current().filter(|it| !it.is_away);
            agrees(&members.about) && peers.all(|peer| agrees(&peer.about))
        };
        for _ in 0..REPORT_POLLS_MAX {
            if all_agree() {
                return;
            }
            self.settings.clock.sleep(REPORT_POLL_INTERVAL).await;
        }
    }
}

impl Cluster {
    /// Returns the address at which other nodes reach this one.
    pub fn address(&self) -> &str {
        &self.settings.me.address
    }

    async fn ask_all(
        &self,
        addresses: BTreeSet<String>,
        question: &Value,
        wait: Duration,
    ) -> Vec<(String, Value)> {
        let ask = |address: String| async move {
            let is_present =
                self.members().peers.values().any(|it| !it.is_away && it.member.address == address);
            let wait = if is_present { wait } else { AWAY_TIMEOUT };
            let sending = self.send(&self.client, &address, MOUNT_CHANGE, question);
            let answer = self.settings.clock.timeout(wait, sending).await.and_then(Result::ok);
            Some((address, answer?))
        };
        join_all(addresses.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Returns the addresses of the other members, reachable or not.
    fn member_addresses(&self) -> BTreeSet<String> {
        let members = self.members();
        let current = members.current().map(|peer| peer.member.address.clone());
        current.chain(members.absent().map(|record| record.address.clone())).collect()
    }
}
