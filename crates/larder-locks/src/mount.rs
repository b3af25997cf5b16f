// SPDX-License-Identifier: Apache-2.0
//! The sessions of one FUSE mount, and their records in its journal.
//!
//! The record of a session has its id as the key, and the counter zero. That of a file's locks has
//! the session's id as the counter.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::join_all};
use larder_core::{Clock, Result};
use larder_staging::mount_journal::{MountJournal, Record};
use parking_lot::Mutex;

use crate::{
    Span,
    protocol::{ClaimRequest, Domain, LockHost, Member, Message},
    register::{Membership, Standing},
    service::LockService,
    session::Session,
    table::Lock,
};

/// The id of the session whose locks are not shared.
const LOCAL: u64 = 1;
/// How long a store that can't hold a register is not asked again.
const OBSTACLE_TTL: Duration = Duration::from_secs(30);
/// How long a mount without a session relies on a read of the register.
const ARBITER_TTL: Duration = Duration::from_secs(1);
/// How many names are tested concurrently.
const TESTS_MAX: usize = 16;

/// All locks of a FUSE mount.
#[derive(Debug)]
pub struct MountLocks {
    service: Arc<LockService>,
    journal: MountJournal,
    clock: Clock,
    /// One that has ended stays until its programs have released their locks.
    sessions: Mutex<Vec<Arc<Session>>>,
    unshared: Mutex<Vec<(Domain, Duration)>>,
    /// The arbiter that was last looked up, and until when that holds.
    arbiter: Mutex<Option<(Domain, Option<Member>, Duration)>>,
}

impl MountLocks {
    /// Creates the locks of a mount that has none.
    pub fn new(service: Arc<LockService>, journal: MountJournal, clock: Clock) -> Self {
        let (sessions, unshared, arbiter) = Default::default();
        Self { service, journal, clock, sessions, unshared, arbiter }
    }

    /// Restores the sessions of a previous process. Must be called inside a Tokio runtime.
    /// Fails if a record is damaged.
    pub fn restore(&self, records: &[Record]) -> Result<()> {
        for found in records.iter().filter(|it| it.slot.counter() == 0) {
            let session = self.create(found.key, found.read()?, Standing::Joined);
            for file in records.iter().filter(|it| it.slot.counter() == session.id) {
                let restored = file.read()?;
                session.update(file.key ^ session.id, |locks| *locks = restored);
            }
            self.sessions.lock().push(self.start(session));
        }
        Ok(())
    }

    /// Returns the session for new locks in `domain`. Without one, or if its store can't hold a
    /// register, they are not shared.
    pub async fn session(&self, domain: Option<Domain>) -> Result<Arc<Session>> {
        let is_for = |session: &Session, domain: Option<&Domain>| {
            session.domain() == domain && !session.has_ended()
        };
        let (mut id, mut shared) = (LOCAL, None);
        if let Some((domain, environment)) = domain.zip(self.service.environment.get()) {
            let is_running = self.sessions.lock().iter().any(|it| is_for(it, Some(&domain)));
            if is_running || self.can_share(&domain, &*environment.host).await? {
                (id, shared) = (environment.random.next().max(LOCAL + 1), Some(domain));
            }
        }
        let mut sessions = self.sessions.lock();
        sessions.retain(|it| !it.has_ended() || it.has_locks());
        Ok(sessions.iter().find(|it| is_for(it, shared.as_ref())).cloned().unwrap_or_else(|| {
            let session = self.start(self.create(id, shared, Standing::Joining));
            sessions.push(Arc::clone(&session));
            session
        }))
    }

    /// Returns the locks that `selects` accepts, each with its session and the name of its file.
    pub fn find(&self, selects: impl Fn(&Lock) -> bool) -> Vec<(Arc<Session>, u64, Lock)> {
        let mut found = Vec::new();
        for session in self.sessions.lock().iter() {
            found.extend(
                session
                    .table
                    .lock()
                    .all()
                    .filter(|it| selects(&it.1))
                    .map(|(name, it)| (Arc::clone(session), name, it)),
            );
        }
        found
    }

    /// Returns whether another mount is known to have an exclusive lock on one of `names`. That
    /// needs no session, and does not wait for the eviction of a lost one.
    pub async fn is_locked_elsewhere(&self, domain: Domain, names: Vec<u64>) -> bool {
        let Some(environment) = self.service.environment.get() else { return false };
        let known =
            self.arbiter.lock().clone().filter(|it| it.0 == domain && self.clock.elapsed() < it.2);
        let remember =
            |it, ttl| *self.arbiter.lock() = Some((domain.clone(), it, self.clock.elapsed() + ttl));
        let arbiter = match known {
            Some(known) => known.1,
            None => environment.arbiter(&domain).inspect(|it| remember(*it, ARBITER_TTL)).await,
        };
        let Some(arbiter) = arbiter else { return false };
        let own =
            self.sessions.lock().iter().rfind(|it| it.domain() == Some(&domain)).map(|it| it.id);
        let from = Member { session: own.unwrap_or(LOCAL), node: environment.host.node() };
        let test = |name, is_flock| {
            let span = Span { is_flock, is_exclusive: false, ..Span::WHOLE };
            environment
                .call(arbiter, Message::Claim(ClaimRequest { from, name, span, ticket: None }))
        };
        for names in names.chunks(TESTS_MAX) {
            let tests: Vec<_> =
                names.iter().flat_map(|it| [test(*it, true), test(*it, false)]).collect();
            let began = self.clock.elapsed();
            let replies: Option<Vec<_>> =
                join_all(tests).await.into_iter().map(|it| it.ok()?.ok()).collect();
            match replies {
                Some(spans) if spans.iter().all(Vec::is_empty) => {}
                Some(_) => return true,
                // A silent node may take a tenth of the time.
                None => {
                    remember(None, 10 * (self.clock.elapsed() - began));
                    break;
                }
            }
        }
        false
    }

    /// Ends all sessions. Those without locks leave their register, so that no other node has to
    /// wait for their eviction.
    pub async fn close(&self) {
        let sessions = self.sessions.lock().clone();
        let leave = async |session: Arc<Session>| {
            session.membership.as_ref().filter(|it| !it.has_ended())?.end();
            session.membership.as_ref().filter(|_| !session.has_locks())?.sync(&[]).await.ok()
        };
        join_all(sessions.into_iter().map(leave)).await;
    }

    async fn can_share(&self, domain: &Domain, host: &dyn LockHost) -> Result<bool> {
        self.unshared.lock().retain(|it| self.clock.elapsed() < it.1);
        if self.unshared.lock().iter().any(|it| it.0 == *domain) {
            return Ok(false);
        }
        let obstacle = host.obstacle(domain).await?;
        self.service.set_obstacle(&format!("mount {}", domain.mount), obstacle.as_deref());
        self.unshared.lock().extend(
            obstacle.as_ref().map(|_| (domain.clone(), self.clock.elapsed() + OBSTACLE_TTL)),
        );
        Ok(obstacle.is_none())
    }

    fn create(&self, id: u64, domain: Option<Domain>, standing: Standing) -> Arc<Session> {
        let shared = self.service.environment.get().zip(domain);
        Session::new(
            id,
            shared.map(|(it, domain)| Membership::new(it, domain, id, standing)),
            &self.journal,
            &self.clock,
        )
    }

    fn start(&self, session: Arc<Session>) -> Arc<Session> {
        if let Some(membership) = session.membership.clone() {
            self.service.add(&session);
            tokio::spawn(Arc::clone(&session).run(membership));
        }
        session
    }
}
