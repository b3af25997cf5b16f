// SPDX-License-Identifier: Apache-2.0
//! Rules by path, which say what of the cache a file may have: what a rule is (`rule`), those that
//! hold now (`book`), and what a change of them does to what is cached already (`apply`).

mod apply;
mod book;
mod charges;
mod rule;
mod share;

pub(crate) use book::RuleBook;
pub use rule::{RULES_MAX, Rule, RulePath, check_rules};
pub(crate) use rule::{Rules, Treatment};
