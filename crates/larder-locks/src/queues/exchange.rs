// SPDX-License-Identifier: Apache-2.0
//! Sends and answers the messages about queued changes.
//!
//! Locking: directories are opened in turn, and calls take turns to catch up. No other lock is
//! held across an await. That of the own directories is taken before that of the claims.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    mem::replace,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use larder_async_trait::async_trait;
use larder_client::{MountRecord, QueuePermit, UploadScope, directory::root};
use larder_core::{
    Error, Result, TaskKind,
    background::spawn_service_on,
    request::{Wait, waiting},
};
use parking_lot::{Mutex, RwLock};
use tokio::runtime;

use super::{
    announced::{AnnouncedDirectories, Reach},
    messages::{
        ANNOUNCEMENT_INTERVAL, ANNOUNCEMENT_TTL, Announcement, QueueMessage, Recall, RecallReply,
    },
    own::OwnDirectories,
};
use crate::{
    names::{Holder, Members},
    protocol::{decode, encode},
};

const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the reply to a recall waits for the uploads, and how long the sender of the recall
/// waits for the reply.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(1);
const RECALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a recall is repeated, and the time after which it fails.
const RECALL_PAUSE: Duration = Duration::from_millis(50);
const RECALL_WAIT_MAX: Duration = Duration::from_secs(600);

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
    members: Arc<Members>,
    claims: Arc<Holder>,
    hosts: Mutex<Vec<Weak<dyn QueueHost>>>,
    own: Mutex<OwnDirectories>,
    announced: RwLock<AnnouncedDirectories>,
    opening_turn: tokio::sync::Mutex<()>,
    /// Until when this node may lack announcements, which a previous process has received.
    catch_up_end: Duration,
    /// The nodes that this node has asked for the announcements that it may lack.
    asked: tokio::sync::Mutex<BTreeSet<u64>>,
    /// Whether a task repeats the announcements and expires those of others.
    is_maintained: Mutex<bool>,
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
            announced: RwLock::default(),
            opening_turn: tokio::sync::Mutex::default(),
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
        let _turn = self.opening_turn.lock().await;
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
        if self.members.now() < self.catch_up_end {
            waiting(Wait::Peer, self.catch_up()).await;
        }
        let uri = mount.store_uri(&root(mount.name.clone()).key) + key;
        let is_name = matches!(scope, UploadScope::Name(_) | UploadScope::Parents(_));
        let select = || self.announced.read().select(&uri, reach, self.members.now());
        let deadline = self.members.now() + RECALL_WAIT_MAX;
        let recall_from = async |holder: u64| {
            while let Some(directories) = select().remove(&holder) {
                let recall = Recall { directories, name: is_name.then(|| uri.clone()) };
                if self.send_recall(holder, recall).await? {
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
            QueueMessage::ListQueues => encode(&Vec::from_iter(self.own.lock().announced())),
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
        let node = self.members.environment.host.node();
        let message =
            &QueueMessage::AnnounceDirectories(Announcement { node, directories, is_first });
        let send = |peer| self.members.call::<()>(peer, message, ANNOUNCEMENT_TIMEOUT);
        join_all(peers.into_iter().map(send)).await.iter().all(Result::is_ok)
    }

    /// Asks each node once for its directories.
    async fn catch_up(self: &Arc<Self>) {
        let mut asked = self.asked.lock().await;
        let new = self.members.live_peers().into_iter().filter(|node| asked.insert(*node));
        let ask = async |node: u64| {
            let listed = self.members.call(node, &QueueMessage::ListQueues, CATCH_UP_TIMEOUT).await;
            if let Ok(directories) = listed {
                self.record(&Announcement { node, directories, is_first: false });
            }
        };
        join_all(new.map(ask)).await;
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

    /// Returns whether the store has the changes. A holder that does not reply may be restarting.
    async fn send_recall(&self, holder: u64, recall: Recall) -> Result<bool> {
        let message = QueueMessage::RecallDirectories(recall);
        match self.members.call(holder, &message, RECALL_TIMEOUT).await {
            Ok(RecallReply::Stored(closed)) => {
                closed.iter().for_each(|uri| self.announced.write().remove(holder, uri));
                Ok(true)
            }
            Ok(RecallReply::Failed) => Err(Error::unavailable("another node's upload has failed")),
            Ok(RecallReply::Pending) | Err(_) => Ok(false),
        }
    }

    async fn answer(self: &Arc<Self>, Recall { mut directories, name }: Recall) -> RecallReply {
        if !directories.iter().all(|uri| self.own.lock().contains(uri)) {
            return RecallReply::Pending;
        }
        directories.iter().for_each(|uri| self.suspend(uri));
        let awaited = name.map_or_else(|| directories.clone(), |name| vec![name]);
        let uploads = try_join_all(awaited.iter().map(|uri| self.wait_for(uri)));
        match self.members.environment.clock.timeout(REPLY_WAIT_MAX, uploads).await {
            Some(Ok(_)) => {
                directories.retain(|uri| self.own.lock().close_if_drained(uri, self.members.now()));
                RecallReply::Stored(directories)
            }
            Some(Err(_)) => RecallReply::Failed,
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

    fn start_maintenance(self: &Arc<Self>, runtime: &runtime::Handle) {
        if !replace(&mut *self.is_maintained.lock(), true) {
            spawn_service_on(runtime, Arc::clone(self).maintain());
        }
    }

    /// Runs until no node queues anything.
    async fn maintain(self: Arc<Self>) {
        loop {
            let due = self.members.now() + ANNOUNCEMENT_INTERVAL;
            let directories = Vec::from_iter(self.own.lock().announced().cloned());
            if !directories.is_empty() {
                self.announce(self.members.responding(), directories, false).await;
            }
            self.members.sleep(due.saturating_sub(self.members.now())).await;
            self.announced.write().expire(self.members.now());
            let recalled = self.own.lock().sweep(self.members.now());
            for uri in recalled {
                TaskKind::Upload.spawn(Arc::clone(&self).drain(uri));
            }
            let mut is_maintained = self.is_maintained.lock();
            *is_maintained = !self.announced.read().is_empty() || !self.own.lock().is_empty();
            if !*is_maintained {
                return;
            }
        }
    }

    fn hosts(&self) -> Vec<Arc<dyn QueueHost>> {
        self.hosts.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
