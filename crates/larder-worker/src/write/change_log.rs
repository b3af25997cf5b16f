// SPDX-License-Identifier: Apache-2.0
//! The recent changes made through this node, and since when each peer has missed them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use larder_core::{Key, MountName, Path, Timestamp};
use larder_protocol::member::WorkerId;

/// How many changes are remembered.
const CHANGES_MAX: usize = 100_000;

/// What the peers must be told. The root of a mount stands for all of its files.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    changes: VecDeque<LoggedChange>,
    /// The time of the newest entry that was evicted. The log is complete after it.
    dropped: Timestamp,
    changed_mounts: BTreeSet<MountName>,
    /// For each peer that has been seen, the time of the first change that it has missed, if any.
    missed: HashMap<WorkerId, Option<Timestamp>>,
}

/// A file that was changed through this node.
#[derive(Debug)]
struct LoggedChange {
    time: Timestamp,
    path: Path,
}

/// The changes that are being delivered to one peer.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    mounts: BTreeMap<MountName, MountBacklog>,
}

/// The changes of one mount that are being delivered.
#[derive(Debug)]
struct MountBacklog {
    /// A time at or before the first change.
    since: Timestamp,
    /// The changed files. Never empty.
    keys: BTreeSet<Key>,
}

impl ChangeLog {
    pub(super) fn append(&mut self, mount: &MountName, keys: &[Key], now: Timestamp) {
        self.changed_mounts.insert(mount.clone());
        let paths = keys.iter().map(|key| Path::new(mount.clone(), key.clone()));
        self.changes.extend(paths.map(|path| LoggedChange { time: now, path }));
        let excess = self.changes.len().saturating_sub(CHANGES_MAX);
        self.dropped = self.changes.drain(..excess).next_back().map_or(self.dropped, |it| it.time);
    }

    /// Returns the files that were changed at or after `time`, or their mounts if those are more
    /// than `max` or not all remembered.
    pub(super) fn since(&self, time: Timestamp, max: usize) -> BTreeSet<Path> {
        let recent = self.changes.range(self.changes.partition_point(|it| it.time < time)..);
        if time > self.dropped && recent.len() <= max {
            return recent.map(|change| change.path.clone()).collect();
        }
        self.changed_mounts.iter().map(root).collect()
    }

    /// Records the peers that are new. Each has missed all changes so far.
    pub(super) fn add_peers(&mut self, peers: &[WorkerId]) {
        let missed = (!self.changed_mounts.is_empty()).then(Timestamp::default);
        peers.iter().for_each(|peer| _ = self.missed.entry(*peer).or_insert(missed));
    }

    /// Records that every peer outside `current` has missed the changes logged at `time`.
    pub(super) fn record_missed(&mut self, current: &HashSet<WorkerId>, time: Timestamp) {
        let peers: Vec<_> =
            self.missed.keys().filter(|it| !current.contains(it)).copied().collect();
        peers.into_iter().for_each(|peer| self.requeue(peer, time));
    }

    pub(super) fn requeue(&mut self, peer: WorkerId, time: Timestamp) {
        let missed = self.missed.entry(peer).or_default();
        *missed = Some(missed.map_or(time, |earlier| earlier.min(time)));
    }

    /// Moves what a peer has missed into its backlog. A mount with too many files becomes its root.
    pub(super) fn take_missed(&mut self, peer: WorkerId, backlog: &mut Backlog) {
        let Some(time) = self.missed.get_mut(&peer).and_then(Option::take) else { return };
        for Path { mount, key } in self.since(time, usize::MAX) {
            let everything = root(&mount).key;
            let empty = MountBacklog { since: time, keys: BTreeSet::new() };
            let MountBacklog { since, keys } = backlog.mounts.entry(mount).or_insert(empty);
            *since = time.min(*since);
            keys.insert(key);
            if keys.len() > CHANGES_MAX || keys.contains(&everything) {
                *keys = BTreeSet::from([everything]);
            }
        }
    }

    pub(super) fn has_missed(&self, peer: WorkerId) -> bool {
        self.missed.get(&peer).map_or(!self.changed_mounts.is_empty(), Option::is_some)
    }
}

impl Backlog {
    pub(super) fn mounts(&self) -> Vec<MountName> {
        self.mounts.keys().cloned().collect()
    }

    /// Returns up to `max` files of a mount, unless it has none.
    pub(super) fn first(&self, mount: &MountName, max: usize) -> Option<Vec<Key>> {
        self.mounts.get(mount).map(|backlog| backlog.keys.iter().take(max).cloned().collect())
    }

    pub(super) fn remove(&mut self, mount: &MountName, delivered: &[Key]) {
        let Some(MountBacklog { keys, .. }) = self.mounts.get_mut(mount) else { return };
        delivered.iter().for_each(|key| _ = keys.remove(key));
        if keys.is_empty() {
            self.mounts.remove(mount);
        }
    }

    /// Returns a time at or before the first change that is left, if any is.
    pub(super) fn since(&self) -> Option<Timestamp> {
        self.mounts.values().map(|backlog| backlog.since).min()
    }
}

pub(super) fn root(mount: &MountName) -> Path {
    Path::new(mount.clone(), Key::new("").expect("the empty key is legal"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_beyond_a_limit_become_their_mount() {
        let mut log = ChangeLog::default();
        let mount = MountName::new("lake").expect("legal");
        let keys: Vec<_> =
            (0..CHANGES_MAX).map(|n| Key::new(&n.to_string()).expect("legal")).collect();
        log.append(&mount, &keys[..1], Timestamp(1));
        log.append(&mount, &keys, Timestamp(2));
        log.append(&mount, &keys[..2], Timestamp(3));
        let everything = BTreeSet::from([root(&mount)]);
        assert_eq!(log.since(Timestamp(3), 2).len(), 2);
        assert_eq!(log.since(Timestamp(3), 1), everything);
        assert_eq!(log.since(Timestamp(2), usize::MAX), everything);
        assert!(log.since(Timestamp(4), 0).is_empty());
    }

    #[test]
    fn a_backlog_that_keeps_growing_becomes_its_mount() {
        let mut log = ChangeLog::default();
        let mount = MountName::new("lake").expect("legal");
        let mut backlog = Backlog::default();
        let peer = WorkerId(1);
        for (time, numbers, expected) in [(1, 0..10, 10), (2, 5..CHANGES_MAX + 1, 1), (3, 0..2, 1)]
        {
            let keys = numbers.map(|n| Key::new(&n.to_string()).expect("legal"));
            log.append(&mount, &keys.collect::<Vec<_>>(), Timestamp(time));
            log.requeue(peer, Timestamp(time));
            log.take_missed(peer, &mut backlog);
            assert_eq!(backlog.first(&mount, 100).map(|keys| keys.len()), Some(expected));
        }
        assert_eq!(backlog.since(), Some(Timestamp(1)));
        backlog.remove(&mount, &[root(&mount).key]);
        assert_eq!(backlog.since(), None);
    }
}
