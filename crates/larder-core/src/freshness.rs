// SPDX-License-Identifier: Apache-2.0
//! How long cached metadata may be used before it is revalidated with the store.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The freshness rule of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Freshness {
    /// Files never change, so cached metadata is never revalidated.
    Immutable,
    /// Metadata older than this is revalidated with one conditional request on the next open.
    MaxAge(Duration),
    /// Every open revalidates with the store.
    Always,
}

/// The maximum age for mounts that do not configure one: 60 seconds.
pub const DEFAULT_MAX_AGE: Duration = Duration::from_secs(60);

impl Default for Freshness {
    fn default() -> Self {
        Self::MaxAge(DEFAULT_MAX_AGE)
    }
}

impl Freshness {
    /// Returns whether metadata of this age may be used without revalidation.
    pub fn allows(self, age: Duration) -> bool {
        self.lifetime(age).is_some()
    }

    /// Returns for how much longer metadata of this age may be used, if at all.
    pub fn lifetime(self, age: Duration) -> Option<Duration> {
        match self {
            Self::Immutable => Some(Duration::MAX),
            Self::MaxAge(limit) => limit.checked_sub(age),
            Self::Always => None,
        }
    }

    /// Returns the rule that revalidates sooner.
    #[must_use]
    pub fn stricter(self, other: Self) -> Self {
        let limit = |it: &Self| it.lifetime(Duration::ZERO);
        std::cmp::min_by_key(self, other, limit)
    }

    /// Returns whether a listing or a cached "not found" of this age may be used without
    /// revalidation. New files can appear even if existing ones never change, so `Immutable` uses
    /// the default maximum age here.
    pub fn allows_negative(self, age: Duration) -> bool {
        match self {
            Self::Immutable => age <= DEFAULT_MAX_AGE,
            Self::MaxAge(limit) => age <= limit,
            Self::Always => false,
        }
    }
}
