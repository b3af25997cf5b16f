// SPDX-License-Identifier: Apache-2.0
//! The register: one object that lists the sessions of a store, and is changed by conditional
//! writes only.
//!
//! A session has a lease if it finds itself in the register and is not suspected. A session that
//! does not answer is marked as suspected, and may clear the mark. If the mark is still there when
//! the session's last lease must be over, the session is evicted. An evicted session never returns.
//!
//! A register that is absent may have been deleted while its sessions had locks. So a new one
//! begins with a *placeholder* in the arbiter's place, and nothing is granted while those sessions
//! enter it. The placeholder goes once every node has answered a roll call, or else by eviction.
//!
//! Locking: `turn` orders this session's requests to the store. The view is locked briefly.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::{Either, join_all};
use larder_core::{Error, ErrorKind, Fence, Result, TaskKind, Version, fence};
use parking_lot::Mutex;

use super::{
    footprint::Footprint,
    notices::{Behind, Notice},
    register_format::{PLACEHOLDER, Register, Registration},
    retirement::retire_soon,
    span::Span,
};
use crate::{
    environment::Environment,
    protocol::{
        Answer, Domain, LockTarget, Member, Message, NodeMessage, Roster, StoredObject,
        TokenRequest, decode, encode,
    },
};

pub(crate) const LEASE: Duration = Duration::from_secs(10);
/// How long a mark stands before the eviction. The last second allows for the drift of clocks.
const EVICTION_DELAY: Duration =
    Duration::from_secs(LEASE.as_secs() + fence::REQUEST_DEADLINE.as_secs() + 1);
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the register is read while a suspect is awaited.
const SUSPECT_INTERVAL: Duration = Duration::from_millis(500);
/// How long an observer relies on the footprints. A session that widens its own waits that long.
const FOOTPRINT_TTL: Duration = Duration::from_millis(250);
/// In a longer register, the writes that widen footprints would hold each other up.
const FOOTPRINTS_MAX: usize = 8;
/// How often a change may lose against other sessions, and by how much its longest pause grows.
const CONFLICTS_MAX: u64 = 30;
const CONFLICT_PAUSE_MS: u64 = 50;
/// How often a session tries to leave, and the longest pause between two attempts.
const LEAVE_ATTEMPTS_MAX: u32 = 300;
const LEAVE_PAUSE_MS_MAX: u64 = 2_000;

/// Whether a session is in the register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Joining,
    Joined,
    /// Also that of an observer, which never joins, but can suspect and evict.
    Ended,
}

/// A session's place in the register, and its lease.
#[derive(Debug)]
pub(crate) struct Membership {
    pub(crate) environment: Arc<Environment>,
    pub(crate) domain: Domain,
    pub(crate) own: Member,
    turn: tokio::sync::Mutex<()>,
    /// Held during a roll call and the pause after it.
    roll_call: tokio::sync::Mutex<()>,
    view: Mutex<View>,
}

#[derive(Debug)]
struct View {
    standing: Standing,
    register: Register,
    /// Where the session has asked for locks.
    footprint: Footprint,
    requested: Duration,
    lease: Fence,
    /// When the read that has last renewed the lease was sent.
    renewed: Duration,
    /// When each mark was first seen.
    suspicions: HashMap<u64, Duration>,
    /// The mark of the placeholder whose roll call every node has answered.
    answered_mark: Option<u64>,
    /// When the store last denied an observer's read.
    denied: Option<Duration>,
    /// See [`Membership::generation`].
    generation: u64,
}

impl Membership {
    pub(crate) fn new(
        environment: &Arc<Environment>,
        domain: Domain,
        session: u64,
        standing: Standing,
    ) -> Arc<Self> {
        let view = View {
            standing,
            register: Register::default(),
            footprint: match standing {
                Standing::Joined => Footprint::Everywhere,
                Standing::Joining | Standing::Ended => Footprint::NOWHERE,
            },
            requested: Duration::ZERO,
            renewed: Duration::ZERO,
            lease: Fence::new(environment.clock.clone(), Duration::ZERO),
            suspicions: HashMap::new(),
            answered_mark: None,
            denied: None,
            generation: 0,
        };
        Arc::new(Self {
            environment: Arc::clone(environment),
            domain,
            own: Member { session, node: environment.host.node() },
            turn: tokio::sync::Mutex::default(),
            roll_call: tokio::sync::Mutex::default(),
            view: Mutex::new(view),
        })
    }

    /// Returns the lease, if it is valid.
    pub(crate) fn lease(&self) -> Option<Fence> {
        Some(self.view.lock().lease.clone()).filter(Fence::is_valid)
    }

    /// Returns whether the session needs a lease, or has one that is older than `age`.
    pub(crate) fn needs_renewal(&self, age: Duration) -> bool {
        let view = self.view.lock();
        view.standing != Standing::Ended
            && (!view.lease.is_valid() || view.renewed + age <= self.now())
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.view.lock().standing == Standing::Ended
    }

    /// Gives up the lease for good. The next [`Self::sync`] leaves the register.
    pub(crate) fn end(&self) {
        let mut view = self.view.lock();
        view.standing = Standing::Ended;
        view.lease.revoke();
    }

    /// Returns the last known sessions, of which the first is the arbiter.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.view.lock().register.sessions.iter().map(|it| it.member).collect()
    }

    /// Returns a number that grows when the register is replaced. The sessions may then have
    /// another order, so what an arbiter has recorded is void.
    pub(crate) fn generation(&self) -> u64 {
        self.view.lock().generation
    }

    /// Enters the register with a footprint that covers `target`, unless the session has done so.
    /// If the store denies the write, a session that was not in the register yet ends.
    pub(crate) async fn join(&self, target: &LockTarget) -> Result<()> {
        let is_covered = |it: &Footprint| it.covers(target);
        self.view.lock().footprint.widen(&Footprint::of(target));
        if self.view.lock().register.footprint_of(self.own).is_some_and(is_covered) {
            return Ok(());
        }
        let joined = self.sync(&[]).await;
        let is_denied = joined.as_ref().is_err_and(|it| it.kind() == ErrorKind::Denied);
        if is_denied && self.view.lock().standing == Standing::Joining {
            self.end();
        }
        joined
    }

    /// Takes a session that has ended without locks out of the register. Others would have to wait
    /// for its eviction, so this outlasts conflicts and a store that takes one write a second.
    pub(crate) async fn leave(&self) {
        let Environment { clock, random, .. } = &*self.environment;
        for _ in 0..LEAVE_ATTEMPTS_MAX {
            let Err(error) = self.sync(&[]).await else { return };
            tracing::debug!(%error, "cannot leave the register of locks");
            if !error.is_transient() {
                return;
            }
            clock.sleep(Duration::from_millis(random.below(LEAVE_PAUSE_MS_MAX))).await;
        }
    }

    /// Sends a request to the arbiter, and returns the locked span that conflicts with it, if any.
    pub(crate) async fn token(self: &Arc<Self>, request: TokenRequest) -> Result<Option<Span>> {
        let arbiter = self.members().first().copied().unwrap_or(self.own);
        if arbiter == PLACEHOLDER {
            self.call_roll().await?;
            return Err(Error::unavailable("not all nodes have entered the new register of locks"));
        }
        let reply = self.ask(arbiter, Message::Token(request)).await;
        // An observer renews no lease, so nothing else tells it that the order has changed.
        if reply.is_err() && self.has_ended() && self.view_age() > SUSPECT_INTERVAL {
            self.sync(&[]).await?;
        }
        let answer = reply?.ok_or_else(|| Error::unavailable("the arbiter has left"))?;
        let conflict = answer.spans.first().map(|(_, span)| *span);
        if conflict.is_none() && request.ticket.is_some() {
            self.environment.heed(answer.notices).await;
        }
        Ok(conflict)
    }

    /// Returns the notices for `node` in the last known register.
    pub(crate) fn notices_for(&self, node: u64) -> Vec<Notice> {
        self.view.lock().register.notices.for_node(node)
    }

    /// Removes the placeholder if every node confirms that its sessions are in the register, or if
    /// its eviction is due.
    async fn call_roll(&self) -> Result<()> {
        let Ok(_only_call) = self.roll_call.try_lock() else { return Ok(()) };
        let mark = self.view.lock().register.mark_of(PLACEHOLDER);
        if let Some(mark) = mark {
            let Roster { nodes, is_isolated } = self.environment.host.roster();
            let message = NodeMessage::RollCall { root: self.domain.root.clone(), mark };
            let nodes = nodes.into_iter().chain([self.own.node]);
            let replies = join_all(nodes.map(|it| self.environment.call_node(it, &message))).await;
            if !is_isolated && replies.iter().all(|it| matches!(it, Ok(true))) {
                self.view.lock().answered_mark = Some(mark);
            } else {
                self.environment.clock.sleep(SUSPECT_INTERVAL).await;
            }
        }
        self.sync(&[PLACEHOLDER]).await
    }

    /// Makes sure that this session relies on no register before the one whose placeholder has
    /// `mark`. The session may end instead.
    pub(crate) async fn answer_roll_call(&self, mark: u64) -> Result<()> {
        let is_current = {
            let View { standing, register, .. } = &*self.view.lock();
            register.mark_of(PLACEHOLDER) == Some(mark)
                && (*standing == Standing::Joining || register.lists(self.own))
        };
        if is_current || self.has_ended() { Ok(()) } else { self.sync(&[]).await }
    }

    /// Returns the sessions but `own` that may have locked one of `targets`.
    ///
    /// Fails if the register can't be read.
    pub(crate) async fn possible_holders(
        &self,
        targets: &[&LockTarget],
        own: u64,
    ) -> Result<Vec<Member>> {
        if self.view.lock().denied.is_some_and(|at| self.now() < at + FOOTPRINT_TTL) {
            return Err(Error::denied("the store denies access to the register of locks"));
        }
        if self.view_age() >= FOOTPRINT_TTL {
            let read = self.sync(&[]).await;
            let is_denied = read.as_ref().is_err_and(|it| it.kind() == ErrorKind::Denied);
            self.view.lock().denied = is_denied.then(|| self.now());
            read?;
        }
        let view = self.view.lock();
        let others = view.register.sessions.iter().filter(|it| it.member.session != own);
        let near = others.filter(|it| targets.iter().any(|target| it.footprint.covers(target)));
        Ok(near.map(|it| it.member).collect())
    }

    /// Returns whether another session responds, in a register that can grant locks.
    pub(crate) async fn has_live_session(&self) -> bool {
        let members = self.members();
        let pings = members.iter().map(|it| self.environment.call(*it, Message::Ping));
        !members.contains(&PLACEHOLDER) && join_all(pings).await.iter().any(Result::is_ok)
    }

    /// Sends a message to a session. Returns `None` if the session has left or was evicted.
    ///
    /// Fails if the session does not know the answer yet, or does not respond. The session is then
    /// suspected.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        to: Member,
        message: Message,
    ) -> Result<Option<Answer>> {
        if !self.members().contains(&to) {
            self.sync(&[]).await?;
        }
        if self.is_gone(to)? {
            return Ok(None);
        }
        let cause = match self.environment.call(to, message).await {
            Ok(reply) => return reply.map(Some).map_err(Error::unavailable),
            Err(cause) => cause,
        };
        let is_marked = self.view.lock().register.mark_of(to).is_some();
        if !is_marked || self.view_age() > SUSPECT_INTERVAL {
            self.sync(&[to]).await?;
        }
        if self.is_gone(to)? {
            return Ok(None);
        }
        if !is_marked && matches!(message, Message::Token(_)) {
            TaskKind::Probe.spawn(Arc::clone(self).suspect_silent());
        }
        Err(Error::unavailable(format!("node {:016x} does not respond", to.node))
            .with_source(cause))
    }

    /// Returns whether a session has left or was evicted.
    ///
    /// Fails while a new register can't tell.
    fn is_gone(&self, member: Member) -> Result<bool> {
        let register = &self.view.lock().register;
        if register.lists(PLACEHOLDER) {
            return Err(Error::unavailable("the register of locks is being rebuilt"));
        }
        Ok(!register.lists(member))
    }

    /// Suspects all sessions that are lost along with the arbiter, so that their delays overlap.
    async fn suspect_silent(self: Arc<Self>) -> Result<()> {
        let pings =
            self.members().into_iter().filter(|it| *it != PLACEHOLDER).map(async |it| {
                self.environment.call(it, Message::Ping).await.is_err().then_some(it)
            });
        let silent: Vec<_> = join_all(pings).await.into_iter().flatten().collect();
        self.sync(&silent).await
    }

    /// Reads the register, which renews the lease, and makes the changes that are due: joins or
    /// leaves, clears this session's mark, marks `suspects`, and evicts.
    pub(crate) async fn sync(&self, suspects: &[Member]) -> Result<()> {
        let Environment { host, clock, random, .. } = &*self.environment;
        let _turn = self.turn.lock().await;
        for conflicts in 1..=CONFLICTS_MAX {
            let requested = self.now();
            let (found, version) = read(&self.environment, &self.domain).await?.unzip();
            let found = match found {
                Some(register) => register,
                // A rename creates no register where it has seen no session.
                None if self.has_ended() && !self.has_just_seen_sessions() => Register::default(),
                None => Register::absent(),
            };
            self.observe(found, requested).await;
            let Some(next) = self.next_register(suspects) else { return Ok(()) };
            let write = host.write(&self.domain, StoredObject::Register, encode(&next), version);
            let write = match self.lease_of_deleted_register() {
                Some(lease) => Either::Left(lease.scope(write)),
                None => Either::Right(fence::exempt(write)),
            };
            let written = clock.within(STORE_TIMEOUT, write).await;
            if written.as_ref().is_err_and(is_immutable) {
                self.end();
            }
            if written? {
                if next.sessions.is_empty() {
                    retire_soon(&self.environment, &self.domain);
                }
                self.observe(next, requested).await;
                return Ok(());
            }
            clock.sleep(Duration::from_millis(random.below(CONFLICT_PAUSE_MS * conflicts))).await;
        }
        Err(Error::unavailable("too many nodes are changing the register of locks"))
    }

    /// Returns whether the last view of the register is recent, and may have had holders of locks.
    /// A marked placeholder on its own is what a retirement writes before the removal.
    fn has_just_seen_sessions(&self) -> bool {
        let may_hold = |it: &Registration| it.member != PLACEHOLDER || it.suspicion.is_none();
        self.view_age() < LEASE && self.view.lock().register.sessions.iter().any(may_hold)
    }

    /// Returns the lease if the session has yet to enter a new register. Only the lease shows that
    /// it was not evicted, so that write must not outlast it.
    fn lease_of_deleted_register(&self) -> Option<Fence> {
        let view = self.view.lock();
        let is_missing = view.standing == Standing::Joined && !view.register.lists(self.own);
        is_missing.then(|| view.lease.clone())
    }

    /// Takes in a register that the store had at some time since `requested`.
    async fn observe(&self, register: Register, requested: Duration) {
        let footprint = register.footprint_of(self.own);
        if footprint.is_some() && footprint != self.view.lock().register.footprint_of(self.own) {
            self.environment.clock.sleep(FOOTPRINT_TTL).await;
        }
        let mut view = self.view.lock();
        let now = self.now();
        match (view.standing, register.sessions.iter().find(|it| it.member == self.own)) {
            (Standing::Ended, _) | (Standing::Joining, None) => {}
            (Standing::Joined, None) if register.lists(PLACEHOLDER) && view.lease.is_valid() => {}
            (Standing::Joined, None) => {
                view.standing = Standing::Ended;
                view.lease.revoke();
            }
            (_, Some(Registration { suspicion: Some(_), .. })) => view.standing = Standing::Joined,
            (_, Some(_)) => {
                view.standing = Standing::Joined;
                view.renewed = requested;
                view.lease.extend(requested + LEASE);
                if !view.lease.is_valid() {
                    view.lease = Fence::new(self.environment.clock.clone(), requested + LEASE);
                }
            }
        }
        view.generation += u64::from(register.lists(PLACEHOLDER));
        let marks = register.sessions.iter().filter_map(|it| it.suspicion);
        view.suspicions =
            marks.map(|it| (it, view.suspicions.get(&it).copied().unwrap_or(now))).collect();
        (view.register, view.requested) = (register, requested);
    }

    fn next_register(&self, suspects: &[Member]) -> Option<Register> {
        let view = self.view.lock();
        let nonce = self.environment.random.next();
        let mut sessions = view.register.sessions.clone();
        let mut notices = view.register.notices.clone();
        if view.standing == Standing::Ended && view.register.lists(self.own) {
            notices.post(self.environment.behind(), Notice(nonce));
        }
        let enters = view.standing != Standing::Ended && !view.register.lists(self.own);
        sessions.retain_mut(|it| {
            if it.member == self.own {
                it.suspicion = None;
                it.footprint.widen(&view.footprint);
                return view.standing != Standing::Ended;
            }
            let is_placeholder = it.member == PLACEHOLDER;
            if is_placeholder && it.suspicion.is_some() && it.suspicion == view.answered_mark {
                return false;
            }
            let since = it.suspicion.and_then(|it| view.suspicions.get(&it));
            let is_suspect = suspects.contains(&it.member) || (is_placeholder && enters);
            it.suspicion = it.suspicion.or(is_suspect.then_some(nonce));
            let is_evicted = since.is_some_and(|since| *since + EVICTION_DELAY <= self.now());
            if is_evicted {
                notices.post(Behind::Unknown, Notice(nonce));
            }
            !is_evicted
        });
        if enters {
            let is_crowded = sessions.len() >= FOOTPRINTS_MAX;
            let footprint = if is_crowded { Footprint::Everywhere } else { view.footprint.clone() };
            sessions.push(Registration { member: self.own, suspicion: None, footprint });
        }
        (sessions != view.register.sessions).then_some(Register { nonce, sessions, notices })
    }

    fn view_age(&self) -> Duration {
        self.now().saturating_sub(self.view.lock().requested)
    }

    pub(crate) fn now(&self) -> Duration {
        self.environment.clock.since_boot()
    }
}

/// Returns whether the store lets no node replace the register, as under a retention policy.
pub(crate) fn is_immutable(error: &Error) -> bool {
    error.kind() == ErrorKind::Denied && error.is_marked_permanent()
}

/// Returns whether `domain` has a register that lists a session.
pub(crate) async fn is_in_use(environment: &Environment, domain: &Domain) -> Result<bool> {
    Ok(read(environment, domain).await?.is_some_and(|(register, _)| !register.sessions.is_empty()))
}

pub(crate) async fn read(
    environment: &Environment,
    domain: &Domain,
) -> Result<Option<(Register, Version)>> {
    let read = fence::exempt(environment.host.read(domain, StoredObject::Register));
    let Some((content, version)) = environment.clock.within(STORE_TIMEOUT, read).await? else {
        return Ok(None);
    };
    Ok(Some((decode("the store's register of locks", &content)?, version)))
}
