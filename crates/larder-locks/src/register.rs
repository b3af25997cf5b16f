// SPDX-License-Identifier: Apache-2.0
//! The register: one object that lists the sessions of a store, and is changed by conditional
//! writes only.
//!
//! A session that reads itself there, unsuspected, has a lease. One that does not answer is marked
//! as suspected. It may clear the mark, and is evicted if it has not done so when its last lease
//! must be over. An evicted session never returns.
//!
//! Locking: `turn` orders this session's requests to the store. The view is locked briefly.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{Clock, Error, ErrorKind, Fence, Random, Result, fence};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{
    protocol::{ClaimRequest, Domain, LockHost, Member, Message, Name, Reply, decode, encode},
    span::Span,
};

const LEASE: Duration = Duration::from_secs(10);
/// How long a mark stands before the eviction. The last second allows for the drift of clocks.
const EVICTION_DELAY: Duration =
    Duration::from_secs(LEASE.as_secs() + fence::REQUEST_DEADLINE.as_secs() + 1);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a message. That of a claim is longer, because its arbiter sends others.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the register is read while a suspect is awaited.
const SUSPECT_INTERVAL: Duration = Duration::from_millis(500);
/// How long an observer relies on an empty register. A session that joins waits that long.
const VACANCY_TTL: Duration = Duration::from_millis(250);
/// How often a change may lose against other sessions, and by how much its longest pause grows.
const CONFLICTS_MAX: u64 = 30;
const CONFLICT_PAUSE_MS: u64 = 50;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Register {
    /// Makes each content unique, because a store's version may be a digest of it.
    nonce: u64,
    /// In the order in which they joined.
    sessions: Vec<Registration>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Registration {
    #[serde(flatten)]
    member: Member,
    /// A random number that marks the session as suspected.
    suspicion: Option<u64>,
}

/// What the sessions of a node share.
#[derive(Debug)]
pub(crate) struct Environment {
    pub(crate) host: Arc<dyn LockHost>,
    pub(crate) clock: Clock,
    pub(crate) random: Random,
}

impl Environment {
    async fn call(&self, to: Member, message: Message) -> Result<Reply> {
        let limit = if matches!(message, Message::Claim(_)) { CLAIM_TIMEOUT } else { CALL_TIMEOUT };
        let call = self.host.call(to.node, encode(&(to.session, message)));
        decode::<Option<Reply>>("a reply", &self.clock.within(limit, call).await?)?
            .ok_or_else(|| Error::unavailable("it has no such session"))
    }
}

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
    view: Mutex<View>,
}

#[derive(Debug)]
struct View {
    standing: Standing,
    register: Register,
    requested: Duration,
    lease: Fence,
    /// When the read that has last renewed the lease was sent.
    renewed: Duration,
    /// When each mark was first seen.
    suspicions: HashMap<u64, Duration>,
}

impl Membership {
    pub(crate) fn new(
        environment: &Arc<Environment>,
        domain: Domain,
        session: u64,
        standing: Standing,
    ) -> Arc<Self> {
        let (own, lease) = (
            Member { session, node: environment.host.node() },
            Fence::new(environment.clock.clone(), Duration::ZERO),
        );
        let (register, requested, suspicions, turn) = Default::default();
        let view = Mutex::new(View {
            standing,
            register,
            requested,
            renewed: requested,
            lease,
            suspicions,
        });
        Arc::new(Self { environment: Arc::clone(environment), domain, own, turn, view })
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

    /// Sends a request to the arbiter, and returns the locked span that conflicts with it, if any.
    pub(crate) async fn claim(self: &Arc<Self>, request: ClaimRequest) -> Result<Option<Span>> {
        let arbiter = self.members().first().copied().unwrap_or(self.own);
        let reply = self.ask(arbiter, Message::Claim(request)).await?;
        Ok(reply.ok_or_else(|| Error::unavailable("the arbiter has left"))?.first().map(|it| it.1))
    }

    /// Returns whether no session can have a lock.
    pub(crate) async fn is_vacant(&self) -> Result<bool> {
        if self.members().is_empty() && self.view.lock().requested + VACANCY_TTL <= self.now() {
            match self.sync(&[]).await {
                // Locks are not shared in such a store.
                Err(it) if it.kind() == ErrorKind::Denied => {
                    self.view.lock().requested = self.now()
                }
                read => read?,
            }
        }
        Ok(self.members().is_empty())
    }

    /// Sends a message to a session. Returns `None` if that has left or was evicted.
    /// Fails if it does not know the answer yet, or does not respond. It is then suspected.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        to: Member,
        message: Message,
    ) -> Result<Option<Vec<(Name, Span)>>> {
        if !self.members().contains(&to) {
            self.sync(&[]).await?;
        }
        if !self.members().contains(&to) {
            return Ok(None);
        }
        let cause = match self.environment.call(to, message).await {
            Ok(reply) => return reply.map(Some).map_err(Error::unavailable),
            Err(cause) => cause,
        };
        let (is_marked, age) = {
            let view = self.view.lock();
            (
                view.register.sessions.iter().any(|it| it.member == to && it.suspicion.is_some()),
                self.now().saturating_sub(view.requested),
            )
        };
        if !is_marked || age > SUSPECT_INTERVAL {
            self.sync(&[to]).await?;
        }
        if !self.members().contains(&to) {
            return Ok(None);
        }
        if !is_marked && matches!(message, Message::Claim(_)) {
            tokio::spawn(Arc::clone(self).suspect_silent());
        }
        Err(Error::unavailable(format!("node {:016x} does not respond", to.node))
            .with_source(cause))
    }

    /// Suspects all sessions that are lost along with the arbiter, so that their delays overlap.
    async fn suspect_silent(self: Arc<Self>) -> Result<()> {
        let pings = self
            .members()
            .into_iter()
            .map(async |it| self.environment.call(it, Message::Ping).await.is_err().then_some(it));
        let silent: Vec<_> = join_all(pings).await.into_iter().flatten().collect();
        self.sync(&silent).await
    }

    /// Reads the register, which renews the lease, and makes the changes that are due: joins or
    /// leaves, clears this session's mark, marks `suspects`, and evicts.
    pub(crate) async fn sync(&self, suspects: &[Member]) -> Result<()> {
        let (Environment { host, clock, random }, _turn) =
            (&*self.environment, self.turn.lock().await);
        for conflicts in 1..=CONFLICTS_MAX {
            let requested = self.now();
            let (content, version) =
                clock.within(STORE_TIMEOUT, fence::exempt(host.read(&self.domain))).await?.unzip();
            let found =
                content.map(|it| decode("the store's register of locks", &it)).transpose()?;
            self.observe(found.unwrap_or_default(), requested).await;
            let Some(next) = self.next_register(suspects) else { return Ok(()) };
            if clock
                .within(
                    STORE_TIMEOUT,
                    fence::exempt(host.write(&self.domain, encode(&next), version)),
                )
                .await?
            {
                self.observe(next, requested).await;
                return Ok(());
            }
            clock.sleep(Duration::from_millis(random.below(CONFLICT_PAUSE_MS * conflicts))).await;
        }
        Err(Error::unavailable("too many nodes are changing the register of locks"))
    }

    /// Takes in a register that the store had at some time since `requested`.
    async fn observe(&self, register: Register, requested: Duration) {
        let is_listed = register.sessions.iter().any(|it| it.member == self.own);
        if is_listed && self.view.lock().standing == Standing::Joining {
            self.environment.clock.sleep(VACANCY_TTL).await;
        }
        let (mut view, now) = (self.view.lock(), self.now());
        match (view.standing, register.sessions.iter().find(|it| it.member == self.own)) {
            (Standing::Ended, _) | (Standing::Joining, None) => {}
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
        let marks = register.sessions.iter().filter_map(|it| it.suspicion);
        view.suspicions =
            marks.map(|it| (it, view.suspicions.get(&it).copied().unwrap_or(now))).collect();
        (view.register, view.requested) = (register, requested);
    }

    fn next_register(&self, suspects: &[Member]) -> Option<Register> {
        let (view, nonce) = (self.view.lock(), self.environment.random.next());
        let mut sessions = view.register.sessions.clone();
        sessions.retain_mut(|it| {
            if it.member == self.own {
                it.suspicion = None;
                return view.standing != Standing::Ended;
            }
            let since = it.suspicion.and_then(|it| view.suspicions.get(&it));
            it.suspicion = it.suspicion.or(suspects.contains(&it.member).then_some(nonce));
            since.is_none_or(|since| self.now() < *since + EVICTION_DELAY)
        });
        if view.standing == Standing::Joining {
            sessions.push(Registration { member: self.own, suspicion: None });
        }
        (sessions != view.register.sessions).then_some(Register { nonce, sessions })
    }

    pub(crate) fn now(&self) -> Duration {
        self.environment.clock.since_boot()
    }
}
