// SPDX-License-Identifier: Apache-2.0
//! Connects a node's locks, claims and unsaved data to its cluster, and says why some locks fail.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    sync::{Arc, OnceLock, Weak},
};

use bytes::Bytes;
use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_client::{
    Change, ClaimOrder, MountRecord, NameClaims, PeerQueues, UploadScope,
    lock_report::{ClusterLocks, LockReport},
    move_lock::NameGuard,
};
use larder_core::{Clock, MountName, Random, Result, TaskKind};
use parking_lot::Mutex;

use crate::{
    environment::Environment,
    file_locks::{node::NodeLocks, session::Session, survey::Survey},
    names::{Members, NameService},
    protocol::{Envelope, LockHost, Message, NodeMessage, Reply, decode, encode},
    unsaved::UnsavedExchange,
};

/// How many locks of one node are listed. They must fit in one message.
const LISTED_MAX: usize = 5_000;

/// The file locks of one FUSE mount, which alone knows their paths.
pub trait ProgramLocks: Debug + Send + Sync {
    /// Returns the locks that its programs hold or wait for.
    fn list(&self) -> Vec<LockReport>;
}

/// Connects the locks of all FUSE mounts of a node to its cluster.
#[derive(Debug, Default)]
pub struct LockService {
    pub(crate) environment: OnceLock<Arc<Environment>>,
    pub(crate) node: Arc<NodeLocks>,
    warnings: Mutex<BTreeMap<String, String>>,
    /// The names of the mounts whose locks the user has made local.
    local_mounts: OnceLock<Vec<String>>,
    names: NameService,
    unsaved: OnceLock<Arc<UnsavedExchange>>,
    mounts: Mutex<Vec<Weak<dyn ProgramLocks>>>,
}

impl LockService {
    /// Shares the locks of the mounts that start from here on.
    pub fn connect(&self, host: Arc<dyn LockHost>, clock: Clock, random: Random) {
        let new = || Arc::new(Environment::new(host, clock, random));
        let members = Arc::new(Members::new(Arc::clone(self.environment.get_or_init(new))));
        let claims = self.names.connect(&members);
        self.unsaved.get_or_init(|| Arc::new(UnsavedExchange::new(members, claims)));
    }

    /// Makes the locks on these mounts exclude only this node's programs. Only the first call has
    /// an effect.
    pub fn set_local_mounts(&self, names: Vec<String>) {
        self.local_mounts.get_or_init(|| names);
    }

    /// Returns whether a lock on one of `mounts` must exclude other nodes.
    pub fn must_share(&self, mounts: &[MountRecord]) -> bool {
        let is_shared = |it: &MountRecord| it.is_shared && !self.has_local_locks(&it.name);
        self.is_connected() && mounts.iter().any(|it| it.is_writable && is_shared(it))
    }

    pub(crate) fn has_local_locks(&self, mount: &MountName) -> bool {
        self.local_mounts.get().is_some_and(|all| all.iter().any(|it| it == mount.as_str()))
    }

    /// Returns the way to the unsaved data of other nodes, if the node is part of a cluster.
    pub fn unsaved_exchange(&self) -> Option<Arc<UnsavedExchange>> {
        self.unsaved.get().cloned()
    }

    /// Includes a FUSE mount in [`Self::list`], for as long as it exists.
    pub fn add_mount(&self, locks: &Arc<dyn ProgramLocks>) {
        let mut mounts = self.mounts.lock();
        mounts.retain(|it| it.strong_count() > 0);
        mounts.push(Arc::downgrade(locks));
    }

    /// Returns the locks and claims of all nodes.
    pub async fn list(&self) -> ClusterLocks {
        let Some(environment) = self.environment.get() else {
            return ClusterLocks { locks: self.list_own(), ..ClusterLocks::default() };
        };
        let nodes = environment.host.roster().nodes.into_iter().chain([environment.host.node()]);
        let calls = nodes.map(|node| async move {
            let reply = environment.call_node::<Vec<LockReport>>(node, &NodeMessage::List).await;
            (format!("{node:016x}"), reply)
        });
        let mut all = ClusterLocks::default();
        for (node, reply) in join_all(calls).await {
            let Ok(locks) = reply else {
                all.unanswered.push(node);
                continue;
            };
            if locks.len() >= LISTED_MAX {
                all.truncated.push(node.clone());
            }
            all.locks
                .extend(locks.into_iter().map(|it| LockReport { node: Some(node.clone()), ..it }));
        }
        all.locks.sort();
        all
    }

    fn list_own(&self) -> Vec<LockReport> {
        let mounts: Vec<_> = self.mounts.lock().iter().filter_map(Weak::upgrade).collect();
        let mut locks: Vec<_> =
            mounts.iter().flat_map(|it| it.list()).chain(self.names.list()).collect();
        locks.truncate(LISTED_MAX);
        locks.sort();
        locks
    }

    /// Returns whether the node is part of a cluster.
    pub fn is_connected(&self) -> bool {
        self.environment.get().is_some()
    }

    /// Answers a message from [`LockHost::call`]. Errors are part of the reply.
    pub async fn serve(self: &Arc<Self>, message: Bytes) -> Bytes {
        if let Some(reply) = self.names.serve(&message).await {
            return reply;
        }
        if let Some(unsaved) = self.unsaved.get()
            && let Some(reply) = unsaved.serve(&message).await
        {
            return reply;
        }
        if let (Ok(message), Some(survey)) = (decode("a message", &message), self.survey()) {
            return match message {
                NodeMessage::RollCall { root, mark } => {
                    encode(&self.answer_roll_call(&root, mark).await)
                }
                NodeMessage::Survey { root, known } => encode(&survey.answer(&root, known)),
                NodeMessage::Locked { root, own_session } => {
                    encode(&survey.locked_at(&root, own_session))
                }
                NodeMessage::List => encode(&self.list_own()),
                NodeMessage::Heed(notices) => {
                    survey.environment.heed(notices).await;
                    encode(&true)
                }
            };
        }
        encode(&match decode("a message", &message) {
            Ok(Envelope::ToSession { session, message }) => self.deliver(session, message).await,
            Err(_) => None,
        })
    }

    async fn deliver(&self, session: u64, message: Message) -> Option<Reply> {
        let session = self.node.session(session)?;
        // The sender may give up, but a recovery or an eviction should get on.
        TaskKind::Request.spawn(async move { session.serve(message).await }).await.ok()?
    }

    /// Returns a sentence for each place whose locks fail, or hold on this machine only.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().values().cloned().chain(self.names.warnings()).collect()
    }

    pub(crate) fn end_warning(&self, place: &str) {
        self.warnings.lock().remove(place);
    }

    /// Reports a problem with the locks of `place`, until a lock is shared there.
    pub fn warn(&self, place: &str, warning: String) {
        if self.warnings.lock().insert(place.to_owned(), warning.clone()).is_none() {
            tracing::warn!("{warning}");
        }
    }

    /// Returns `None` if the node is not part of a cluster.
    pub(crate) fn survey(&self) -> Option<Survey> {
        let environment = Arc::clone(self.environment.get()?);
        Some(Survey { node: Arc::clone(&self.node), environment })
    }

    /// See [`NodeMessage::RollCall`].
    async fn answer_roll_call(&self, root: &str, mark: u64) -> bool {
        let answer = move |session: Arc<Session>| async move {
            let Some(membership) = &session.membership else { return true };
            // The holders of lapsed locks may have requests on their way.
            membership.answer_roll_call(mark).await.is_ok()
                && !(session.has_ended() && session.has_locks())
        };
        // The removal of the register must not follow a grant under it.
        if self.environment.get().is_some_and(|it| it.retirements.is_removing()) {
            return false;
        }
        let sessions = self.node.sessions(|it| it == root);
        let answers =
            join_all(sessions.into_iter().map(|it| TaskKind::Request.spawn(answer(it)))).await;
        answers.iter().all(|it| matches!(it, Ok(true)))
            && self.environment.get().is_some_and(|it| !it.has_just_restarted())
    }
}

#[async_trait]
impl NameClaims for LockService {
    async fn claim(
        &self,
        change: Change<'_>,
        order: ClaimOrder,
        mounts: &[MountRecord],
        clock: &Clock,
    ) -> Result<NameGuard> {
        self.names.claim(change, order, mounts, clock).await
    }
}

#[async_trait]
impl PeerQueues for LockService {
    fn has_peer_queues(&self) -> bool {
        self.unsaved.get().is_some_and(|it| it.has_peer_queues())
    }

    async fn recall(&self, mount: &MountRecord, scope: UploadScope<'_>) -> Result<()> {
        match self.unsaved.get() {
            Some(unsaved) => unsaved.recall(mount, scope).await,
            None => Ok(()),
        }
    }
}
