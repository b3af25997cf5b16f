// SPDX-License-Identifier: Apache-2.0
//! Tracks names that exist in a store but that Larder cannot expose.
//!
//! One invalid name must not break the rest of a listing, but must not disappear silently either,
//! so adapters record every name that they skip. The first name for each reason is logged, and
//! `larder status` shows the count and an example.

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    sync::Arc,
};

use larder_core::FileId;
use parking_lot::Mutex;

/// Maximum number of distinct names tracked per reason; the count stops growing at this limit.
const NAMES_MAX: usize = 100_000;
/// Maximum length of an example name, in characters.
const EXAMPLE_MAX: usize = 200;
/// Maximum number of recently skipped names that are retained, so that a directory walk can report
/// them. Each name is limited to `LATEST_LENGTH_MAX` characters.
const LATEST_MAX: usize = 100;
const LATEST_LENGTH_MAX: usize = 1_024;

/// The reason why a name is skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SkipReason {
    /// The name is not valid UTF-8.
    NotUtf8,
    /// The name exceeds the maximum key length.
    TooLong,
    /// The name contains a NUL byte.
    ContainsNul,
    /// The name has a `.` or `..` segment, which intermediate servers would resolve.
    DotSegment,
    /// A symbolic link that is dangling or points outside the mount's directory.
    EscapingLink,
    /// A symbolic link to one of its own ancestors, or one reached through too many other links.
    CyclicLink,
    /// Larder's own mount point, state or cache.
    OwnDirectory,
    /// Neither a file nor a directory.
    SpecialFile,
    /// Larder has no permission to read the entry.
    NotReadable,
    /// The store returns no ETag for the object, so its versions cannot be distinguished.
    NoVersion,
    /// The store returns no length for the object.
    NoLength,
    /// The file has more bytes than Larder can address.
    TooLarge,
    /// The store listed the name although it does not match the requested prefix.
    PrefixMismatch,
}

impl SkipReason {
    /// Returns the reason as a plural predicate, as in `3 are not UTF-8`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotUtf8 => "are not UTF-8",
            Self::TooLong => "are longer than 1,024 bytes",
            Self::ContainsNul => "contain a NUL byte",
            Self::DotSegment => "have a `.` or `..` segment",
            Self::EscapingLink => "are dangling links or links to outside the mount",
            Self::CyclicLink => "are links to their own parent directories",
            Self::OwnDirectory => "are Larder's own mount point, state or cache",
            Self::SpecialFile => "are neither files nor directories",
            Self::NotReadable => "are not readable by Larder",
            Self::NoVersion => "have no ETag to identify their version",
            Self::NoLength => "have no length",
            Self::TooLarge => "are files of 128 TiB or more",
            Self::PrefixMismatch => "were listed by the store under the wrong prefix",
        }
    }
}

/// Summary of the names skipped for one reason since startup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkipSummary {
    /// Why the names were skipped.
    pub reason: SkipReason,
    /// Number of distinct names.
    pub names: u64,
    /// The first skipped name.
    pub example: String,
    /// Number of times a name was skipped, including repeats.
    pub occurrences: u64,
    /// The most recently skipped names, newest first.
    pub latest: Vec<String>,
}

/// The names skipped in a mount. Clones share the same counters.
#[derive(Debug, Clone, Default)]
pub struct SkippedNames(Arc<Mutex<BTreeMap<SkipReason, SkipCounter>>>);

#[derive(Debug, Default)]
struct SkipCounter {
    seen: HashSet<FileId>,
    example: String,
    occurrences: u64,
    latest: VecDeque<String>,
}

impl SkippedNames {
    /// Records that `name` was skipped. The name may be a lossy rendering of the original.
    pub fn record(&self, reason: SkipReason, name: &str) {
        let mut reasons = self.0.lock();
        let names = reasons.entry(reason).or_default();
        if names.seen.is_empty() {
            names.example = name.chars().take(EXAMPLE_MAX).collect();
            let example = names.example.escape_debug();
            let reason = reason.as_str();
            tracing::warn!(
                %example,
                "skipping names that {reason}; run `larder status` for counts"
            );
        }
        if names.seen.len() < NAMES_MAX {
            names.seen.insert(FileId::of_uri(name));
        }
        // Leave Larder's own directories out of these statistics, so that a directory copy does not
        // report them as missing.
        if reason != SkipReason::OwnDirectory {
            names.occurrences += 1;
            names.latest.truncate(LATEST_MAX - 1);
            names.latest.push_front(name.chars().take(LATEST_LENGTH_MAX).collect());
        }
    }

    /// Returns one summary for each reason recorded so far.
    pub fn report(&self) -> Vec<SkipSummary> {
        let reasons = self.0.lock();
        let report = reasons.iter().map(|(reason, names)| SkipSummary {
            reason: *reason,
            names: names.seen.len() as u64,
            example: names.example.clone(),
            occurrences: names.occurrences,
            latest: names.latest.iter().cloned().collect(),
        });
        report.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_counted_once_per_reason() {
        let skipped = SkippedNames::default();
        for name in ["a", "b", "a"] {
            skipped.clone().record(SkipReason::NotUtf8, name);
        }
        skipped.record(SkipReason::TooLong, "a");
        let report = skipped.report();
        let counts: Vec<_> = report.iter().map(|r| (r.reason, r.names, &*r.example)).collect();
        assert_eq!(counts, [(SkipReason::NotUtf8, 2, "a"), (SkipReason::TooLong, 1, "a")]);
    }
}
