// SPDX-License-Identifier: Apache-2.0
//! Sends and answers the messages about unsaved files.
//!
//! Locking: no lock is held across an await, or while another is taken.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_core::{
    Error, RateLimit, Result, TokenBucket,
    background::spawn_service_on,
    request::{Wait, waiting},
};
use parking_lot::{Mutex, RwLock};
use tokio::runtime;

use super::{
    messages::{
        DATA_TAG, DraftMessage, DraftQuery, DraftRead, DraftReport, NodeList, Saving, Update,
    },
    registry::{Registry, RegistryCopy},
};
use crate::{
    names::{Holder, Members},
    protocol::{decode, encode},
};

const LIST_INTERVAL: Duration = Duration::from_secs(1);
/// The size of the URIs that one node lists. They must fit in one message.
const LIST_BYTES_MAX: usize = 256 << 10;
/// How many drafts one reply describes.
const REPORTS_MAX: usize = 5_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a query that waits for a save.
const SAVING_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a node asks the arbiter who is creating a missing file. In a storm of such lookups,
/// as from an import, it finds new files only once they are listed.
const SEARCH_RATE: RateLimit = RateLimit { per_second: 20.0, burst: 200.0 };

/// The drafts of one FUSE mount.
#[async_trait]
pub trait DraftHost: Debug + Send + Sync {
    /// Returns the URIs of the files that other nodes should ask for, or `None` if the mount shares
    /// no writable store. It is called once a second.
    fn list(&self) -> Option<Vec<String>>;

    /// Learns that another node has begun to list a file.
    fn on_listed(&self, uri: &str);

    /// Answers a query.
    async fn describe(&self, query: &DraftQuery) -> Vec<DraftReport>;

    /// Returns the requested bytes, or `None` if it does not have them.
    async fn read(&self, read: DraftRead) -> Option<Vec<u8>>;
}

/// A draft on another node.
#[derive(Debug, Clone)]
pub struct PeerDraft {
    /// The node that has it.
    pub holder: u64,
    /// The draft's state, as that node reported it.
    pub report: DraftReport,
}

/// Connects the drafts of this node's FUSE mounts with those of other nodes.
#[derive(Debug)]
pub struct DraftExchange {
    members: Arc<Members>,
    claims: Arc<Holder>,
    /// `None` until the first mount starts the task that sends the lists.
    hosts: Mutex<Option<Vec<Weak<dyn DraftHost>>>>,
    /// In use while this node is an arbiter.
    registry: Mutex<Registry>,
    copy: RwLock<RegistryCopy>,
    searches: Mutex<TokenBucket>,
}

impl DraftExchange {
    pub(crate) fn new(members: Arc<Members>, claims: Arc<Holder>) -> Self {
        Self {
            hosts: Mutex::default(),
            registry: Mutex::new(Registry::new(members.environment.random.next())),
            copy: RwLock::default(),
            searches: Mutex::new(TokenBucket::new(SEARCH_RATE, members.now())),
            members,
            claims,
        }
    }

    /// Includes the drafts of a FUSE mount, for as long as it exists.
    pub fn add_host(self: &Arc<Self>, host: &Arc<dyn DraftHost>, runtime: &runtime::Handle) {
        let mut hosts = self.hosts.lock();
        let hosts = hosts.get_or_insert_with(|| {
            spawn_service_on(runtime, Arc::clone(self).run());
            Vec::new()
        });
        hosts.retain(|it| it.strong_count() > 0);
        hosts.push(Arc::downgrade(host));
    }

    /// Returns whether no other node lists any file.
    pub fn is_quiet(&self) -> bool {
        self.copy.read().is_empty()
    }

    /// Returns the nodes that list the file `uri`, or a file in that directory. Sends no message.
    pub fn listed_holders(&self, uri: &str) -> BTreeSet<u64> {
        self.copy.read().holders(uri)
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
        let message = DraftMessage::DescribeDrafts(query.clone());
        let reports: Vec<DraftReport> =
            waiting(Wait::Peer, self.members.call(holder, &message, timeout)).await?;
        Ok(reports.into_iter().map(|report| PeerDraft { holder, report }).collect())
    }

    /// Reads a draft of another node.
    ///
    /// Fails with `Stale` if the draft has ended, and otherwise if the node does not respond.
    pub async fn read(&self, holder: u64, read: DraftRead) -> Result<Bytes> {
        let environment = &self.members.environment;
        let call = environment.host.call(holder, encode(&DraftMessage::ReadDraft(read)));
        let reply = waiting(Wait::Peer, environment.clock.within(READ_TIMEOUT, call)).await?;
        match reply.split_first() {
            Some((&DATA_TAG, data)) if data.len() <= read.length => Ok(reply.slice(1..)),
            _ => Err(Error::stale("the node that was writing the file no longer has it")),
        }
    }

    /// Answers a message, unless it concerns something else.
    pub(crate) async fn serve(&self, message: &[u8]) -> Option<Bytes> {
        Some(match decode("a message", message).ok()? {
            DraftMessage::ListDrafts { own, known } => {
                encode(&self.registry.lock().exchange(own, known, self.members.now()))
            }
            DraftMessage::DescribeDrafts(query) => {
                let hosts = self.hosts();
                let reports = join_all(hosts.iter().map(|it| it.describe(&query))).await;
                encode(&Vec::from_iter(reports.into_iter().flatten().take(REPORTS_MAX)))
            }
            DraftMessage::ReadDraft(read) => self.read_own(read).await,
        })
    }

    async fn read_own(&self, read: DraftRead) -> Bytes {
        for host in self.hosts() {
            if let Some(data) = host.read(read).await {
                return [&[DATA_TAG], &data[..]].concat().into();
            }
        }
        Bytes::new()
    }

    async fn run(self: Arc<Self>) {
        loop {
            self.members.sleep(LIST_INTERVAL).await;
            if let Err(error) = self.exchange_lists().await {
                tracing::debug!(%error, "cannot learn which files other nodes are writing");
            }
        }
    }

    async fn exchange_lists(&self) -> Result<()> {
        let Some(own) = self.own_list() else { return Ok(()) };
        let message = DraftMessage::ListDrafts { own, known: self.copy.read().revision };
        let arbiter = self.members.arbiter();
        let update: Update = self.members.call(arbiter, &message, CALL_TIMEOUT).await?;
        let added = self.copy.write().apply(update);
        for host in self.hosts() {
            added.iter().for_each(|uri| host.on_listed(uri));
        }
        Ok(())
    }

    /// Returns `None` if no mount takes part.
    fn own_list(&self) -> Option<NodeList> {
        let lists: Vec<_> = self.hosts().iter().filter_map(|it| it.list()).collect();
        if lists.is_empty() {
            return None;
        }
        let mut bytes = 0;
        let fitting = lists.into_iter().flatten().take_while(|uri| {
            bytes += uri.len();
            bytes <= LIST_BYTES_MAX
        });
        Some(NodeList { node: self.members.environment.host.node(), uris: fitting.collect() })
    }

    fn hosts(&self) -> Vec<Arc<dyn DraftHost>> {
        self.hosts.lock().iter().flatten().filter_map(Weak::upgrade).collect()
    }
}
