// SPDX-License-Identifier: Apache-2.0
//! The locks of one FUSE mount in one store.
//!
//! A request that must wait is repeated, so no node keeps a queue for another. For fairness, a
//! session that has kept another one waiting pauses before it asks for the file again.
//!
//! Locking: the table is locked before the membership, and never across an await.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use larder_core::{Clock, Error, Fence, Result};
use larder_staging::mount_journal::{JournalField, MountJournal, RecordKind, Slot};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    arbiter::Arbiter,
    register::Membership,
    span::Span,
    table::{FileLockTable, Lock, PendingRequest, cut},
};
use crate::protocol::{Answer, Domain, Message, Name, Reply, TokenRequest};

const TICK: Duration = Duration::from_secs(1);
/// The age at which a lease is renewed: in the background, and before a change begins under it.
const RENEWAL_AGE: Duration = Duration::from_secs(3);
const USABLE_AGE_MAX: Duration = Duration::from_secs(5);
/// A session without locks ends after this long without use. The last one takes its register
/// along.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// How long a request goes on without an answer. An eviction takes half of this time.
pub(crate) const DOUBT_MAX: Duration = Duration::from_secs(50);
/// The pause between two attempts is an eighth of the time waited, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The counter of the journal record that has a session's domain. No session has this id.
pub(crate) const DOMAIN_RECORD: u64 = u64::MAX;

/// What a request does about a conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocking {
    /// It waits.
    Wait,
    /// It reports the conflict.
    Fail,
    /// It reports the conflict, and takes no lock if there is none.
    Test,
}

/// The locks of one FUSE mount in one store. They lapse together.
#[derive(Debug)]
pub struct Session {
    pub(crate) id: u64,
    clock: Clock,
    /// `None` if its locks exclude only the programs on this mount.
    pub(crate) membership: Option<Arc<Membership>>,
    pub(crate) table: Mutex<FileLockTable>,
    arbiter: Arbiter,
    released: Notify,
    tickets: AtomicU64,
    last_used: Mutex<Duration>,
    _record: Slot,
    _domain_record: Option<Slot>,
}

/// Withdraws the request for a token when it ends or is cancelled.
struct PendingToken<'a> {
    session: &'a Session,
    name: Name,
}

impl Session {
    pub(crate) fn new(
        id: u64,
        membership: Option<Arc<Membership>>,
        journal: &MountJournal,
        clock: &Clock,
    ) -> Arc<Self> {
        let now = clock.since_boot();
        let domain = membership.as_ref().map(|it| &it.domain);
        let mount = domain.map(|it| it.mount.clone());
        let domain_record = domain
            .map(|it| journal.put(RecordKind::Locks, !id, DOMAIN_RECORD, |out| it.encode(out)));
        Arc::new(Self {
            id,
            clock: clock.clone(),
            membership,
            table: Mutex::new(FileLockTable::new(journal.clone(), id)),
            arbiter: Arbiter::default(),
            released: Notify::new(),
            // Higher than the tickets of a previous process.
            tickets: AtomicU64::new(now.as_nanos() as u64),
            last_used: Mutex::new(now),
            _record: journal.put(RecordKind::Locks, id, 0, |out| mount.encode(out)),
            _domain_record: domain_record,
        })
    }

    /// Sets a lock on the file `name`, or returns one that prevents it. If other nodes may have
    /// locked that span since this one did, `revalidate` runs first. May be cancelled.
    ///
    /// Fails if the session has ended or has too many locks, or no answer comes for 50 seconds.
    pub async fn lock<F: Future<Output = Result<()>>>(
        &self,
        name: u64,
        lock: Lock,
        blocking: Blocking,
        revalidate: impl Fn() -> F,
    ) -> Result<Option<Lock>> {
        let began = self.clock.since_boot();
        let mut doubted = None;
        loop {
            let released = self.released.notified();
            let attempt = self.attempt(name, lock, blocking, &revalidate).await;
            let now = self.clock.since_boot();
            match attempt {
                // The kernel reports a last close only after the call has returned.
                Ok(Some(it))
                    if blocking == Blocking::Wait
                        || (it.handle != 0 && now < began + PAUSE_MIN) =>
                {
                    doubted = None
                }
                Err(error)
                    if error.is_transient() && now < *doubted.get_or_insert(now) + DOUBT_MAX => {}
                decided => return decided,
            }
            self.clock.timeout(pause(now - began), released).await;
        }
    }

    /// Releases the range of `lock` for its owner.
    pub fn unlock(&self, name: u64, lock: &Lock) {
        self.update(name, |locks| cut(locks, lock));
    }

    /// Removes or weakens locks of a file.
    pub fn update(&self, name: u64, change: impl FnOnce(&mut Vec<Lock>)) {
        self.table.lock().update(name, change);
        self.released.notify_waiters();
    }

    /// Returns the fence under which the holders of locks may change a store, or `None` if the
    /// locks are not shared.
    ///
    /// Fails if the locks have lapsed, or the store does not confirm that they have not.
    pub async fn fence(&self) -> Result<Option<Fence>> {
        let Some(membership) = &self.membership else { return Ok(None) };
        if membership.needs_renewal(USABLE_AGE_MAX)
            && let Err(error) = membership.sync(&[]).await
            && membership.lease().is_none()
        {
            return Err(error);
        }
        self.check_lease(membership).map(Some)
    }

    /// Returns whether the session was evicted, or has ended for lack of use.
    pub fn has_ended(&self) -> bool {
        self.membership.as_ref().is_some_and(|it| it.has_ended())
    }

    /// Returns where the locks are shared, if they are.
    pub fn domain(&self) -> Option<&Domain> {
        self.membership.as_ref().map(|it| &it.domain)
    }

    pub(crate) fn has_locks(&self) -> bool {
        self.table.lock().all().next().is_some()
    }

    pub(crate) fn locked_names(&self) -> Vec<Name> {
        self.table.lock().all().map(|(name, _)| name).collect()
    }

    /// Renews the lease while there are locks, and leaves the register when the session is idle.
    pub(crate) async fn run(self: Arc<Self>, membership: Arc<Membership>) {
        while !self.has_ended() {
            self.clock.sleep(TICK).await;
            let is_due = {
                let table = self.table.lock();
                let idle = self.clock.since_boot().saturating_sub(*self.last_used.lock());
                let has_locks = table.all().next().is_some();
                if !has_locks && idle > IDLE_MAX {
                    membership.end();
                }
                (has_locks || idle < RENEWAL_AGE) && membership.needs_renewal(RENEWAL_AGE)
            };
            if is_due && let Err(error) = membership.sync(&[]).await {
                tracing::debug!(%error, "cannot read the register of locks");
            }
        }
        if self.has_locks() {
            let mount = &membership.domain.mount.name;
            tracing::error!(%mount, "file locks have lapsed; their programs can't write any more");
        } else {
            membership.leave().await;
        }
    }

    /// Answers another session, unless this one has ended.
    pub(crate) async fn serve(&self, message: Message) -> Option<Reply> {
        let membership = self.membership.as_ref().filter(|it| !it.has_ended())?;
        let now = self.clock.since_boot();
        // A holder's notifications end before its release, so this covers the tokens that go.
        let keeping =
            |spans| Answer { behind: membership.environment.behind(), ..Answer::new(spans) };
        Some(match message {
            Message::Token(request) => {
                if request.ticket.is_some() {
                    *self.last_used.lock() = now;
                }
                let conflict = self.arbiter.decide(membership, request).await;
                // An arbiter that can't reach the store must not look alive.
                if conflict.is_err() {
                    self.fence().await.ok()?;
                }
                let notices = self.arbiter.notices_for(membership, request.from.node);
                conflict
                    .map(|it| Vec::from_iter(it.map(|span| (request.name, span))))
                    .map(|spans| Answer { notices, ..Answer::new(spans) })
                    .map_err(|it| it.to_string())
            }
            Message::Recall { name, granted } => {
                let kept = self.table.lock().recall(name, granted, now);
                Ok(keeping(kept))
            }
            Message::Report => {
                // From here on, requests go to the sender or a successor.
                membership.sync(&[]).await.ok()?;
                let kept = self.table.lock().report();
                Ok(keeping(kept))
            }
            Message::Ping => Ok(Answer::new(Vec::new())),
        })
    }

    async fn attempt<F: Future<Output = Result<()>>>(
        &self,
        name: Name,
        lock: Lock,
        blocking: Blocking,
        revalidate: &impl Fn() -> F,
    ) -> Result<Option<Lock>> {
        *self.last_used.lock() = self.clock.since_boot();
        self.fence().await?;
        let mut turn = None;
        loop {
            let (membership, turns) = {
                let mut table = self.table.lock();
                if let Some(conflict) = table.conflict(name, &lock) {
                    return Ok(Some(conflict));
                }
                match self.membership.as_ref().filter(|_| !table.has_token(name, lock.token())) {
                    Some(membership) => (membership, Arc::clone(&table.tokens(name).turn)),
                    None if blocking == Blocking::Test => return Ok(None),
                    None => return self.insert(&mut table, name, lock).map(|()| None),
                }
            };
            if turn.is_none() {
                turn = Some(turns.lock_owned().await);
                continue;
            }
            let _pending = PendingToken { session: self, name };
            let conflict = self.token(membership, name, lock.token(), blocking).await?;
            if conflict.is_some() || blocking == Blocking::Test {
                return Ok(conflict.map(Lock::of));
            }
            revalidate().await?;
            let mut table = self.table.lock();
            let tokens = table.tokens(name);
            tokens.spans.extend(tokens.pending.take().map(|it| it.span));
        }
    }

    /// Asks the arbiter for a token, and returns the span that prevents it, if any.
    async fn token(
        &self,
        membership: &Arc<Membership>,
        name: Name,
        span: Span,
        blocking: Blocking,
    ) -> Result<Option<Span>> {
        let wanted = self.table.lock().take_wanted(name);
        if let Some(since) = wanted {
            self.clock.sleep(2 * pause(self.clock.since_boot().saturating_sub(since))).await;
        }
        let ticket =
            (blocking != Blocking::Test).then(|| self.tickets.fetch_add(1, Ordering::Relaxed) + 1);
        self.table.lock().tokens(name).pending =
            ticket.map(|ticket| PendingRequest { ticket, span });
        membership.token(TokenRequest { from: membership.own, name, span, ticket }).await
    }

    fn insert(&self, table: &mut FileLockTable, name: Name, lock: Lock) -> Result<()> {
        self.membership.as_ref().map(|it| self.check_lease(it)).transpose()?;
        if table.is_full() {
            return Err(Error::invalid("the programs on this mount hold too many locks"));
        }
        table.insert(name, lock);
        // It may have replaced an exclusive one.
        if !lock.span.is_exclusive {
            self.released.notify_waiters();
        }
        Ok(())
    }

    fn check_lease(&self, membership: &Membership) -> Result<Fence> {
        membership.lease().ok_or_else(|| match membership.has_ended() {
            true => Error::internal(
                "the program's lock has lapsed, because this node did not respond for 20 \
                 seconds or the store's register of locks was deleted; close the locked file",
            ),
            false => Error::unavailable("the store has not confirmed this node's locks in time"),
        })
    }
}

impl Drop for PendingToken<'_> {
    fn drop(&mut self) {
        self.session.table.lock().tokens(self.name).pending = None;
    }
}

pub(crate) fn pause(waited: Duration) -> Duration {
    (waited / 8).clamp(PAUSE_MIN, PAUSE_MAX)
}
