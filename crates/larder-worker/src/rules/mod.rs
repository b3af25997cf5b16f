// SPDX-License-Identifier: Apache-2.0
//! Per-path cache rules: their definition (`rule`), what they inherit (`inherit`), what a set of
//! them means for a file (`set`), the active set (`active`), and how a change is applied to data
//! that is already cached (`apply`). Tables add rules by kind of file (`freshness`) and by file
//! (`pins`).

mod active;
mod apply;
mod charges;
mod freshness;
mod inherit;
mod pins;
mod rule;
mod set;
mod share;
#[cfg(test)]
mod tests;

pub(crate) use apply::RuleEngine;
pub use inherit::{InheritedSetting, inherited_settings};
pub(crate) use pins::{PinnedDirectory, PinnedFiles};
pub use rule::{RULES_MAX, Rule, RulePath, TableFormat};
pub(crate) use set::{CacheDecision, RuleSet};
pub use set::{check_rules, counts_against_shares};
pub(crate) use share::Room;
