// SPDX-License-Identifier: Apache-2.0
//! The sessions of one FUSE mount, and their records in its journal.
//!
//! The record of a session has its id as the key, and the counter zero. That of a file's locks has
//! the session's id as the counter. That of its domain has the inverted id as the key; Larder 0.4.0
//! has no such record.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use larder_core::{
    Clock, Error, ErrorKind, MountName, Result, background::spawn_service, path::SNAPSHOTS,
};
use larder_staging::mount_journal::{MountJournal, Record};
use parking_lot::Mutex;

use super::{
    register::{Membership, Standing, is_immutable},
    register_format::PLACEHOLDER,
    retirement::retire_before_exit,
    session::{DOMAIN_RECORD, DOUBT_MAX, Session, pause},
    survey::Survey,
    table::Lock,
};
use crate::{
    Span,
    protocol::{Domain, LockHost, LockTarget, Member, MountId, Name, TokenRequest},
    service::LockService,
};

/// The id of the session whose locks are not shared.
const LOCAL: u64 = 1;
/// How long a store that can't hold a register is not asked again.
const OBSTACLE_TTL: Duration = Duration::from_secs(30);
/// With this many roots, a node that is denied a register starts no further one.
const ROOTS_MAX: usize = 1_000;
const IMMUTABLE: &str = "a retention policy or a hold keeps its store from replacing objects";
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
    obstacles: Mutex<Vec<Obstacle>>,
    /// Watch the registers for renames.
    observers: Mutex<Vec<Arc<Membership>>>,
    /// Whether the kernel has ended the mount.
    is_disconnected: AtomicBool,
}

/// Why a store can't hold a register, so that no node has a lock there.
#[derive(Debug)]
struct Obstacle {
    domain: Domain,
    cause: String,
    expiry: Duration,
}

/// A lock, with the place where it is held.
#[derive(Debug, Clone)]
pub struct HeldLock {
    /// The session that has it.
    pub session: Arc<Session>,
    /// The name of its file in that session.
    pub name: u64,
    /// The lock itself.
    pub lock: Lock,
}

impl MountLocks {
    /// Creates the locks of a mount that has none.
    pub fn new(service: Arc<LockService>, journal: MountJournal, clock: Clock) -> Self {
        let (sessions, obstacles, observers, is_disconnected) = Default::default();
        Self { service, journal, clock, sessions, obstacles, observers, is_disconnected }
    }

    /// Restores the sessions of a previous process. `top_of` gives the top of a mount, where Larder
    /// 0.4.0 has its register. Must be called inside a Tokio runtime.
    /// Fails if a record is damaged.
    pub fn restore(&self, records: &[Record], top_of: impl Fn(MountId) -> Domain) -> Result<()> {
        for found in records.iter().filter(|it| it.slot.counter() == 0) {
            let is_domain =
                |it: &&Record| it.key == !found.key && it.slot.counter() == DOMAIN_RECORD;
            let domain = match records.iter().find(is_domain) {
                Some(record) => Some(record.read()?),
                None => found.read::<Option<MountId>>()?.map(&top_of),
            };
            let session = self.create(found.key, domain, Standing::Joined);
            for file in records.iter().filter(|it| it.slot.counter() == session.id) {
                let restored = file.read()?;
                session.update(file.key ^ session.id, |locks| *locks = restored);
            }
            self.sessions.lock().push(self.start(Arc::clone(&session)));
            if let Some(membership) = &session.membership {
                let mut roots = self.service.node.roots.lock();
                roots.learn(&membership.domain.root).begin_use(membership.own.node);
                // Another node may rely on an answer that lacked these locks.
                if roots.has_reported_on(&membership.domain.root) {
                    membership.end();
                }
            }
        }
        Ok(())
    }

    /// Returns whether the user has chosen that locks on `mount` exclude only this node's programs.
    pub fn are_local_on(&self, mount: &MountName) -> bool {
        self.service.has_local_locks(mount)
    }

    /// Returns the session for a new lock on `target`. Without one, the lock is not shared. A lock
    /// counts only if [`Self::is_session_of`] still holds after it was set.
    ///
    /// Fails if the store can't hold a register, or no answer comes for 50 seconds.
    pub async fn session(&self, target: Option<LockTarget>) -> Result<Arc<Session>> {
        if self.is_disconnected.load(Ordering::SeqCst) {
            return Err(Error::stale("the file system has been unmounted"));
        }
        match target.zip(self.service.survey()) {
            Some((target, survey)) => {
                self.retry(|| self.find_permitted_session(&survey, &target)).await
            }
            None => Ok(self.running_or_new(LOCAL, None)),
        }
    }

    /// Returns whether `target` belongs to the register of `session`, if the session has a
    /// register.
    pub fn is_session_of(&self, session: &Session, target: &LockTarget) -> bool {
        session.domain().is_none_or(|it| *it == self.domain_of(target))
    }

    /// Like [`Self::find_all`], without shadows.
    pub fn find(&self, selects: impl Fn(&Lock) -> bool) -> Vec<HeldLock> {
        self.find_all(|it| !it.is_shadow && selects(it))
    }

    /// Returns the locks that `selects` accepts.
    pub fn find_all(&self, selects: impl Fn(&Lock) -> bool) -> Vec<HeldLock> {
        let mut found = Vec::new();
        for session in self.sessions.lock().iter() {
            let table = session.table.lock();
            let selected = table.all().filter(|(_, lock)| selects(lock));
            found.extend(selected.map(|(name, lock)| HeldLock {
                session: Arc::clone(session),
                name,
                lock,
            }));
        }
        found
    }

    /// Returns whether another mount has a lock on one of `targets`. That needs no session, but
    /// waits for the eviction of a lost one that has used their directory.
    ///
    /// Fails if no answer comes for 50 seconds.
    pub async fn is_locked_elsewhere(&self, targets: &[LockTarget]) -> Result<bool> {
        let Some(survey) = self.service.survey() else { return Ok(false) };
        self.retry(|| self.is_locked_in_any_register(&survey, targets)).await
    }

    async fn retry<T, F: Future<Output = Result<T>>>(&self, attempt: impl Fn() -> F) -> Result<T> {
        let began = self.clock.elapsed();
        loop {
            match (attempt().await, self.clock.elapsed() - began) {
                (Err(error), waited) if error.is_transient() && waited < DOUBT_MAX => {
                    self.clock.sleep(pause(waited)).await
                }
                (decided, _) => return decided,
            }
        }
    }

    /// Credentials may allow only part of a mount. If the store denies the register, the outermost
    /// directory on the way to `target` that allows one becomes a root, for all nodes.
    async fn find_permitted_session(
        &self,
        survey: &Survey,
        target: &LockTarget,
    ) -> Result<Arc<Session>> {
        let denial = match self.find_session(survey, target).await {
            Err(error) if error.kind() == ErrorKind::Denied && !is_immutable(&error) => error,
            decided => return decided,
        };
        let domain = self.domain_of(target);
        let Some(root) = self.find_permitted_root(survey, &domain, target).await? else {
            let place = place_of(&domain);
            let remedy = format!("allow this node to read and write {}{SNAPSHOTS}", domain.root);
            self.service.warn(&place, format!("locks on {place} fail: {denial}; {remedy}"));
            return Err(denial);
        };
        // The denial may have ended meanwhile.
        match self.find_session(survey, target).await {
            Err(error) if error.kind() == ErrorKind::Denied => {
                tracing::info!(%error, root, "keeping locks in a register further in");
                self.service.node.roots.lock().learn(root);
                Err(Error::unavailable(error.message()))
            }
            decided => decided,
        }
    }

    async fn find_permitted_root<'a>(
        &self,
        survey: &Survey,
        denied: &Domain,
        target: &'a LockTarget,
    ) -> Result<Option<&'a str>> {
        if self.service.node.roots.lock().count() >= ROOTS_MAX {
            return Ok(None);
        }
        for directory in target.directories_below(denied) {
            match survey.environment.host.obstacle(&denied.at(directory)).await {
                Err(error) if error.kind() == ErrorKind::Denied => {}
                tested => return tested.map(|_| Some(directory)),
            }
        }
        Ok(None)
    }

    async fn find_session(&self, survey: &Survey, target: &LockTarget) -> Result<Arc<Session>> {
        let domain = self.domain_of(target);
        let host = &*survey.environment.host;
        self.confirm_domain(survey, &domain, target).await?;
        if !self.sessions.lock().iter().any(|it| is_running(it, Some(&domain))) {
            self.check_store(&domain, host).await?;
            self.service.node.roots.lock().learn(&domain.root).begin_use(host.node());
            self.confirm_domain(survey, &domain, target).await?;
        }
        survey.search_store(&domain, target).await?;
        self.check_domain(&domain, target)?;
        let id = survey.environment.random.next().clamp(LOCAL + 1, DOMAIN_RECORD - 1);
        let session = self.running_or_new(id, Some(domain));
        if let Some(membership) = &session.membership {
            if let Err(error) = membership.join(target).await {
                self.is_unusable_after(membership, &error).await;
                return Err(error);
            }
            self.service.end_warning(&place_of(&membership.domain));
        }
        Ok(session)
    }

    /// Takes in a failure to use a register. Returns whether no node can have a lock in it:
    /// nobody can join it any more, and nobody who has joined it is left.
    async fn is_unusable_after(&self, membership: &Membership, error: &Error) -> bool {
        let nodes = membership.members().into_iter().map(|it| it.node);
        let others = nodes.filter(|it| *it != membership.own.node);
        self.service.node.roots.lock().learn(&membership.domain.root).facts.users.extend(others);
        let is_unusable = is_immutable(error) && !membership.has_live_session().await;
        if is_unusable {
            self.record_obstacle(&membership.domain, IMMUTABLE);
        }
        is_unusable
    }

    /// Fails with a transient error unless all locks on `target` are in the register of `domain`.
    async fn confirm_domain(
        &self,
        survey: &Survey,
        domain: &Domain,
        target: &LockTarget,
    ) -> Result<()> {
        match survey.find_outer_holder(&domain.root, &[target.name]).await? {
            Some(node) => Err(Error::unavailable(format!(
                "node {node:016x} has locked {} through a mount of a directory above {}; release \
                 that lock",
                target.uri, domain.root
            ))),
            None => self.check_domain(domain, target),
        }
    }

    fn check_domain(&self, domain: &Domain, target: &LockTarget) -> Result<()> {
        if self.domain_of(target) == *domain {
            return Ok(());
        }
        Err(Error::unavailable(format!("the locks of {} are in another register", target.uri)))
    }

    fn domain_of(&self, target: &LockTarget) -> Domain {
        self.service.node.roots.lock().domain_of(target)
    }

    fn running_or_new(&self, id: u64, domain: Option<Domain>) -> Arc<Session> {
        let mut sessions = self.sessions.lock();
        sessions.retain(|it| !it.has_ended() || it.has_locks());
        sessions.iter().find(|it| is_running(it, domain.as_ref())).cloned().unwrap_or_else(|| {
            let session = self.start(self.create(id, domain, Standing::Joining));
            sessions.push(Arc::clone(&session));
            session
        })
    }

    /// Returns whether another session has a lock on one of `targets`, in any register.
    async fn is_locked_in_any_register(
        &self,
        survey: &Survey,
        targets: &[LockTarget],
    ) -> Result<bool> {
        let mut by_root: BTreeMap<String, Vec<&LockTarget>> = BTreeMap::new();
        for target in targets {
            by_root.entry(self.domain_of(target).root).or_default().push(target);
        }
        for (root, targets) in by_root {
            let domain = targets[0].outermost.at(&root);
            let names: Vec<Name> = targets.iter().map(|it| it.name).collect();
            if survey.find_outer_holder(&root, &names).await?.is_some() {
                return Ok(true);
            }
            targets.iter().try_for_each(|it| self.check_domain(&domain, it))?;
            if self.known_obstacle(&domain).is_none()
                && self.is_locked_in_register(survey, domain, &targets).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether another session in the register of `domain` has a lock on one of `targets`.
    async fn is_locked_in_register(
        &self,
        survey: &Survey,
        domain: Domain,
        targets: &[&LockTarget],
    ) -> Result<bool> {
        let names = &Vec::from_iter(targets.iter().map(|it| it.name));
        let own =
            self.sessions.lock().iter().rfind(|it| it.domain() == Some(&domain)).map(|it| it.id);
        let own = own.unwrap_or(LOCAL);
        let observer = self.observer(survey, domain);
        let root = &observer.domain.root;
        let test = async {
            let holders = observer.possible_holders(targets, own).await?;
            if holders.is_empty() {
                return Ok(false);
            }
            match Self::ask_arbiter(&observer, names, own).await {
                // The arbiter may be lost, and have nothing to do with these files.
                Err(error) if error.is_transient() && !holders.contains(&PLACEHOLDER) => {
                    let nodes = holders.iter().map(|it| it.node).collect();
                    survey.is_locked_by(nodes, root, names, own).await.or(Err(error))
                }
                answered => answered,
            }
        };
        match test.await {
            Err(error) if error.kind() == ErrorKind::Denied => {
                if self.is_unusable_after(&observer, &error).await {
                    return Ok(false);
                }
                survey.is_locked_by_users(root, names, own).await
            }
            decided => decided,
        }
    }

    fn observer(&self, survey: &Survey, domain: Domain) -> Arc<Membership> {
        let mut observers = self.observers.lock();
        observers.iter().find(|it| it.domain == domain).cloned().unwrap_or_else(|| {
            let new = Membership::new(&survey.environment, domain, LOCAL, Standing::Ended);
            observers.push(Arc::clone(&new));
            new
        })
    }

    async fn ask_arbiter(observer: &Arc<Membership>, names: &[Name], own: u64) -> Result<bool> {
        let from = Member { session: own, ..observer.own };
        let test = |name, is_flock| {
            let span = Span { is_flock, ..Span::WHOLE };
            observer.token(TokenRequest { from, name, span, ticket: None })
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

    /// Refuses further locks, because the kernel has ended the mount and would never release them.
    pub fn disconnect(&self) {
        self.is_disconnected.store(true, Ordering::SeqCst);
    }

    /// Ends all sessions. Those without locks leave their register, so that no other node has to
    /// wait for their eviction.
    pub async fn close(&self) {
        let sessions = self.sessions.lock().clone();
        let leave = async |session: Arc<Session>| {
            let membership = session.membership.as_ref()?;
            membership.end();
            if !session.has_locks() {
                membership.sync(&[]).await.ok()?;
            }
            retire_before_exit(&membership.environment, &membership.domain).await.ok()
        };
        join_all(sessions.into_iter().map(leave)).await;
    }

    /// Fails with `Unsupported` if the store of `domain` can't hold a register.
    async fn check_store(&self, domain: &Domain, host: &dyn LockHost) -> Result<()> {
        if self.known_obstacle(domain).is_none() {
            match host.obstacle(domain).await {
                Err(error) if is_immutable(&error) => self.record_obstacle(domain, IMMUTABLE),
                tested => tested?.iter().for_each(|cause| self.record_obstacle(domain, cause)),
            }
        }
        let obstacle = self.known_obstacle(domain);
        obstacle.map_or(Ok(()), |cause| Err(Error::unsupported(refusal(domain, &cause))))
    }

    fn known_obstacle(&self, domain: &Domain) -> Option<String> {
        let mut obstacles = self.obstacles.lock();
        obstacles.retain(|it| self.clock.elapsed() < it.expiry);
        obstacles.iter().find(|it| it.domain == *domain).map(|it| it.cause.clone())
    }

    fn record_obstacle(&self, domain: &Domain, cause: &str) {
        self.service.warn(&place_of(domain), refusal(domain, cause));
        let expiry = self.clock.elapsed() + OBSTACLE_TTL;
        self.obstacles.lock().push(Obstacle {
            domain: domain.clone(),
            cause: cause.into(),
            expiry,
        });
    }

    fn create(&self, id: u64, domain: Option<Domain>, standing: Standing) -> Arc<Session> {
        let shared = self.service.environment.get().zip(domain);
        let membership = shared.map(|(it, domain)| Membership::new(it, domain, id, standing));
        Session::new(id, membership, &self.journal, &self.clock)
    }

    fn start(&self, session: Arc<Session>) -> Arc<Session> {
        if let Some(membership) = session.membership.clone() {
            self.service.node.add(&session);
            spawn_service(Arc::clone(&session).run(membership));
        }
        session
    }
}

/// Names the files of a register in a warning.
fn place_of(domain: &Domain) -> String {
    format!("mount {}", domain.mount.name)
}

fn refusal(domain: &Domain, cause: &str) -> String {
    let mount = &domain.mount.name;
    format!(
        "locks on mount {mount} fail: {cause}; if they need not exclude other nodes, add \
         \"{mount}\" to `fuse.local_locks`"
    )
}

fn is_running(session: &Session, domain: Option<&Domain>) -> bool {
    session.domain() == domain && !session.has_ended()
}
