// SPDX-License-Identifier: Apache-2.0
//! Which node has which unsaved files. No I/O; the caller supplies the time.
//!
//! The arbiter keeps the [`Registry`], and each node a [`RegistryCopy`] that it updates from there.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use super::messages::{NodeList, Revision, Update};

/// How long a list lasts without being sent again.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The size of the URIs at which an update ends. The next one continues.
const UPDATE_BYTES_MAX: usize = 1 << 20;
/// Beyond this many nodes, most have left the cluster, and a new epoch forgets them.
const NODES_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct Registry {
    revision: Revision,
    /// The nodes that have had unsaved files in this epoch.
    entries: BTreeMap<u64, Entry>,
}

#[derive(Debug, Default)]
struct Entry {
    uris: BTreeSet<String>,
    /// The registry's revision at the last change of `uris`.
    changed: u64,
    heard: Duration,
}

#[derive(Debug, Default)]
pub(super) struct RegistryCopy {
    pub(super) revision: Option<Revision>,
    by_node: HashMap<u64, BTreeSet<String>>,
    by_uri: BTreeMap<String, BTreeSet<u64>>,
}

impl Registry {
    pub(super) fn new(epoch: u64) -> Self {
        Self { revision: Revision { epoch, number: 0 }, entries: BTreeMap::new() }
    }

    /// Records the list of one node, and returns those of the others that changed after `known`.
    pub(super) fn exchange(
        &mut self,
        own: NodeList,
        known: Option<Revision>,
        now: Duration,
    ) -> Update {
        if self.entries.len() >= NODES_MAX {
            *self = Self::new(self.revision.epoch.wrapping_add(1));
        }
        let sender = own.node;
        self.record(own, now);
        self.expire(now);
        let known = known.filter(|it| it.epoch == self.revision.epoch).map_or(0, |it| it.number);
        self.changes_after(known, sender)
    }

    fn record(&mut self, NodeList { node, uris }: NodeList, now: Duration) {
        if uris.is_empty() && !self.entries.contains_key(&node) {
            return;
        }
        let entry = self.entries.entry(node).or_default();
        entry.heard = now;
        entry.replace(uris, &mut self.revision);
    }

    fn expire(&mut self, now: Duration) {
        for entry in self.entries.values_mut().filter(|it| it.heard + SILENCE_MAX <= now) {
            entry.replace(BTreeSet::new(), &mut self.revision);
        }
    }

    fn changes_after(&self, known: u64, asker: u64) -> Update {
        let others = self.entries.iter().filter(|(node, _)| **node != asker);
        let mut due: Vec<_> = others.filter(|(_, entry)| entry.changed > known).collect();
        due.sort_by_key(|(_, entry)| entry.changed);
        let mut update = Update { revision: self.revision, changed: Vec::new() };
        let mut bytes = 0;
        for (&node, entry) in due {
            if bytes >= UPDATE_BYTES_MAX {
                update.revision.number = entry.changed - 1;
                break;
            }
            bytes += entry.uris.iter().map(String::len).sum::<usize>();
            update.changed.push(NodeList { node, uris: entry.uris.clone() });
        }
        update
    }
}

impl Entry {
    fn replace(&mut self, uris: BTreeSet<String>, revision: &mut Revision) {
        if self.uris != uris {
            revision.number += 1;
            self.changed = revision.number;
            self.uris = uris;
        }
    }
}

impl RegistryCopy {
    /// Takes in an update, and returns the URIs that a node has begun to list.
    pub(super) fn apply(&mut self, Update { revision, changed }: Update) -> Vec<String> {
        if self.revision.is_some_and(|it| it.epoch != revision.epoch) {
            *self = Self::default();
        }
        self.revision = Some(revision);
        let mut added = Vec::new();
        for NodeList { node, uris } in changed {
            let before = self.by_node.remove(&node).unwrap_or_default();
            for uri in before.difference(&uris) {
                self.remove(uri, node);
            }
            for uri in uris.difference(&before) {
                self.by_uri.entry(uri.clone()).or_default().insert(node);
                added.push(uri.clone());
            }
            if !uris.is_empty() {
                self.by_node.insert(node, uris);
            }
        }
        added
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_uri.is_empty()
    }

    /// Returns the nodes that list a file, or a file directly in a directory.
    pub(super) fn holders(&self, uri: &str) -> BTreeSet<u64> {
        if !uri.ends_with('/') {
            return self.by_uri.get(uri).cloned().unwrap_or_default();
        }
        let following = self.by_uri.range(uri.to_owned()..);
        let below = following.map_while(|(other, nodes)| Some((other.strip_prefix(uri)?, nodes)));
        let inside = below.filter(|(name, _)| !name.contains('/'));
        inside.flat_map(|(_, nodes)| nodes).copied().collect()
    }

    fn remove(&mut self, uri: &str, node: u64) {
        let Some(nodes) = self.by_uri.get_mut(uri) else { return };
        nodes.remove(&node);
        if nodes.is_empty() {
            self.by_uri.remove(uri);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READER: u64 = 0;

    fn list(node: u64, uris: &[&str]) -> NodeList {
        NodeList { node, uris: uris.iter().map(|it| (*it).to_owned()).collect() }
    }

    fn update(copy: &mut RegistryCopy, registry: &mut Registry, now: Duration) -> Vec<String> {
        copy.apply(registry.exchange(list(READER, &["s3://b/own"]), copy.revision, now))
    }

    #[test]
    fn a_copy_follows_the_lists_of_other_nodes() {
        let mut registry = Registry::new(1);
        let mut copy = RegistryCopy::default();
        let now = Duration::ZERO;
        registry.exchange(list(1, &["s3://b/d/x", "s3://b/d/e/y"]), None, now);
        registry.exchange(list(2, &["s3://b/d/x"]), None, now);
        registry.exchange(list(3, &["s3://b/d/e/z", "s3://b/dd"]), None, now);
        assert_eq!(update(&mut copy, &mut registry, now).len(), 5);
        assert_eq!(copy.holders("s3://b/d/x"), [1, 2].into());
        assert_eq!(copy.holders("s3://b/d/"), [1, 2].into());
        assert_eq!(copy.holders("s3://b/own"), [].into());

        registry.exchange(list(1, &["s3://b/d/e/y", "s3://b/new"]), None, now);
        assert_eq!(update(&mut copy, &mut registry, now), ["s3://b/new"]);
        assert_eq!(copy.holders("s3://b/d/x"), [2].into());
        assert!(registry.exchange(list(9, &[]), copy.revision, now).changed.is_empty());
    }

    #[test]
    fn the_lists_of_silent_nodes_and_earlier_arbiters_end() {
        let mut registry = Registry::new(1);
        let mut copy = RegistryCopy::default();
        registry.exchange(list(1, &["s3://b/x"]), None, Duration::ZERO);
        update(&mut copy, &mut registry, SILENCE_MAX / 2);
        assert!(!copy.is_empty());
        update(&mut copy, &mut registry, SILENCE_MAX);
        assert!(copy.is_empty());

        registry.exchange(list(1, &["s3://b/x"]), None, SILENCE_MAX);
        update(&mut copy, &mut registry, SILENCE_MAX);
        let mut successor = Registry::new(2);
        successor.exchange(list(2, &["s3://b/y"]), None, SILENCE_MAX);
        update(&mut copy, &mut successor, SILENCE_MAX);
        assert_eq!(copy.holders("s3://b/"), [2].into());
    }

    #[test]
    fn a_large_registry_arrives_in_several_updates() {
        let mut registry = Registry::new(1);
        let mut copy = RegistryCopy::default();
        let long = format!("s3://b/{}", "x".repeat(UPDATE_BYTES_MAX / 2));
        for node in (1..=5).rev() {
            registry.exchange(list(node, &[&long]), None, Duration::ZERO);
        }
        let sizes = [(); 4].map(|()| update(&mut copy, &mut registry, Duration::ZERO).len());
        assert_eq!(sizes, [2, 2, 1, 0]);
        assert_eq!(copy.holders(&long).len(), 5);
    }
}
