// SPDX-License-Identifier: Apache-2.0
//! Per-path cache rules: their definition (`rule`), the active set (`active`), and how a change is
//! applied to data that is already cached (`apply`). Tables add rules by kind of file (`freshness`)
//! and by file (`pins`).

mod active;
mod apply;
mod charges;
mod freshness;
mod pins;
mod rule;
mod share;

pub(crate) use apply::RuleEngine;
pub(crate) use pins::PinnedFiles;
pub(crate) use rule::{CacheDecision, RuleSet};
pub use rule::{RULES_MAX, Rule, RulePath, TableFormat, check_rules};
