// SPDX-License-Identifier: Apache-2.0
//! The witness: an object that names the one arbiter under which files of its store may be removed
//! while the members do not agree. It changes by conditional writes only.
//!
//! Another side takes it over in two steps. Its first write keeps the present side from renewing
//! leases, and its second follows when those must be over.
//!
//! Locking: the mutex is never held across an await.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use larder_core::{Error, ErrorKind, Fence, Result, TaskKind, UnixMillis, fence};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::messages::{ArbiterId, LEASE_EFFECT, Mandate};
use crate::{
    environment::Environment,
    protocol::{Domain, StoredObject, decode, encode},
};

const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the witness is read while this side waits for it.
const READ_INTERVAL: Duration = Duration::from_millis(500);
/// How long a side keeps the witness at least.
const TURN: Duration = Duration::from_secs(4);
/// A majority that uses the witness rewrites it this often, and a minority takes it only after two
/// such intervals without a write. So a node that is cut off does not hold up the others.
const REFRESH_INTERVAL: Duration = Duration::from_secs(8);
/// How long a store that can't hold a witness is not asked again.
const OBSTACLE_TTL: Duration = Duration::from_secs(30);

/// How long after a unanimous vote the witness may be removed. The request has then arrived long
/// before the members are free to rely on a witness again.
const REMOVAL_WINDOW: Duration = Duration::from_secs(1);

/// How long writes may fail before the store counts as such. A full store must allow removals.
const FAILURE_PATIENCE: Duration = Duration::from_secs(10);

/// The content of a witness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Testimony {
    /// Makes each content unique, because a store's version may be a digest of it.
    nonce: u64,
    arbiter: ArbiterId,
    /// Whether the leases of the previous arbiter are over.
    is_in_effect: bool,
    is_majority: bool,
    /// By the writer's wall clock, on which only fairness depends.
    written_ms: i64,
}

#[derive(Debug)]
pub(super) struct Witness {
    environment: Arc<Environment>,
    /// By the root of the domain.
    stores: Mutex<BTreeMap<String, StoreState>>,
}

#[derive(Debug, Default)]
struct StoreState {
    /// Where the witness is, once this node has seen it.
    domain: Option<Domain>,
    /// The nonce of the last content, and when this node first saw it.
    nonce: Option<u64>,
    first_seen: Duration,
    /// Until when the witness is not read again, because it has refused this side.
    refused_until: Duration,
    /// Since when each write has failed.
    failing_since: Option<Duration>,
    /// The warning that the store can't hold a witness, and when it is tested again.
    warning: Option<String>,
    warned_until: Duration,
}

/// What came of consulting a witness that could be read.
enum Outcome {
    Confirmed,
    Refused,
    Unwritable(Error),
}

/// What a node does with the witness that it has read.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Rely,
    Refresh,
    Wait,
    Challenge,
    TakeEffect,
}

impl Witness {
    pub(super) fn new(environment: Arc<Environment>) -> Self {
        Self { environment, stores: Mutex::default() }
    }

    /// Succeeds if the witness has named `arbiter` at some time during this call, or if the store
    /// can't hold one. Otherwise takes a step towards that, and fails.
    pub(super) async fn confirm(
        &self,
        domain: &Domain,
        arbiter: ArbiterId,
        mandate: Mandate,
    ) -> Result<()> {
        let clock = &self.environment.clock;
        let now = clock.since_boot();
        if self.with_state(domain, |it| now < it.warned_until) {
            return Ok(());
        }
        if self.with_state(domain, |it| now < it.refused_until) {
            return Err(refusal());
        }
        let own = Testimony {
            nonce: self.environment.random.next(),
            arbiter,
            is_in_effect: true,
            is_majority: mandate == Mandate::Majority,
            written_ms: clock.now().0,
        };
        let consulted = clock.within(STORE_TIMEOUT, fence::exempt(self.consult(domain, own))).await;
        self.with_state(domain, |state| state.conclude(domain, consulted, now))
    }

    /// Records that a store needs no witness any more, and removes the one that this node has seen.
    /// Tools that scan a whole directory at the store would take it for a file of the dataset.
    pub(super) fn dismiss(&self, domain: &Domain) {
        let Some(domain) = self.stores.lock().remove(&domain.root).and_then(|it| it.domain) else {
            return;
        };
        let Environment { host, clock, .. } = &*self.environment;
        let fence = Fence::new(clock.clone(), clock.since_boot() + REMOVAL_WINDOW);
        let host = Arc::clone(host);
        TaskKind::Probe.spawn(fence.scope(async move {
            if let Err(error) = host.remove(&domain, StoredObject::Witness).await {
                tracing::debug!(%error, "cannot remove the witness of claims");
            }
        }));
    }

    /// Returns the places of the witnesses that this node has seen and not dismissed.
    pub(super) fn domains_in_use(&self) -> Vec<Domain> {
        self.stores.lock().values().filter_map(|it| it.domain.clone()).collect()
    }

    /// Returns whether the store was able to hold a witness when it was last consulted.
    pub(super) fn can_decide(&self, domain: &Domain) -> bool {
        self.with_state(domain, |it| it.warning.is_none())
    }

    /// Returns a sentence for each store that was found unable to hold a witness.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.stores.lock().values().filter_map(|it| it.warning.clone()).collect()
    }

    async fn consult(&self, domain: &Domain, own: Testimony) -> Result<Outcome> {
        let host = &self.environment.host;
        let (step, version) = match host.read(domain, StoredObject::Witness).await? {
            Some((content, version)) => {
                let found: Testimony = decode("the store's witness of claims", &content)?;
                (found.step_for(own, self.observe(domain, found)), Some(version))
            }
            None => match host.obstacle(domain).await {
                Ok(None) => (Step::TakeEffect, None),
                Ok(Some(obstacle)) => return Ok(Outcome::Unwritable(Error::unsupported(obstacle))),
                Err(error) => return Ok(Outcome::Unwritable(error)),
            },
        };
        let next = match step {
            Step::Rely => return Ok(Outcome::Confirmed),
            Step::Wait => return Ok(Outcome::Refused),
            Step::Challenge => Testimony { is_in_effect: false, ..own },
            Step::Refresh | Step::TakeEffect => own,
        };
        let host = Arc::clone(host);
        let place = domain.clone();
        let write =
            async move { host.write(&place, StoredObject::Witness, encode(&next), version).await };
        if step == Step::Refresh {
            TaskKind::Probe.spawn(write);
            return Ok(Outcome::Confirmed);
        }
        Ok(match write.await {
            Ok(true) => {
                self.observe(domain, next);
                if next.is_in_effect { Outcome::Confirmed } else { Outcome::Refused }
            }
            Ok(false) => Outcome::Refused,
            Err(error) => Outcome::Unwritable(error),
        })
    }

    /// Returns for how long this node has known the witness to have this content.
    fn observe(&self, domain: &Domain, testimony: Testimony) -> Duration {
        self.with_state(domain, |state| {
            let now = self.environment.clock.since_boot();
            state.domain.get_or_insert_with(|| domain.clone());
            if state.nonce.replace(testimony.nonce) != Some(testimony.nonce) {
                state.first_seen = now;
            }
            now - state.first_seen
        })
    }

    fn with_state<T>(&self, domain: &Domain, read: impl FnOnce(&mut StoreState) -> T) -> T {
        read(self.stores.lock().entry(domain.root.clone()).or_default())
    }
}

impl Testimony {
    fn step_for(self, own: Self, known_for: Duration) -> Step {
        let written = UnixMillis(self.written_ms).to_system_time();
        let by_wall_clock = UnixMillis(own.written_ms).to_system_time().duration_since(written);
        let age = known_for.max(by_wall_clock.unwrap_or_default());
        if self.arbiter == own.arbiter {
            return match self.is_in_effect {
                true if own.is_majority && age >= REFRESH_INTERVAL => Step::Refresh,
                true => Step::Rely,
                false if known_for >= LEASE_EFFECT => Step::TakeEffect,
                false => Step::Wait,
            };
        }
        let turn = match self.is_in_effect {
            _ if self.is_majority && !own.is_majority => 2 * REFRESH_INTERVAL,
            true => TURN,
            false => LEASE_EFFECT + TURN,
        };
        if age >= turn { Step::Challenge } else { Step::Wait }
    }
}

impl StoreState {
    fn conclude(
        &mut self,
        domain: &Domain,
        consulted: Result<Outcome>,
        now: Duration,
    ) -> Result<()> {
        let failing_since = self.failing_since.take().unwrap_or(now);
        // If the witness was seen, a denial may be that of credentials that are being renewed.
        let is_lasting = |error: &Error| {
            self.nonce.is_none()
                && matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported)
        };
        let error = match consulted {
            Ok(Outcome::Confirmed) => {
                self.warning = None;
                return Ok(());
            }
            Ok(Outcome::Unwritable(error)) | Err(error) if is_lasting(&error) => {
                self.warn(domain, &error, now);
                return Ok(());
            }
            Ok(Outcome::Unwritable(error)) => {
                self.failing_since = Some(failing_since);
                if failing_since + FAILURE_PATIENCE <= now {
                    self.warn(domain, &error, now);
                    return Ok(());
                }
                error
            }
            Ok(Outcome::Refused) => refusal(),
            Err(error) => error,
        };
        self.refused_until = now + READ_INTERVAL;
        Err(error)
    }

    fn warn(&mut self, domain: &Domain, cause: &Error, now: Duration) {
        let warning = format!(
            "renames on mount {} exclude only the nodes that reach each other: {cause}",
            domain.mount.name
        );
        if self.warning.is_none() {
            tracing::warn!("{warning}");
        }
        self.warning = Some(warning);
        self.warned_until = now + OBSTACLE_TTL;
    }
}

fn refusal() -> Error {
    Error::unavailable("nodes that this one can't reach may be renaming files")
}
