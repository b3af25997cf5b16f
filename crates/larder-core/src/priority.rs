// SPDX-License-Identifier: Apache-2.0
//! Eviction priorities.

use serde::{Deserialize, Serialize};

/// An eviction priority. All lower-priority data is evicted before any higher-priority data.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
#[derive(derive_more::Display)]
#[display(rename_all = "snake_case")]
pub enum Priority {
    /// Evicted first.
    Low,
    /// The default.
    #[default]
    Normal,
    /// Evicted last.
    High,
}
