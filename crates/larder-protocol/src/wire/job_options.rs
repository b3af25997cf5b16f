// SPDX-License-Identifier: Apache-2.0
//! The options of a job.

use serde::{Deserialize, Serialize};

use super::table::TableOptions;

/// A job's options: file filters, rate limits, dry run and copy behaviour. Unknown fields are
/// rejected, because ignoring one could make the job do more than was requested.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct JobOptions {
    /// A file must match one of these patterns. If empty, all files are included.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub include: Vec<String>,
    /// A file must match none of these patterns. `*` is ignored if there is also an `include`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// The minimum file size in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_size: Option<u64>,
    /// The maximum file size in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_size: Option<u64>,
    /// The minimum time since a file was modified, measured at the start of the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_age_seconds: Option<u64>,
    /// The maximum time since a file was modified, measured at the start of the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u64>,
    /// The bandwidth limit for each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// Count what would change, without changing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_dry_run: bool,
    /// Leave out the mounts inside the job's directory. Without it, a job that has one is refused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_inner_mounts: bool,
    /// The daily time window in which new files are started, in each node's local time:
    /// `22:00-06:00`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// Process only this many files per million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sample: Option<u32>,
    /// The length of the job's explicit file list, if it has one. The node that received the
    /// request stores the list and sets this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named_files: Option<u64>,
    /// The SHA-256 of that list, if other nodes may fetch it to take part in the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named_files_digest: Option<String>,
    /// Overrides the default criterion for skipping files that are already up to date.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub same_by: Option<SkipCriterion>,
    /// Preserve tags when copying to another store.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_tags: bool,
    /// Preserve the storage class when copying to another store.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_storage_class: bool,
    /// Copy and move files even if the destination cannot keep their encryption or lock.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drops_protection: bool,
    /// Symbolic links are copied and compared as links instead of being followed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub links: bool,
    /// The directory that receives destination files before they are replaced or removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_dir: Option<String>,
    /// Extra files are removed only if their number does not exceed this limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_delete_files: Option<u64>,
    /// A verification of one location passes the files for which the store has no checksum.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allows_unchecked: bool,
    /// Set if the path of a load is a table, whose live files are loaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<Box<TableOptions>>,
    /// Pins what is loaded, for this many seconds, or until it is released if that is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin_seconds: Option<u64>,
    /// The access key whose share of the cache a load counts against.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<String>,
    /// The zones that a load fills, and that its pin applies to. If empty, all of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<String>,
    /// A load also puts a replica on each node of its zones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_everywhere: bool,
    /// A load caches only the names, lengths and versions of files, on the node that starts it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_metadata_only: bool,
    /// The revision of the job's filter, copy and removal rules, set by the node. A node takes
    /// no part in a job of a later revision than it knows. Stored jobs may have any earlier one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u8>,
}

/// A bit set that records which filter patterns have matched. Each pattern has two bits, one per
/// kind of [`Hit`]. Include patterns come before exclude patterns.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PatternHits(Vec<u64>);

/// The kind of match recorded for a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hit {
    /// The pattern matched a name.
    Matched,
    /// The pattern is an include, and matched a name that no exclude matched.
    Selected,
}

impl PatternHits {
    /// Records a hit for the pattern with this index. Includes are numbered first.
    pub fn insert(&mut self, pattern: usize, hit: Hit) {
        let bit = 2 * pattern + hit as usize;
        self.0.resize(self.0.len().max(bit / 64 + 1), 0);
        self.0[bit / 64] |= 1 << (bit % 64);
    }

    /// Returns whether `hit` was recorded for the pattern with this index.
    pub fn contains(&self, pattern: usize, hit: Hit) -> bool {
        let bit = 2 * pattern + hit as usize;
        self.0.get(bit / 64).is_some_and(|word| word >> (bit % 64) & 1 == 1)
    }

    /// Adds the hits of `other`.
    pub fn add(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(word, other)| *word |= other);
    }

    /// Returns whether no hits were recorded.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The criterion for skipping a file because the destination is already up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SkipCriterion {
    /// Skip if a file of the same name exists.
    Name,
    /// Skip if the sizes match.
    Length,
    /// Skip if the checksums match or, without checksums, the contents. Dates are ignored.
    Checksum,
}
