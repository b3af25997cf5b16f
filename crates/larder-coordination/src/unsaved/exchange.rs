// SPDX-License-Identifier: Apache-2.0
//! The state of a node, and its answers to the others.
//!
//! Locking: only the three turns are held across an await. The own directories are locked before
//! the claims. No other lock is held while another is taken, or while a host is called.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use larder_async_trait::async_trait;
use larder_client::{Filesystem, filesystem::PeerBarriers};
use larder_core::{RateLimit, Result, TaskKind, TokenBucket};
use parking_lot::{Mutex, RwLock};
use tokio::runtime;

use super::{
    messages::{DraftQuery, DraftRead, DraftReport, Revision, UnsavedMessage},
    own::OwnDirectories,
    paused_recalls::PausedRecalls,
    table::{LIST_TTL, ListTable},
};
use crate::{
    names::{Holder, Members},
    protocol::{decode, encode},
};

/// How often a node asks the arbiter who is creating a missing file. In a storm of such lookups,
/// as from an import, it finds new files only once they are listed.
const SEARCH_RATE: RateLimit = RateLimit { per_second: 20.0, burst: 200.0 };

/// One FUSE mount, with its drafts and upload queues if it has any.
#[async_trait]
pub trait UnsavedHost: Debug + Send + Sync {
    /// Returns the URIs of the open files that other nodes should ask for, or `None` if the mount
    /// shares no writable store. It is called once a second.
    fn open_files(&self) -> Option<Vec<String>>;

    /// Learns that another node has begun to list a file, or a directory in which it queues.
    fn on_listed(&self, uri: &str);

    /// Answers a query.
    async fn describe(&self, query: &DraftQuery) -> Vec<DraftReport>;

    /// Returns the requested bytes, or `None` if it does not have them.
    async fn read(&self, read: DraftRead) -> Option<Vec<u8>>;

    /// Waits for the queued changes of a name, or of the entries of a directory if `uri` ends with
    /// a slash.
    async fn wait_for(&self, uri: &str) -> Result<()>;
}

/// Connects the unsaved data of this node's FUSE mounts with that of the other nodes.
#[derive(Debug)]
pub struct UnsavedExchange {
    pub(super) members: Arc<Members>,
    pub(super) claims: Arc<Holder>,
    hosts: Mutex<Vec<Weak<dyn UnsavedHost>>>,
    /// Set once this node knows all changes that a previous process has left.
    filesystem: OnceLock<Weak<Filesystem>>,
    pub(super) route: OnceLock<Arc<dyn PeerBarriers>>,
    pub(super) own: Mutex<OwnDirectories>,
    pub(super) table: RwLock<ListTable>,
    pub(super) paused_recalls: PausedRecalls,
    pub(super) searches: Mutex<TokenBucket>,
    /// The revision that precedes all lists of this process.
    pub(super) first_revision: Revision,
    revisions: AtomicU64,
    /// Lets the calls in a new directory share its announcement.
    pub(super) opening_turn: tokio::sync::Mutex<()>,
    pub(super) publishing_turn: tokio::sync::Mutex<()>,
    /// The nodes that have sent their directories to this process since it started.
    pub(super) catch_up_turn: tokio::sync::Mutex<BTreeSet<u64>>,
    /// Until when this node may lack lists that a previous process has received.
    pub(super) catch_up_end: Duration,
    /// Whether the record of a previous process is lost, and it is unknown whom to ask instead.
    pub(super) is_record_lost: AtomicBool,
    pub(super) is_delivering: AtomicBool,
}

impl UnsavedExchange {
    pub(crate) fn new(members: Arc<Members>, claims: Arc<Holder>) -> Self {
        let process = members.environment.random.next();
        Self {
            hosts: Mutex::default(),
            filesystem: OnceLock::new(),
            route: OnceLock::new(),
            own: Mutex::default(),
            table: RwLock::new(ListTable::new(members.environment.host.node(), process)),
            paused_recalls: PausedRecalls::default(),
            searches: Mutex::new(TokenBucket::new(SEARCH_RATE, members.now())),
            first_revision: Revision { process, number: 0 },
            revisions: AtomicU64::default(),
            opening_turn: tokio::sync::Mutex::default(),
            publishing_turn: tokio::sync::Mutex::default(),
            catch_up_turn: tokio::sync::Mutex::default(),
            catch_up_end: members.now() + LIST_TTL,
            is_record_lost: AtomicBool::default(),
            is_delivering: AtomicBool::default(),
            members,
            claims,
        }
    }

    /// Includes a FUSE mount, for as long as it exists.
    pub fn add_host(self: &Arc<Self>, host: &Arc<dyn UnsavedHost>, runtime: &runtime::Handle) {
        let mut hosts = self.hosts.lock();
        hosts.retain(|it| it.strong_count() > 0);
        hosts.push(Arc::downgrade(host));
        self.start_delivery(runtime);
    }

    /// Begins to answer recalls. Call it once `filesystem` knows all changes that a previous
    /// process has left, because a directory that is not listed then counts as stored.
    pub fn begin_answering(self: &Arc<Self>, filesystem: &Arc<Filesystem>) {
        self.filesystem.get_or_init(|| Arc::downgrade(filesystem));
        let exchange = Arc::clone(self);
        TaskKind::Recovery.spawn(async move { exchange.publish().await });
    }

    /// Answers a message, unless it concerns something else.
    pub(crate) async fn serve(self: &Arc<Self>, message: &[u8]) -> Option<Bytes> {
        Some(match decode("a message", message).ok()? {
            UnsavedMessage::ExchangeLists { sender, lists, wanted } => {
                self.receive(sender, lists);
                encode(&self.lists_for(sender, wanted).await)
            }
            UnsavedMessage::RecallDirectories(recall) => encode(&self.answer_recall(recall).await),
            UnsavedMessage::DescribeDrafts(query) => encode(&self.describe_own(&query).await),
            UnsavedMessage::ReadDraft(read) => self.read_own(read).await,
        })
    }

    pub(super) fn next_revision(&self) -> Revision {
        let number = self.revisions.fetch_add(1, Ordering::SeqCst) + 1;
        Revision { number, ..self.first_revision }
    }

    pub(super) fn node(&self) -> u64 {
        self.members.environment.host.node()
    }

    pub(super) fn hosts(&self) -> Vec<Arc<dyn UnsavedHost>> {
        self.hosts.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Returns `None` until [`Self::begin_answering`], and while the node stops.
    pub(super) fn filesystem(&self) -> Option<Arc<Filesystem>> {
        self.filesystem.get()?.upgrade()
    }
}
