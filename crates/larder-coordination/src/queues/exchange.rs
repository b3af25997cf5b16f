// SPDX-License-Identifier: Apache-2.0
//! Sends and answers the messages about queued changes.
//!
//! Locking: announcements and withdrawals are sent in turn, so that they arrive in order, and calls
//! take turns to catch up. No other lock is held across an await. That of the own directories is
//! taken before that of the claims.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    mem::replace,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use larder_async_trait::async_trait;
use larder_client::{
    Filesystem, MountRecord, QueuePermit, UploadScope, directory::root, filesystem::PeerBarriers,
};
use larder_core::{
    Error, Result, TaskKind,
    background::spawn_service_on,
    request::{Wait, waiting},
};
use parking_lot::{Mutex, RwLock};
use tokio::runtime;

use super::{
    announced::{AnnouncedDirectories, Counted, Reach},
    messages::{
        ANNOUNCEMENT_INTERVAL, ANNOUNCEMENT_TTL, Announcement, Awaited, KnownDirectories,
        NodeDirectories, QueueMessage, Recall, RecallReply,
    },
    own::OwnDirectories,
    stranded::StrandedDirectories,
};
use crate::{
    names::{Holder, Members},
    protocol::{decode, encode},
};

pub(super) const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the reply to a recall waits for the uploads, and how long the sender of the recall
/// waits for the reply.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(1);
const RECALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a recall is repeated, and the time after which it fails.
pub(super) const RECALL_PAUSE: Duration = Duration::from_millis(50);
pub(super) const RECALL_WAIT_MAX: Duration = Duration::from_secs(600);

/// One FUSE mount, with its upload queues if it has any.
#[async_trait]
pub trait QueueHost: Debug + Send + Sync {
    /// Learns that another node begins to queue changes in the directory `uri`.
    fn on_announced(&self, uri: &str);

    /// Waits for the queued changes of a name, or of the entries of a directory if `uri` ends with
    /// a slash.
    async fn wait_for(&self, uri: &str) -> Result<()>;
}

/// Connects the upload queues of this node's FUSE mounts with the other nodes.
#[derive(Debug)]
pub struct QueueExchange {
    pub(super) members: Arc<Members>,
    claims: Arc<Holder>,
    /// Set once this node knows all changes that a previous process has left.
    pub(super) filesystem: OnceLock<Weak<Filesystem>>,
    pub(super) route: OnceLock<Arc<dyn PeerBarriers>>,
    hosts: Mutex<Vec<Weak<dyn QueueHost>>>,
    pub(super) own: Mutex<OwnDirectories>,
    pub(super) stranded: StrandedDirectories,
    pub(super) announced: RwLock<AnnouncedDirectories>,
    pub(super) announcing_turn: tokio::sync::Mutex<()>,
    /// Until when this node may lack announcements, which a previous process has received.
    pub(super) catch_up_end: Duration,
    /// The nodes that have sent their announcements to this process since it started.
    asked: tokio::sync::Mutex<BTreeSet<u64>>,
    /// Whether a task repeats the announcements and reviews those of others.
    is_maintained: Mutex<bool>,
}

/// What became of one recall message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecallOutcome {
    Stored,
    Pending,
    /// The holder has not replied. It may be restarting.
    Silent,
}

impl QueueExchange {
    pub(crate) fn new(members: Arc<Members>, claims: Arc<Holder>) -> Self {
        Self {
            catch_up_end: members.now() + ANNOUNCEMENT_TTL,
            asked: tokio::sync::Mutex::default(),
            members,
            claims,
            hosts: Mutex::default(),
            own: Mutex::default(),
            stranded: StrandedDirectories::default(),
            announced: RwLock::default(),
            filesystem: OnceLock::new(),
            route: OnceLock::new(),
            announcing_turn: tokio::sync::Mutex::default(),
            is_maintained: Mutex::default(),
        }
    }

    /// Includes a FUSE mount, for as long as it exists.
    pub fn add_host(&self, host: &Arc<dyn QueueHost>) {
        let mut hosts = self.hosts.lock();
        hosts.retain(|it| it.strong_count() > 0);
        hosts.push(Arc::downgrade(host));
    }

    /// Returns the right to queue a change in the directory `uri`, unless another node uses it.
    /// The caller has just claimed a name there.
    pub async fn permit(self: &Arc<Self>, uri: &str) -> Option<QueuePermit> {
        let permit = || self.own.lock().permit(uri, self.members.now());
        if let Some(permit) = permit() {
            return Some(permit);
        }
        let _turn = self.announcing_turn.lock().await;
        if self.own.lock().may_open(uri, self.members.now()) {
            waiting(Wait::Peer, self.open(uri)).await;
        }
        permit()
    }

    /// Returns the permit of a change that a previous process has queued in the directory `uri`.
    pub fn resume(self: &Arc<Self>, uri: &str, runtime: &runtime::Handle) -> QueuePermit {
        let permit = self.own.lock().resume(uri, self.members.now());
        self.start_maintenance(runtime);
        permit
    }

    pub(crate) fn has_peer_queues(&self) -> bool {
        !self.announced.read().is_empty() || self.members.now() < self.catch_up_end
    }

    /// See [`larder_client::PeerQueues::recall`].
    pub(crate) async fn recall(
        self: &Arc<Self>,
        mount: &MountRecord,
        scope: UploadScope<'_>,
    ) -> Result<()> {
        let (key, reach) = match scope {
            UploadScope::Name(path) => (path.key.name().trim_end_matches('/'), Reach::Parent),
            UploadScope::Parents(path) => (path.key.name().trim_end_matches('/'), Reach::Ancestors),
            UploadScope::Level(_, prefix) => (prefix, Reach::Parent),
            UploadScope::Prefix(_, prefix) => (prefix, Reach::Descendants),
            UploadScope::Mount(_) => return Ok(()),
        };
        self.catch_up_if_new().await;
        let uri = mount.store_uri(&root(mount.name.clone()).key) + key;
        let is_name = matches!(scope, UploadScope::Name(_) | UploadScope::Parents(_));
        let select =
            || self.announced.read().select(&uri, reach, Counted::CurrentAt(self.members.now()));
        let deadline = self.members.now() + RECALL_WAIT_MAX;
        let recall_from = async |holder: u64| {
            while let Some(directories) = select().remove(&holder) {
                let awaited = if is_name { Awaited::Name(uri.clone()) } else { Awaited::Entries };
                let recall = Recall { directories, awaited };
                if self.send_recall(holder, recall).await? == RecallOutcome::Stored {
                    break;
                }
                if deadline <= self.members.now() {
                    return Err(Error::unavailable("another node is still uploading"));
                }
                self.members.sleep(RECALL_PAUSE).await;
            }
            Ok(())
        };
        waiting(Wait::Peer, try_join_all(select().into_keys().map(recall_from))).await.map(drop)
    }

    /// Answers a message, unless it concerns something else.
    pub(crate) async fn serve(self: &Arc<Self>, message: &[u8]) -> Option<Bytes> {
        Some(match decode("a message", message).ok()? {
            QueueMessage::AnnounceDirectories(announcement) => {
                self.record(&announcement);
                encode(&())
            }
            QueueMessage::AnnounceStranded(announcement) => {
                self.record_stranded(&announcement);
                encode(&())
            }
            QueueMessage::WithdrawDirectories(NodeDirectories { node, directories }) => {
                directories.iter().for_each(|uri| self.announced.write().remove(node, uri));
                encode(&())
            }
            QueueMessage::ReviewDirectories(directories) => {
                encode(&self.settled(directories).await)
            }
            QueueMessage::ListQueues => encode(&self.known_directories()),
            QueueMessage::RecallDirectories(recall) => encode(&self.answer(recall).await),
        })
    }

    /// Opens a directory if it is delegated to this node, and every node acknowledges the
    /// announcement.
    async fn open(self: &Arc<Self>, uri: &str) -> Option<()> {
        let peers = self.members.peers_if_all_respond()?;
        let pin = self.claims.pin_delegation(uri)?;
        self.own.lock().begin_opening(uri, pin, self.members.now());
        self.start_maintenance(&runtime::Handle::current());
        if self.announce(peers, vec![uri.to_owned()], true).await {
            self.own.lock().finish_opening(uri);
        } else {
            self.suspend(uri);
        }
        Some(())
    }

    /// Returns whether all `peers` have replied.
    async fn announce(
        &self,
        peers: impl IntoIterator<Item = u64>,
        directories: Vec<String>,
        is_first: bool,
    ) -> bool {
        let announcement = Announcement { node: self.node(), directories, is_first };
        self.tell(peers, &QueueMessage::AnnounceDirectories(announcement)).await
    }

    /// Returns whether all `peers` have replied.
    pub(super) async fn tell(
        &self,
        peers: impl IntoIterator<Item = u64>,
        message: &QueueMessage,
    ) -> bool {
        let send = |peer| self.members.call::<()>(peer, message, ANNOUNCEMENT_TIMEOUT);
        join_all(peers.into_iter().map(send)).await.iter().all(Result::is_ok)
    }

    pub(super) async fn catch_up_if_new(self: &Arc<Self>) {
        if self.members.now() < self.catch_up_end {
            waiting(Wait::Peer, self.catch_up()).await;
        }
    }

    /// Asks each node once for the directories that it knows of. Returns whether any has answered.
    pub async fn catch_up(self: &Arc<Self>) -> bool {
        let mut asked = self.asked.lock().await;
        let mut new = self.members.live_peers();
        new.retain(|node| !asked.contains(node));
        let ask = async |node: u64| {
            let listed = self.members.call(node, &QueueMessage::ListQueues, CATCH_UP_TIMEOUT).await;
            let KnownDirectories { own, others } = listed.ok()?;
            self.record(&Announcement { node, directories: own, is_first: false });
            self.add_peer_directories(&others);
            Some(node)
        };
        let answered = join_all(new.into_iter().map(ask)).await;
        asked.extend(answered.into_iter().flatten());
        !asked.is_empty()
    }

    /// A node that has just stopped responding still has current announcements, so all are listed.
    fn known_directories(&self) -> KnownDirectories {
        let own = self.own.lock().announced().cloned().collect();
        let mut others = self.peer_directories();
        if !self.stranded.is_empty() {
            others.push(NodeDirectories { node: self.node(), directories: self.stranded.to_vec() });
        }
        KnownDirectories { own, others }
    }

    fn record(self: &Arc<Self>, announcement: &Announcement) {
        let hosts = self.hosts();
        for uri in &announcement.directories {
            let is_new = self.announced.write().insert(announcement.node, uri, self.members.now());
            if is_new || announcement.is_first {
                hosts.iter().for_each(|host| host.on_announced(uri));
            }
            self.start_maintenance(&runtime::Handle::current());
        }
    }

    /// Fails if the holder replies that a change has not reached the store.
    pub(super) async fn send_recall(&self, holder: u64, recall: Recall) -> Result<RecallOutcome> {
        let message = QueueMessage::RecallDirectories(recall);
        let asked = self.members.now();
        let failure = |cause: &str| Error::unavailable(format!("on node {holder:016x}: {cause}"));
        match self.members.call(holder, &message, RECALL_TIMEOUT).await {
            Ok(RecallReply::Stored(settled)) => {
                let mut announced = self.announced.write();
                settled.iter().for_each(|uri| announced.remove_if_older(holder, uri, asked));
                Ok(RecallOutcome::Stored)
            }
            Ok(RecallReply::Failed(cause)) => Err(failure(&cause)),
            Ok(RecallReply::Lost(cause)) => Err(failure(&cause).permanent()),
            Ok(RecallReply::Pending) => Ok(RecallOutcome::Pending),
            Err(_) => Ok(RecallOutcome::Silent),
        }
    }

    async fn answer(self: &Arc<Self>, Recall { mut directories, awaited }: Recall) -> RecallReply {
        let Some(filesystem) = self.filesystem.get().and_then(Weak::upgrade) else {
            return RecallReply::Pending;
        };
        directories.iter().for_each(|uri| self.suspend(uri));
        let uploads = async {
            match awaited {
                Awaited::Entries => {
                    try_join_all(directories.iter().map(|uri| self.wait_for(uri))).await.map(drop)
                }
                Awaited::Name(uri) => self.wait_for(&uri).await,
                Awaited::Barrier(barrier) => filesystem.flush_for_peer(barrier).await,
            }
        };
        match self.members.environment.clock.timeout(REPLY_WAIT_MAX, uploads).await {
            Some(Ok(())) => {
                directories.retain(|uri| self.own.lock().close_if_drained(uri, self.members.now()));
                RecallReply::Stored(self.settled(directories).await)
            }
            Some(Err(error)) if error.is_marked_permanent() => RecallReply::Lost(error.to_string()),
            Some(Err(error)) => RecallReply::Failed(error.to_string()),
            None => RecallReply::Pending,
        }
    }

    fn suspend(self: &Arc<Self>, uri: &str) {
        if self.own.lock().suspend(uri, self.members.now()) {
            TaskKind::Upload.spawn(Arc::clone(self).drain(uri.to_owned()));
        }
    }

    /// Uploads what is queued in a directory, so that the changes of other nodes can go on.
    async fn drain(self: Arc<Self>, uri: String) {
        while self.wait_for(&uri).await.is_ok() {
            if self.own.lock().close_if_drained(&uri, self.members.now()) {
                return;
            }
            // A call has a permit, and is about to queue its change.
            self.members.sleep(RECALL_PAUSE).await;
        }
        self.own.lock().unpin(&uri);
    }

    async fn wait_for(&self, uri: &str) -> Result<()> {
        try_join_all(self.hosts().iter().map(|host| host.wait_for(uri))).await.map(drop)
    }

    pub(super) fn start_maintenance(self: &Arc<Self>, runtime: &runtime::Handle) {
        if !replace(&mut *self.is_maintained.lock(), true) {
            spawn_service_on(runtime, Arc::clone(self).maintain());
        }
    }

    /// Runs until no node announces anything.
    async fn maintain(self: Arc<Self>) {
        loop {
            let due = self.members.now() + ANNOUNCEMENT_INTERVAL;
            self.withdraw_closed().await;
            let turn = self.announcing_turn.lock().await;
            let directories = Vec::from_iter(self.own.lock().announced().cloned());
            if !directories.is_empty() {
                self.announce(self.members.responding(), directories, false).await;
            }
            drop(turn);
            self.repeat_stranded().await;
            self.review_expired().await;
            self.members.sleep(due.saturating_sub(self.members.now())).await;
            let recalled = self.own.lock().sweep(self.members.now());
            for uri in recalled {
                TaskKind::Upload.spawn(Arc::clone(&self).drain(uri));
            }
            let mut is_maintained = self.is_maintained.lock();
            *is_maintained = !self.announced.read().is_empty()
                || !self.own.lock().is_empty()
                || !self.stranded.is_empty();
            if !*is_maintained {
                return;
            }
        }
    }

    pub(super) fn node(&self) -> u64 {
        self.members.environment.host.node()
    }

    fn hosts(&self) -> Vec<Arc<dyn QueueHost>> {
        self.hosts.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
