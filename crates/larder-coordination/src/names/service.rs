// SPDX-License-Identifier: Apache-2.0
//! Turns a change into claims and waits for them, and routes the messages of other nodes.
//!
//! A change first waits for the earlier ones on this node, and then asks the arbiter.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use larder_client::{
    Change, ClaimOrder, ConditionalWrite, MountRecord, lock_report::LockReport,
    move_lock::NameGuard,
};
use larder_core::{
    Clock, Error, Fence, Path, Result,
    request::{Wait, waiting},
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    arbiter::NameArbiter,
    claim::{Claim, ClaimKind},
    holder::{Attempt, Holder},
    members::Members,
    messages::{CallId, NameMessage},
    table::{NameTable, RemovalLease},
};
use crate::{
    file_locks::session::{DOUBT_MAX, pause},
    protocol::{Domain, LockHost, decode, encode},
};

/// How long a change waits for another.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// How long the rename of a directory waits for the changes below it, while new ones wait too.
const DRAIN_WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a creation waits for another node to save a file of that name, before it fails.
const CREATION_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a change that needs no lease waits for an answer. It then relies on its precondition.
const BRIEF_DOUBT_MAX: Duration = Duration::from_secs(5);
/// How often a change that waits on this node checks its time limit.
const LIMIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The claims on names of one node.
#[derive(Debug, Default)]
pub(crate) struct NameService {
    table: Arc<Mutex<NameTable>>,
    ended: Arc<Notify>,
    roles: OnceLock<ClusterRoles>,
}

#[derive(Debug)]
struct ClusterRoles {
    holder: Arc<Holder>,
    arbiter: NameArbiter,
    host: Arc<dyn LockHost>,
}

/// What a [`Change`] needs.
struct Needs<'a> {
    /// The name that messages give.
    path: &'a Path,
    kind: ClaimKind,
    /// The claim on the new name of a move.
    target: Option<(&'a Path, ClaimKind)>,
    action: &'static str,
    /// Whether no precondition could tell that another node has made the same change.
    needs_lease: bool,
    order: ClaimOrder,
}

/// How long a change has waited, against the limit for what blocks it.
struct WaitLimit<'a> {
    needs: &'a Needs<'a>,
    began: Duration,
    /// When a tree last blocked it.
    drain_began: Duration,
}

/// Gives up the claims of a call when it is dropped.
#[derive(derive_more::Debug)]
#[debug("{id:?}")]
struct CallGuard {
    id: CallId,
    table: Arc<Mutex<NameTable>>,
    ended: Arc<Notify>,
}

impl NameService {
    /// Shares the claims with `members`, and returns this node's holder.
    pub(crate) fn connect(&self, members: &Arc<Members>) -> Arc<Holder> {
        let roles = self.roles.get_or_init(|| ClusterRoles {
            holder: Arc::new(Holder::new(Arc::clone(&self.table), Arc::clone(members))),
            arbiter: NameArbiter::new(Arc::clone(members)),
            host: Arc::clone(&members.environment.host),
        });
        Arc::clone(&roles.holder)
    }

    /// See [`larder_client::Filesystem::claim`].
    pub(crate) async fn claim(
        &self,
        change: Change<'_>,
        order: ClaimOrder,
        mounts: &[MountRecord],
        clock: &Clock,
    ) -> Result<NameGuard> {
        if let Change::Commit(write) = change
            && !self.must_decide(write, mounts).await
        {
            return Ok(NameGuard::new(()));
        }
        let needs = Needs { order, ..Needs::of(change) };
        let id = self.table.lock().begin(needs.action, needs.claims(mounts)?, order);
        let call = CallGuard { id, table: Arc::clone(&self.table), ended: Arc::clone(&self.ended) };
        let mut guard = NameGuard::new(call);
        self.outwait_earlier_calls(id, &needs, clock).await?;
        let domain = needs.names().find_map(|(path, _)| Domain::outermost(mounts, path));
        let Some((roles, domain)) = self.roles.get().zip(domain) else {
            self.table.lock().hold_locally(id);
            return Ok(guard);
        };
        let acquire = Box::pin(acquire(&roles.holder, id, &needs, &domain, clock));
        if let Some(lease) = waiting(Wait::Peer, acquire).await? {
            guard.is_in_doubt = lease.is_in_doubt;
            guard.fence = Some(match change {
                Change::Commit(write) => exclusive_fence(lease, write.path)?,
                _ => lease.fence,
            });
        }
        Ok(guard)
    }

    /// Returns whether only a claim can keep `write` apart from one through another node.
    async fn must_decide(&self, write: ConditionalWrite<'_>, mounts: &[MountRecord]) -> bool {
        match self.roles.get().zip(Domain::outermost(mounts, write.path)) {
            Some((roles, _)) => !roles.host.enforces(write).await,
            None => false,
        }
    }

    /// Answers a message, unless it concerns something else.
    pub(crate) async fn serve(&self, message: &[u8]) -> Option<Bytes> {
        let ClusterRoles { holder, arbiter, .. } = self.roles.get()?;
        Some(match decode("a message", message).ok()? {
            NameMessage::BeginSession { node, held } => {
                encode(&arbiter.begin_session(node, held).await)
            }
            NameMessage::ClaimNames(request) => encode(&arbiter.claim(&request).await),
            NameMessage::RenewSession(renewal) => encode(&arbiter.renew(&renewal).await),
            NameMessage::FindCreators { node, claim } => {
                encode(&arbiter.creators(node, &claim).await)
            }
            NameMessage::RecallTicket(ticket) => encode(&self.table.lock().recall(ticket)),
            NameMessage::ReportNames(asker) => encode(&self.table.lock().report_to(asker)),
            NameMessage::Vote(candidate) => encode(&holder.vote(candidate)),
        })
    }

    /// Returns the claims that this node's changes have or wait for.
    pub(crate) fn list(&self) -> Vec<LockReport> {
        let table = self.table.lock();
        let reports = table.calls().flat_map(|call| {
            call.claims.iter().map(|claim| LockReport {
                uri: claim.uri.clone(),
                kind: call.action.to_owned(),
                is_waiting: !call.is_holding(),
                ..LockReport::default()
            })
        });
        reports.collect()
    }

    /// Returns a sentence for each store in which renames are not safe during a partition.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.roles.get().map(|it| it.holder.witness.warnings()).unwrap_or_default()
    }

    async fn outwait_earlier_calls(
        &self,
        id: CallId,
        needs: &Needs<'_>,
        clock: &Clock,
    ) -> Result<()> {
        let mut limit = WaitLimit::new(needs, clock.elapsed());
        loop {
            let ended = self.ended.notified();
            let Some(blocker) = self.table.lock().find_earlier_call(id) else { return Ok(()) };
            limit.check(blocker, clock.elapsed())?;
            clock.timeout(LIMIT_CHECK_INTERVAL, waiting(Wait::Store, ended)).await;
        }
    }
}

/// Returns the fence under which no other side of a partition commits a write.
fn exclusive_fence(lease: RemovalLease, path: &Path) -> Result<Fence> {
    lease.exclusive.filter(Fence::is_valid).ok_or_else(|| {
        Error::unavailable(format!(
            "cannot check the precondition of {path}: its store ignores it, and this node reaches \
             no majority of its cluster; start the nodes that are away, or run `larder forget`"
        ))
    })
}

/// Repeats the request of a call until it is granted, and returns its lease if it needs one.
async fn acquire(
    holder: &Arc<Holder>,
    id: CallId,
    needs: &Needs<'_>,
    domain: &Domain,
    clock: &Clock,
) -> Result<Option<RemovalLease>> {
    let leased = needs.needs_lease.then_some(domain);
    let doubt_max = if needs.needs_lease { DOUBT_MAX } else { BRIEF_DOUBT_MAX };
    let mut answered = clock.elapsed();
    let mut limit = WaitLimit::new(needs, answered);
    loop {
        let attempt = clock.within(doubt_max, holder.attempt(id, leased)).await;
        let now = clock.elapsed();
        match attempt {
            Ok(Attempt::Granted(lease)) => return Ok(lease),
            Ok(Attempt::Blocked(blocker)) => {
                limit.check(blocker, now)?;
                answered = now;
            }
            Err(_) if now < answered + doubt_max => clock.sleep(pause(now - answered)).await,
            Err(error) if needs.needs_lease => {
                let Needs { action, path, .. } = needs;
                let remedy = "`larder status` shows the nodes that are away";
                return Err(Error::unavailable(format!(
                    "cannot {action} {path}: {error}; {remedy}"
                )));
            }
            Err(error) => {
                tracing::debug!(path = %needs.path, %error, "changing a file without a claim");
                holder.go_on(id);
                return Ok(None);
            }
        }
    }
}

impl<'a> Needs<'a> {
    fn of(change: Change<'a>) -> Self {
        let one = |action, kind, path| Self {
            path,
            kind,
            target: None,
            action,
            needs_lease: false,
            order: ClaimOrder::Last,
        };
        match change {
            Change::Create(file) => one("create", ClaimKind::NewFile, file),
            Change::CreateExclusively(file) => one("create", ClaimKind::NewExclusiveFile, file),
            Change::CreateDirectory(name) => one("mkdir", ClaimKind::NewDirectory, name),
            Change::Overwrite(file) => one("overwrite", ClaimKind::Overwrite, file),
            Change::Update(file) => one("update", ClaimKind::Update, file),
            Change::Commit(write) => {
                Self { needs_lease: true, ..one("commit", ClaimKind::Update, write.path) }
            }
            Change::Remove(file) => {
                Self { needs_lease: true, ..one("remove", ClaimKind::Update, file) }
            }
            Change::RemoveDirectory(directory) => one("rmdir", ClaimKind::Entries, directory),
            Change::MoveFile { from, to } => Self {
                target: Some((to, ClaimKind::Overwrite)),
                needs_lease: true,
                ..one("rename", ClaimKind::Update, from)
            },
            Change::MoveDirectory { from, to } => Self {
                target: Some((to, ClaimKind::Tree)),
                needs_lease: true,
                ..one("rename", ClaimKind::Tree, from)
            },
        }
    }

    fn names(&self) -> impl Iterator<Item = (&'a Path, ClaimKind)> {
        [(self.path, self.kind)].into_iter().chain(self.target)
    }

    fn claims(&self, mounts: &[MountRecord]) -> Result<Vec<Claim>> {
        let claims = self.names().map(|(path, kind)| {
            let mount = mounts.iter().find(|it| it.name == path.mount);
            let missing = || Error::not_found(format!("there is no mount {}", path.mount));
            Ok(Claim { uri: mount.ok_or_else(missing)?.store_uri(&path.key), kind })
        });
        claims.collect()
    }
}

impl<'a> WaitLimit<'a> {
    fn new(needs: &'a Needs<'a>, now: Duration) -> Self {
        Self { needs, began: now, drain_began: now }
    }

    /// Fails if the change has waited too long, and a claim of the kind `blocker` is in its way.
    fn check(&mut self, blocker: ClaimKind, now: Duration) -> Result<()> {
        let Needs { path, kind, action, order, .. } = *self.needs;
        if blocker.is_unsaved_file() && self.began + CREATION_WAIT_MAX <= now {
            return Err(match kind {
                ClaimKind::Entries => {
                    Error::not_empty(format!("another node is creating a file in {path}"))
                }
                _ => Error::already_exists(format!("another node is creating {path}")),
            });
        }
        if blocker == ClaimKind::Tree {
            self.drain_began = now;
        }
        let is_drain_overdue = kind == ClaimKind::Tree && self.drain_began + DRAIN_WAIT_MAX <= now;
        if order == ClaimOrder::Last && !is_drain_overdue && now < self.began + WAIT_MAX {
            return Ok(());
        }
        Err(Error::exhausted(format!(
            "cannot {action} {path} while another change is in progress; `larder locks` shows it"
        )))
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.table.lock().end(self.id);
        self.ended.notify_waiters();
    }
}
