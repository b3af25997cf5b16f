// SPDX-License-Identifier: Apache-2.0
//! Which register has the locks of a file, where mounts overlap. No I/O.
//!
//! A *root* is a directory that holds a register, usually the top of a node's outermost mount. A
//! file belongs to the innermost root above it. Nodes learn roots from each other's surveys and
//! forget none, so a file only ever moves to a register further in. That register grants no lock on
//! it while a node still holds one through an outer register.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::protocol::{Domain, KnownRoots, LockTarget, Name, RootFacts, Roster};

/// How often a silent node is asked again while no request depends on its answer.
const SILENT_INTERVAL: Duration = Duration::from_secs(10);
/// How many directories without a register are remembered for each root.
const SEARCHED_MAX: usize = 10_000;

/// The roots that this node knows, by URI.
#[derive(Debug, Default)]
pub(crate) struct Roots(BTreeMap<String, Root>);

#[derive(Debug, Default)]
pub(crate) struct Root {
    pub(crate) facts: RootFacts,
    /// Whether this process has told another which locks it holds through outer registers.
    pub(crate) has_reported: bool,
    /// Whether `answers` has had all members. One that joins later makes a survey of its own.
    has_roster: bool,
    answers: BTreeMap<u64, Answer>,
    /// The directories below that had no register in use.
    searched: BTreeSet<String>,
}

/// A node's last answer to a survey.
#[derive(Debug)]
enum Answer {
    Unasked,
    Silent {
        asked: Duration,
    },
    /// The files that it had locked through outer registers. It locks no further ones of this root.
    Locked(BTreeSet<Name>),
}

/// Why files can't be locked through their register yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Blocker {
    /// The node has locked one of them through an outer register.
    Holder(u64),
    /// The node may have, and has not answered.
    Unknown(u64),
}

impl Blocker {
    pub(crate) fn node(self) -> u64 {
        let (Self::Holder(node) | Self::Unknown(node)) = self;
        node
    }
}

impl Roots {
    /// Returns a root, which is known from here on.
    pub(crate) fn learn(&mut self, root: &str) -> &mut Root {
        self.0.entry(root.to_owned()).or_default()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn merge(&mut self, known: KnownRoots) {
        for (root, RootFacts { users, cleared }) in known {
            let facts = &mut self.learn(&root).facts;
            facts.users.extend(users);
            facts.cleared.extend(cleared);
        }
    }

    /// Returns the register of `target`, as far as this node knows.
    pub(crate) fn domain_of(&self, target: &LockTarget) -> Domain {
        let LockTarget { outermost, .. } = target;
        let inner = target.directories_below(outermost).rfind(|it| self.0.contains_key(*it));
        outermost.at(inner.unwrap_or(&outermost.root))
    }

    /// Returns the roots at, above and below `root`.
    pub(crate) fn overlapping(&self, root: &str) -> Vec<String> {
        self.0.keys().filter(|it| it.starts_with(root) || root.starts_with(*it)).cloned().collect()
    }

    /// Returns whether this process has reported its locks in the register at `outer`.
    pub(crate) fn has_reported_on(&self, outer: &str) -> bool {
        self.0.iter().any(|(uri, root)| root.has_reported && is_above(outer, uri))
    }

    /// Returns what keeps the files `names` from being locked through the register at `uri`.
    pub(crate) fn blockers(&self, uri: &str, names: &[Name]) -> Vec<Blocker> {
        let Some(root) = self.0.get(uri) else { return Vec::new() };
        let may_hold = |node: &u64| {
            let mut outer = self.0.iter().filter(|(outer, _)| is_above(outer, uri));
            !root.facts.cleared.contains(node) && outer.any(|(_, it)| it.facts.users.contains(node))
        };
        let blockers = root.answers.iter().filter_map(|(node, answer)| match answer {
            Answer::Unasked => Some(Blocker::Unknown(*node)),
            Answer::Silent { .. } => may_hold(node).then_some(Blocker::Unknown(*node)),
            Answer::Locked(locked) => {
                names.iter().any(|it| locked.contains(it)).then_some(Blocker::Holder(*node))
            }
        });
        blockers.collect()
    }
}

impl Root {
    /// Returns whether every member has answered that it has no lock in an outer register.
    pub(crate) fn is_settled(&self) -> bool {
        let is_clear = |it: &Answer| matches!(it, Answer::Locked(names) if names.is_empty());
        self.has_roster && self.answers.values().all(is_clear)
    }

    /// Notes whose answers are needed. A node that has left or was forgotten has no locks.
    pub(crate) fn update_members(&mut self, roster: Roster, own: u64) {
        let members: BTreeSet<u64> = roster.nodes.into_iter().chain([own]).collect();
        self.answers.retain(|node, _| members.contains(node));
        if !self.has_roster {
            for node in members {
                self.answers.entry(node).or_insert(Answer::Unasked);
            }
            self.has_roster = !roster.is_isolated;
        }
    }

    /// Records that this node takes locks in the register, which its next survey tells the others.
    pub(crate) fn begin_use(&mut self, own: u64) {
        if self.facts.users.insert(own) {
            self.answers.retain(|_, it| !matches!(it, Answer::Locked(names) if names.is_empty()));
            self.has_roster = false;
        }
    }

    /// Records the files that `node` has locked through outer registers, or that it did not say.
    pub(crate) fn record(&mut self, node: u64, locked: Option<BTreeSet<Name>>, now: Duration) {
        let answer = self.answers.entry(node).or_insert(Answer::Unasked);
        match locked {
            Some(names) => *answer = Answer::Locked(names),
            None if matches!(answer, Answer::Locked(_)) => {}
            None => *answer = Answer::Silent { asked: now },
        }
    }

    /// Returns the silent nodes that are due to be asked again.
    pub(crate) fn take_overdue(&mut self, now: Duration) -> Vec<u64> {
        let overdue = self.answers.iter_mut().filter_map(|(node, answer)| match answer {
            Answer::Silent { asked } if *asked + SILENT_INTERVAL <= now => {
                *asked = now;
                Some(*node)
            }
            _ => None,
        });
        overdue.collect()
    }

    /// Returns whether `directory` may be the root of a node that has not answered.
    pub(crate) fn needs_search(&self, directory: &str) -> bool {
        let have_all_answered =
            self.has_roster && self.answers.values().all(|it| matches!(it, Answer::Locked(_)));
        !have_all_answered && !self.searched.contains(directory)
    }

    pub(crate) fn record_search(&mut self, directory: &str) {
        if self.searched.len() >= SEARCHED_MAX {
            self.searched.clear();
        }
        self.searched.insert(directory.to_owned());
    }
}

/// Returns whether the root `outer` contains the other root `inner`.
pub(crate) fn is_above(outer: &str, inner: &str) -> bool {
    inner.starts_with(outer) && inner != outer
}
