// SPDX-License-Identifier: Apache-2.0
//! Remembers what surveys have counted, so that a tree that is too large for its reader is not
//! listed again after each pause. Also remembers the bets that were lost.

use std::time::Duration;

use larder_core::FixedCache;

use super::evidence::ReaderPath;

const TREES_MAX: usize = 1_024;
/// A tree may have shrunk after this time.
const AGE_MAX: Duration = Duration::from_hours(24);

/// How far the listing of a tree has come.
#[derive(Debug, Clone, Default)]
pub(super) struct Counted {
    /// The files that this node could load.
    pub(super) files: u64,
    /// The last key that was listed.
    pub(super) last: String,
}

/// What earlier runs have found out, and when.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    counts: FixedCache<ReaderPath, (Counted, Duration), TREES_MAX>,
    losses: FixedCache<ReaderPath, Duration, TREES_MAX>,
}

impl Surveys {
    pub(super) fn record(&self, root: &ReaderPath, counted: &Counted, now: Duration) {
        self.counts.insert(root.clone(), (counted.clone(), now));
    }

    pub(super) fn latest(&self, root: &ReaderPath, now: Duration) -> Option<Counted> {
        self.counts.get(root).filter(|(_, at)| now < *at + AGE_MAX).map(|(counted, _)| counted)
    }

    pub(super) fn record_loss(&self, root: &ReaderPath, now: Duration) {
        self.losses.insert(root.clone(), now);
    }

    /// Returns whether a bet on this tree, or on one around it, was lost recently.
    pub(super) fn has_lost(&self, root: &ReaderPath, now: Duration) -> bool {
        let mut roots = root.ancestors().chain([root.clone()]);
        roots.any(|it| self.losses.get(&it).is_some_and(|at| now < at + AGE_MAX))
    }
}
