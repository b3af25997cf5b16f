// SPDX-License-Identifier: Apache-2.0
//! Lets this node queue changes in a directory, and recalls the queues of the others.
//!
//! A node may queue only in a directory that is delegated to it. It *pins* that delegation, which
//! keeps out the changes of other nodes, and *announces* the directory to all of them. Whoever
//! reads or changes something there *recalls* it: the holder stops queuing, and uploads.

use std::{sync::Arc, time::Duration};

use futures::future::try_join_all;
use larder_client::{MountRecord, QueuePermit, UploadScope, directory::root};
use larder_core::{
    Error, Result, TaskKind,
    request::{Wait, waiting},
};
use tokio::runtime;

use super::{
    exchange::UnsavedExchange,
    messages::{Awaited, Recall, RecallReply, UnsavedMessage},
    table::Reach,
};

/// How long the reply to a recall waits for the uploads, and how long the sender of the recall
/// waits for the reply.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(1);
const RECALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a recall is repeated, and the time after which it fails.
pub(super) const RECALL_PAUSE: Duration = Duration::from_millis(50);
pub(super) const RECALL_WAIT_MAX: Duration = Duration::from_secs(600);

/// What became of one recall message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecallOutcome {
    Stored,
    Pending,
    /// The holder has not replied. It may be restarting.
    Silent,
}

impl UnsavedExchange {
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
        self.start_delivery(runtime);
        permit
    }

    pub(crate) fn has_peer_queues(&self) -> bool {
        self.table.read().has_directories()
            || self.members.now() < self.catch_up_end
            || self.has_lost_record()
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
        let select = || self.table.read().queues_at(&uri, reach, self.members.now());
        let deadline = self.members.now() + RECALL_WAIT_MAX;
        let id = self.next_revision();
        let recall_from = async |holder: u64| {
            while let Some(directories) = select().remove(&holder) {
                let awaited = if is_name { Awaited::Name(uri.clone()) } else { Awaited::Entries };
                let recall = Recall { id, directories, awaited };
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

    /// Fails if the holder replies that a change has not reached the store.
    pub(super) async fn send_recall(
        self: &Arc<Self>,
        holder: u64,
        recall: Recall,
    ) -> Result<RecallOutcome> {
        let message = UnsavedMessage::RecallDirectories(recall);
        let failure = |cause: &str| Error::unavailable(format!("on node {holder:016x}: {cause}"));
        let reply = self.members.call(holder, &message, RECALL_TIMEOUT).await;
        self.set_responding(holder, reply.is_ok());
        match reply {
            Ok(RecallReply::Stored(lists)) => {
                self.receive(holder, lists);
                Ok(RecallOutcome::Stored)
            }
            Ok(RecallReply::Failed(cause)) => Err(failure(&cause)),
            Ok(RecallReply::Lost(cause)) => Err(failure(&cause).permanent()),
            Ok(RecallReply::Pending) => Ok(RecallOutcome::Pending),
            Err(_) => Ok(RecallOutcome::Silent),
        }
    }

    pub(super) async fn answer_recall(self: &Arc<Self>, recall: Recall) -> RecallReply {
        let Recall { id, mut directories, awaited } = recall;
        let Some(filesystem) = self.filesystem() else { return RecallReply::Pending };
        directories.iter().for_each(|uri| self.suspend(uri));
        let mut uploads = self.paused_recalls.take(id).unwrap_or_else(|| {
            let this = Arc::clone(self);
            let directories = directories.clone();
            Box::pin(async move {
                match awaited {
                    Awaited::Entries => {
                        let waits = directories.iter().map(|uri| this.wait_for(uri));
                        try_join_all(waits).await.map(drop)
                    }
                    Awaited::Name(uri) => this.wait_for(&uri).await,
                    Awaited::Barrier(barrier) => filesystem.flush_for_peer(barrier).await,
                }
            })
        });
        match self.members.environment.clock.timeout(REPLY_WAIT_MAX, &mut uploads).await {
            Some(Ok(())) => {
                directories.retain(|uri| self.own.lock().close_if_drained(uri, self.members.now()));
                RecallReply::Stored(match directories.is_empty() {
                    true => Vec::new(),
                    false => self.own_directories().await.into(),
                })
            }
            Some(Err(error)) if error.is_marked_permanent() => RecallReply::Lost(error.to_string()),
            Some(Err(error)) => RecallReply::Failed(error.to_string()),
            None => {
                self.paused_recalls.keep(id, uploads, self.members.now());
                self.start_delivery(&runtime::Handle::current());
                RecallReply::Pending
            }
        }
    }

    /// Closes the unused directories, and drains those whose delegation has been recalled.
    pub(super) fn sweep_queues(self: &Arc<Self>) {
        self.paused_recalls.drop_abandoned(self.members.now());
        let recalled = self.own.lock().sweep(self.members.now());
        for uri in recalled {
            TaskKind::Upload.spawn(Arc::clone(self).drain(uri));
        }
    }

    /// Opens a directory if it is delegated to this node, and every node acknowledges the
    /// announcement.
    async fn open(self: &Arc<Self>, uri: &str) -> Option<()> {
        let peers = self.members.peers_if_all_respond()?;
        let pin = self.claims.pin_delegation(uri)?;
        self.own.lock().begin_opening(uri, pin, self.members.now());
        self.start_delivery(&runtime::Handle::current());
        if self.announce(peers, uri).await {
            self.own.lock().finish_opening(uri);
        } else {
            self.suspend(uri);
        }
        Some(())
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
}
