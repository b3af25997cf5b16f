// SPDX-License-Identifier: Apache-2.0
//! What a store holds and Larder can't show, counted for people.
//!
//! One odd name must not hide its neighbours, and must not vanish without a word either: an adapter
//! that leaves a name out says so here. The first of each kind is logged, `larder status` has the
//! count and an example.

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    sync::{Arc, Mutex, PoisonError},
};

use larder_core::FileId;

/// Names told apart for each reason; beyond that the count stands still.
const NAMES_MAX: usize = 100_000;
/// Characters of an example at most.
const EXAMPLE_MAX: usize = 200;
/// The last names that were met, for who walks through a directory and wants to name them; and
/// characters of each at most.
const LATEST_MAX: usize = 100;
const LATEST_LENGTH_MAX: usize = 1_024;

/// Why a name is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Why {
    /// It is not UTF-8.
    NotUtf8,
    /// It is longer than a key may be.
    TooLong,
    /// It holds a NUL.
    HoldsNul,
    /// It has `.` or `..` as a part, which servers on the way to its store resolve.
    HasDots,
    /// A symbolic link whose target lies outside of the mount's directory, or nowhere.
    LinkLeadsOut,
    /// A symbolic link back to a directory that it lies in, or one behind many others.
    LinkLeadsBack,
    /// Larder's own mount point, state or cache.
    OwnDirectory,
    /// Neither a file nor a directory.
    SpecialFile,
    /// Larder lacks the right to read it. A directory is shown as an empty one.
    NotReadable,
    /// The store tells no entity tag for it, so its versions can't be told apart.
    NoVersion,
    /// The store does not tell its length.
    NoLength,
    /// The store lists it where something else was asked for.
    OutOfPlace,
}

impl Why {
    /// The reason as it stands behind a count: `3 are not UTF-8`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotUtf8 => "are not UTF-8",
            Self::TooLong => "are longer than 1,024 bytes",
            Self::HoldsNul => "hold a NUL",
            Self::HasDots => "have `.` or `..` as a part",
            Self::LinkLeadsOut => "are links that lead out of the mount's directory or nowhere",
            Self::LinkLeadsBack => "are links back to a directory that they lie in",
            Self::OwnDirectory => "are Larder's own mount point, state or cache",
            Self::SpecialFile => "are neither files nor directories",
            Self::NotReadable => "may not be read by Larder",
            Self::NoVersion => "have no ETag, so that versions can't be told apart",
            Self::NoLength => "have no length",
            Self::OutOfPlace => "were listed by the store for a prefix that they don't have",
        }
    }
}

/// What was left out for one reason since the start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reason {
    /// The reason.
    pub why: Why,
    /// Different names.
    pub names: u64,
    /// The first of them.
    pub example: String,
    /// How often one was met.
    pub met: u64,
    /// Those that were met last.
    pub latest: Vec<String>,
}

/// What was left out of a mount. Clones count together.
#[derive(Debug, Clone, Default)]
pub struct LeftOut(Arc<Mutex<BTreeMap<Why, Names>>>);

#[derive(Debug, Default)]
struct Names {
    seen: HashSet<FileId>,
    example: String,
    met: u64,
    latest: VecDeque<String>,
}

impl LeftOut {
    /// Notes that `name`, as far as it can be written down, is left out.
    pub fn note(&self, why: Why, name: &str) {
        let mut reasons = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let names = reasons.entry(why).or_default();
        if names.seen.is_empty() {
            names.example = name.chars().take(EXAMPLE_MAX).collect();
            let example = names.example.escape_debug();
            let why = why.as_str();
            tracing::warn!(%example, "names are left out that {why}; `larder status` counts them");
        }
        if names.seen.len() < NAMES_MAX {
            names.seen.insert(FileId::of_uri(name));
        }
        // Nobody who copies a directory misses what is Larder's own.
        if why != Why::OwnDirectory {
            names.met += 1;
            names.latest.truncate(LATEST_MAX - 1);
            names.latest.push_front(name.chars().take(LATEST_LENGTH_MAX).collect());
        }
    }

    /// All reasons so far.
    #[must_use]
    pub fn report(&self) -> Vec<Reason> {
        let reasons = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let report = reasons.iter().map(|(why, names)| Reason {
            why: *why,
            names: names.seen.len() as u64,
            example: names.example.clone(),
            met: names.met,
            latest: names.latest.iter().cloned().collect(),
        });
        report.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_counts_once_for_a_reason() {
        let left_out = LeftOut::default();
        for name in ["a", "b", "a"] {
            left_out.clone().note(Why::NotUtf8, name);
        }
        left_out.note(Why::TooLong, "a");
        let report = left_out.report();
        let counts: Vec<_> = report.iter().map(|r| (r.why, r.names, &*r.example)).collect();
        assert_eq!(counts, [(Why::NotUtf8, 2, "a"), (Why::TooLong, 1, "a")]);
    }
}
