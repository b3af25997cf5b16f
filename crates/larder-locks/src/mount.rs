// SPDX-License-Identifier: Apache-2.0
//! The sessions of one FUSE mount, and their records in its journal.
//!
//! The record of a session has its id as the key, and the counter zero. That of a file's locks has
//! the session's id as the counter.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{Clock, Result};
use larder_staging::mount_journal::{MountJournal, Record};
use parking_lot::Mutex;

use crate::{
    Span,
    protocol::{ClaimRequest, Domain, LockHost, Member},
    register::{Membership, Standing},
    service::LockService,
    session::{DOUBT_MAX, Session, pause},
    table::Lock,
};

/// The id of the session whose locks are not shared.
const LOCAL: u64 = 1;
/// How long a store that can't hold a register is not asked again.
const OBSTACLE_TTL: Duration = Duration::from_secs(30);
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
    /// Watch the registers for renames.
    observers: Mutex<Vec<Arc<Membership>>>,
}

impl MountLocks {
    /// Creates the locks of a mount that has none.
    pub fn new(service: Arc<LockService>, journal: MountJournal, clock: Clock) -> Self {
        let (sessions, unshared, observers) = Default::default();
        Self { service, journal, clock, sessions, unshared, observers }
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

    /// Like [`Self::find_all`], without shadows.
    pub fn find(&self, selects: impl Fn(&Lock) -> bool) -> Vec<(Arc<Session>, u64, Lock)> {
        self.find_all(|it| it.process != u32::MAX && selects(it))
    }

    /// Returns the locks that `selects` accepts, each with its session and the name of its file.
    pub fn find_all(&self, selects: impl Fn(&Lock) -> bool) -> Vec<(Arc<Session>, u64, Lock)> {
        let mut found = Vec::new();
        for session in self.sessions.lock().iter() {
            let table = session.table.lock();
            let selected = table.all().filter(|it| selects(&it.1));
            found.extend(selected.map(|(name, it)| (Arc::clone(session), name, it)));
        }
        found
    }

    /// Returns whether another mount has a lock on one of `names`. That needs no session, but
    /// waits for the eviction of a lost one. Fails if no answer comes for 50 seconds.
    pub async fn is_locked_elsewhere(&self, domain: Domain, names: Vec<u64>) -> Result<bool> {
        let Some(environment) = self.service.environment.get() else { return Ok(false) };
        let known = self.observers.lock().iter().find(|it| it.domain == domain).cloned();
        let observer = known.unwrap_or_else(|| {
            let new = Membership::new(environment, domain, LOCAL, Standing::Ended);
            self.observers.lock().push(Arc::clone(&new));
            new
        });
        let began = self.clock.elapsed();
        loop {
            match (self.test(&observer, &names).await, self.clock.elapsed() - began) {
                (Err(error), waited) if error.is_transient() && waited < DOUBT_MAX => {
                    self.clock.sleep(pause(waited)).await
                }
                (decided, _) => return decided,
            }
        }
    }

    async fn test(&self, observer: &Arc<Membership>, names: &[u64]) -> Result<bool> {
        if observer.is_vacant().await? {
            return Ok(false);
        }
        let domain = Some(&observer.domain);
        let own = self.sessions.lock().iter().rfind(|it| it.domain() == domain).map(|it| it.id);
        let from = Member { session: own.unwrap_or(LOCAL), ..observer.own };
        let test = |name, is_flock| {
            let span = Span { is_flock, ..Span::WHOLE };
            observer.claim(ClaimRequest { from, name, span, ticket: None })
        };
        for names in names.chunks(TESTS_MAX) {
            let tests: Vec<_> =
                names.iter().flat_map(|it| [test(*it, true), test(*it, false)]).collect();
            // None is cancelled, because it may be marking a suspect.
            if let Some(found) = join_all(tests).await.into_iter().find_map(Result::transpose) {
                return found.map(|_| true);
            }
        }
        Ok(false)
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
        let membership = shared.map(|(it, domain)| Membership::new(it, domain, id, standing));
        Session::new(id, membership, &self.journal, &self.clock)
    }

    fn start(&self, session: Arc<Session>) -> Arc<Session> {
        if let Some(membership) = session.membership.clone() {
            self.service.add(&session);
            tokio::spawn(Arc::clone(&session).run(membership));
        }
        session
    }
}
