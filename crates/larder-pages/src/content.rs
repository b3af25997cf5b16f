// SPDX-License-Identifier: Apache-2.0
//! Small value types that describe a cached file version: its ownership, the kind of access to it,
//! and the identity of its backing file.

use crate::{IndexKey, catalogue::class::ClassNumber};

/// Whether this node owns cached pages or holds a replica of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Ownership {
    /// This node owns the pages.
    #[default]
    Owned,
    /// Another node owns the pages.
    Replica,
}

impl Ownership {
    /// Returns the class whose usage a content counts towards: `class`, or the built-in replica
    /// class for a replica that has no cache rule.
    pub(crate) fn effective_class(self, class: ClassNumber) -> ClassNumber {
        if self == Self::Replica && class == ClassNumber::NONE {
            ClassNumber::REPLICA
        } else {
            class
        }
    }
}

/// The incoming data that an eviction makes space for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IncomingData {
    pub(crate) ownership: Ownership,
    /// The segment being filled. Its resident sections are evicted last.
    pub(crate) growing: Option<IndexKey>,
    /// The class of the data, if it is prefetched on a guess.
    pub(crate) guess: Option<ClassNumber>,
}

impl IncomingData {
    /// Used when no data is being added, and the eviction only brings usage back under a limit.
    pub(crate) const NONE: Self = Self { ownership: Ownership::Owned, growing: None, guess: None };
}

/// What a lookup tells the eviction policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessKind {
    /// The caller reads a range that was read or written before.
    Read,
    /// The caller is the first to read a range that was fetched ahead. That is no sign of reuse.
    FirstRead,
    /// The caller only checks what is cached; the eviction policy is not updated.
    Peek,
}

/// Identifies one backing file. A content that is removed and cached again gets a new incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Incarnation(pub(crate) u64);
