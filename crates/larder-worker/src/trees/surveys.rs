// SPDX-License-Identifier: Apache-2.0
//! Remembers what surveys have counted, so that a tree that is too large for its reader is not
//! listed again after each pause.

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

/// The latest count of each tree, with its time.
#[derive(Debug, Default)]
pub(super) struct Surveys(FixedCache<ReaderPath, (Counted, Duration), TREES_MAX>);

impl Surveys {
    pub(super) fn record(&self, root: &ReaderPath, counted: &Counted, now: Duration) {
        self.0.insert(root.clone(), (counted.clone(), now));
    }

    pub(super) fn latest(&self, root: &ReaderPath, now: Duration) -> Option<Counted> {
        self.0.get(root).filter(|(_, at)| now < *at + AGE_MAX).map(|(counted, _)| counted)
    }
}
