// SPDX-License-Identifier: Apache-2.0
//! The options of a job.

use serde::{Deserialize, Serialize};

/// Which files a job is about, how fast it may go, and whether it is in earnest. A field that is
/// not known is refused: without it the job would do more than was asked for.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Choice {
    /// Patterns, of which a file has to match one; none: all files.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub include: Vec<String>,
    /// Patterns, of which a file may match none. Beside an `include`, `*` says nothing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// Bytes of a file at least.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_size: Option<u64>,
    /// Bytes of a file at most.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_size: Option<u64>,
    /// So long before the job began a file was written at least.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_age_seconds: Option<u64>,
    /// So long before the job began a file was written at most.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u64>,
    /// Bytes that a node moves in a second at most.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// Nothing is changed; what would be is counted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_dry_run: bool,
    /// The time of day in which files are begun, by the clock of each node: `22:00-06:00`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// Only so many of a million files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sample: Option<u32>,
    /// Only so many files, whose names the node that was asked has. It sets this by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named_files: Option<u64>,
    /// What shows that a file need not be copied, instead of the usual rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub same_by: Option<Sameness>,
    /// Tags go with a file to another store.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_tags: bool,
    /// So does its storage class.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_storage_class: bool,
    /// Symbolic links are copied and compared as links instead of being followed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub links: bool,
    /// The directory that receives destination files before they are replaced or removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_dir: Option<String>,
    /// Extra files are removed only if there are no more than this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_delete_files: Option<u64>,
    /// The revision of the rules by which the job filters, copies and removes. The node sets it.
    /// Nodes that lack this field refuse the job, and so can't apply older rules to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u8>,
}

/// Which patterns of a job have had an effect: a bit set, with two bits for each include and then
/// for each exclude.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PatternHits(Vec<u64>);

/// How far a pattern has had an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hit {
    /// It matched a name.
    Matched,
    /// It is an include, and matched a name that no exclude matched.
    Selected,
}

impl PatternHits {
    /// Records a hit of the pattern with this index, includes first.
    pub fn insert(&mut self, pattern: usize, hit: Hit) {
        let bit = 2 * pattern + hit as usize;
        self.0.resize(self.0.len().max(bit / 64 + 1), 0);
        self.0[bit / 64] |= 1 << (bit % 64);
    }

    /// Whether such a hit was recorded.
    #[must_use]
    pub fn contains(&self, pattern: usize, hit: Hit) -> bool {
        let bit = 2 * pattern + hit as usize;
        self.0.get(bit / 64).is_some_and(|word| word >> (bit % 64) & 1 == 1)
    }

    /// Adds the hits of `other`.
    pub fn add(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(word, other)| *word |= other);
    }

    /// Whether nothing was recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// What shows that a file need not be copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sameness {
    /// That there is one of its name.
    Name,
    /// That this has its length.
    Length,
    /// Checksums, or else the bytes; never dates.
    Checksum,
}
