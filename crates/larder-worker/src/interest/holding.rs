// SPDX-License-Identifier: Apache-2.0
//! Takes the leases that cached answers need, and releases those that a change has made useless.

use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};

use larder_core::{Key, TaskKind, Timestamp, path::directories};
use larder_protocol::wire::interest::{Topic, TopicKind};

use super::{
    state::{Interests, Phase, RESOLUTION, Requests, State},
    topics::Need,
};
use crate::mount::Mount;

/// A lease is renewed this early, so that it still suffices when the answer is cached.
const RENEWAL_LEAD: Duration = Duration::from_secs(5);
/// How long an answer waits for this node's declaration to reach its peers.
const SETTLING_WAIT_MAX: Duration = Duration::from_secs(1);

impl Interests {
    /// Returns whether this node is told of all changes to an answer that was requested at the time
    /// `sent`, for as long as it may be used. If not, it must be cached as expired.
    pub(crate) fn covers(&self, need: Need<'_>, sent: Timestamp) -> bool {
        if !self.applies_to(need.mount) {
            return true;
        }
        let mut state = self.lock();
        let now = self.clock.since_boot();
        let since = state
            .leases
            .find(need, now)
            .or_else(|| (state.phase == Phase::Open).then(|| state.assume(need, now)));
        since.is_some_and(|since| since <= now.saturating_sub(self.clock.timestamp().since(sent)))
    }

    /// Takes a lease for answers that are cached already. The next declaration registers it.
    pub(crate) fn assume(&self, need: Need<'_>) {
        let mut state = self.lock();
        let now = self.clock.since_boot();
        if self.applies_to(need.mount) && state.leases.find(need, now).is_none() {
            if state.phase != Phase::Open {
                (state.phase, state.floor) = (Phase::Changing, now + SETTLING_WAIT_MAX);
                state.declaration.number += 1;
            }
            state.assume(need, now);
        }
    }

    /// Takes the leases of `needs`, which are of one mount. [`Self::covers`] tells the result.
    pub(crate) async fn hold(&self, needs: &[Need<'_>]) {
        let Some(mount) = needs.first().map(|it| it.mount) else { return };
        if self.applies_to(mount) && self.lock().phase != Phase::Open {
            Box::pin(self.register(mount, needs)).await;
        }
    }

    async fn register(&self, mount: &Mount, needs: &[Need<'_>]) {
        let settled = pin!(self.settled.notified());
        let must_wait = {
            let mut state = self.lock();
            let now = self.clock.since_boot();
            state.phase == Phase::Changing
                && needs.iter().any(|it| state.leases.find(*it, now).is_none())
        };
        if must_wait {
            self.clock.timeout(SETTLING_WAIT_MAX, settled).await;
        }
        let requests = self.lock().lease_requests(needs, self.clock.since_boot());
        if let Some(requests) = requests {
            self.send(mount, &requests).await;
        }
    }

    /// Releases the interest in the subdirectories above changed files, where no listing is left.
    /// A node that has once listed a mount's root would otherwise hear of all its changes.
    pub(crate) fn release_listings(self: &Arc<Self>, mount: &Arc<Mount>, keys: &[Key]) {
        let above: BTreeSet<_> =
            keys.iter().flat_map(|it| directories(it.name()).skip(1)).collect();
        let name = &mount.record.name;
        self.release(mount, |state, now| {
            let topics =
                above.iter().map(|it| (it, Topic::new(name, TopicKind::Subdirectories, it)));
            let held = topics.filter(|(_, topic)| state.leases.last_used(*topic, now).is_some());
            held.filter(|(it, _)| !self.listings.has_pages(name, it))
                .map(|(_, topic)| topic)
                .collect()
        });
    }

    /// Releases the interest in the watermark, if the watermark has outdated all absences.
    pub(crate) fn release_absences(self: &Arc<Self>, mount: &Arc<Mount>) {
        self.release(mount, |state, now| {
            let age = self.clock.timestamp().since(mount.history.watermark.get());
            let topic = Need::absences(mount).topic();
            let used = state.leases.last_used(topic, now);
            used.filter(|used| *used + age + RESOLUTION < now).map(|_| topic).into_iter().collect()
        });
    }

    fn release(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        unused: impl FnOnce(&State, Duration) -> Vec<Topic>,
    ) {
        let _learning = mount.history.lock();
        let mut state = self.lock();
        let now = self.clock.since_boot();
        let Some(mut requests) = state.requests(now) else { return };
        let sequence = state.sequence;
        for topic in unused(&state, now) {
            state.leases.release(topic, sequence, now);
            requests.about(topic).holds.push((topic, Duration::ZERO));
        }
        if !requests.is_empty() {
            let this = Arc::clone(self);
            let mount = Arc::clone(mount);
            TaskKind::Release.spawn(async move { this.send(&mount, &requests).await });
        }
    }
}

impl State {
    /// Takes a lease without a registrar, and returns since when it holds.
    fn assume(&mut self, need: Need<'_>, now: Duration) -> Duration {
        let (topic, lease) = self.leases.plan(need);
        self.leases.grant(topic, u64::MAX, self.floor, now + lease, now);
        self.floor
    }

    /// Begins the requests of an operation with those for the leases that it lacks.
    pub(super) fn lease_requests(&mut self, needs: &[Need<'_>], now: Duration) -> Option<Requests> {
        let mut requests = self.requests(now)?;
        let mut planned = BTreeSet::new();
        for need in needs {
            let early = Need { lifetime: need.lifetime + RENEWAL_LEAD, ..*need };
            if self.leases.find(early, now).is_none() {
                planned.insert(self.leases.plan(*need));
            }
        }
        for (topic, lease) in planned {
            requests.about(topic).holds.push((topic, lease));
        }
        Some(requests)
    }
}
