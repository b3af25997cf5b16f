// SPDX-License-Identifier: Apache-2.0
//! The interests that this node holds. All times are on its clock since boot.

use std::{collections::HashMap, time::Duration};

use larder_protocol::wire::interest::{Topic, TopicKind};

use super::topics::Need;

/// With more interests, a node asks for the changes to a whole mount. All fit into one message.
const LEASES_MAX: usize = 16_384;
/// The least time by which a new lease outlasts the answer that it is for.
const MARGIN_MIN: Duration = Duration::from_secs(60);
/// How long an ended lease is remembered, so that a late response does not revive it.
pub(super) const RESPONSE_AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
struct InterestLease {
    /// From when on this node has been told of all changes.
    since: Duration,
    until: Duration,
    /// When an answer last needed it.
    used: Duration,
    /// The sequence number of the request that last released it.
    released: u64,
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    by_topic: HashMap<Topic, InterestLease>,
    swept: Duration,
}

impl Leases {
    /// Returns since when a lease has covered `need`, if one lasts long enough after `now`.
    pub(super) fn find(&mut self, need: Need<'_>, now: Duration) -> Option<Duration> {
        need.topics().find_map(|topic| {
            let lease =
                self.by_topic.get_mut(&topic).filter(|it| it.until > now + need.lifetime)?;
            lease.used = now;
            Some(lease.since)
        })
    }

    /// Returns the lease to ask for. It is wider than `need` if there are many already.
    pub(super) fn plan(&self, need: Need<'_>) -> (Topic, Duration) {
        let count = if self.by_topic.contains_key(&need.topic()) { 0 } else { self.by_topic.len() };
        let need = match need.kind {
            TopicKind::Absences => need,
            _ if count >= LEASES_MAX => Need { kind: TopicKind::Tree, name: "", ..need },
            TopicKind::File if count >= LEASES_MAX / 2 => {
                Need { kind: TopicKind::Directory, ..need }
            }
            _ => need,
        };
        (need.topic(), need.lifetime + MARGIN_MIN.max(need.lifetime / 4))
    }

    /// Begins or extends a lease, unless it was released after the request `sequence`.
    pub(super) fn grant(
        &mut self,
        topic: Topic,
        sequence: u64,
        since: Duration,
        until: Duration,
        now: Duration,
    ) {
        let new = InterestLease { since, until, used: now, released: 0 };
        let lease = self.by_topic.entry(topic).or_insert(new);
        if sequence >= lease.released {
            let since = if lease.until > now { lease.since } else { since };
            *lease = InterestLease { since, until: until.max(lease.until), used: now, ..*lease };
        }
        if now > self.swept + RESPONSE_AGE_MAX {
            self.by_topic.retain(|_, lease| lease.until + RESPONSE_AGE_MAX > now);
            self.swept = now;
        }
    }

    /// Returns when a lease was last needed, unless it has ended.
    pub(super) fn last_used(&self, topic: Topic, now: Duration) -> Option<Duration> {
        self.by_topic.get(&topic).filter(|lease| lease.until > now).map(|lease| lease.used)
    }

    pub(super) fn release(&mut self, topic: Topic, sequence: u64, now: Duration) {
        self.by_topic.entry(topic).and_modify(|it| (it.until, it.released) = (now, sequence));
    }

    /// Returns what remains of each lease.
    pub(super) fn remaining(&self, now: Duration) -> impl Iterator<Item = (Topic, Duration)> {
        let live = self.by_topic.iter().filter(move |(_, lease)| lease.until > now);
        live.map(move |(topic, lease)| (*topic, lease.until.saturating_sub(now)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use larder_core::{Clock, Freshness, Key, Metrics, MountName, StoreKind};
    use larder_doubles::MemoryStore;
    use larder_protocol::mounts::MountRecord;
    use larder_ufs::mount::MountedStore;

    use super::*;
    use crate::mount::{Mount, OpenedMount, WorkerMounts};

    const SECOND: Duration = Duration::from_secs(1);
    const DATA: &str = "part-00000-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet";

    fn mount(chosen_seconds: Option<u32>) -> Arc<Mount> {
        let record = MountRecord {
            bucket: None,
            name: MountName::new("lake").unwrap(),
            uri: "memory://lake".into(),
            endpoint: None,
            freshness: chosen_seconds.map(|it| Freshness::MaxAge(it * SECOND)).unwrap_or_default(),
            is_freshness_chosen: chosen_seconds.is_some(),
            kind: StoreKind::default(),
            store_decides: None,
            is_shared: true,
            is_writable: false,
            stale_if_error: None,
            is_requester_paid: false,
            prices: None,
        };
        let storage = MountedStore::bare(Arc::new(MemoryStore::new("lake", Clock::system())));
        let mounts = WorkerMounts::new(
            vec![OpenedMount { record, storage }],
            &Metrics::new(),
            larder_core::Clock::system(),
        );
        mounts.all().next().unwrap()
    }

    #[test]
    fn a_lease_outlasts_its_answer_by_a_minute_or_a_quarter() {
        for (freshness, name, seconds) in
            [(None, "a", 120), (None, DATA, 108_000), (Some(10), DATA, 70), (Some(400), "a", 500)]
        {
            let mount = mount(freshness);
            let key = Key::new(name).unwrap();
            let need = Need::file(&mount, &key);
            assert_eq!(Leases::default().plan(need), (need.topic(), seconds * SECOND));
        }
    }

    #[test]
    fn a_lease_covers_an_answer_only_if_it_outlasts_it() {
        let mount = mount(None);
        let key = Key::new("a").unwrap();
        let mut leases = Leases::default();
        let need = Need::file(&mount, &key);
        leases.grant(need.topic(), 1, SECOND, 120 * SECOND, SECOND);
        assert_eq!(leases.find(need, 59 * SECOND), Some(SECOND));
        assert_eq!(leases.find(need, 60 * SECOND), None);
        leases.grant(need.topic(), 2, 60 * SECOND, 180 * SECOND, 60 * SECOND);
        assert_eq!(leases.find(need, 60 * SECOND), Some(SECOND), "it was renewed in time");
        leases.release(need.topic(), 4, 61 * SECOND);
        leases.grant(need.topic(), 3, 60 * SECOND, 181 * SECOND, 62 * SECOND);
        assert_eq!(leases.find(need, 62 * SECOND), None, "a late grant follows a release");
    }
}
