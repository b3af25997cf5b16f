// SPDX-License-Identifier: Apache-2.0
//! Decides whether a new policy is accepted, for a key or for a session.
//!
//! These checks are apart from parsing, because a policy that is already stored has to load
//! whatever they would say, and because they depend on the mounts of the moment.

use larder_core::{Error, Result};

use super::{
    Pattern, Policy,
    mistakes::{self, Consequence},
    pattern::Search,
};

/// Maximum number of texts between two `*` in a policy. Each costs a pass over every name.
const SEARCHES_MAX: usize = 256;
/// Maximum total length of those texts that have a `?`. Each character may cost such a pass.
const WILDCARD_SEARCH_CHARACTERS_MAX: usize = 128;
/// Maximum number of mounts that are looked up for one policy.
const LOOKUPS_MAX: usize = 16;

/// How to treat a restriction that names none of the mounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownMounts {
    /// It is taken for a mistake.
    Refuse,
    /// The user has said that the mount comes later, or is on another node.
    Allow,
}

impl Policy {
    /// Checks a new policy of the key `user`, which is empty for a session. The mount `*` stands
    /// for any name.
    ///
    /// Fails with `Invalid` if the policy is malformed, if it is too costly to evaluate, or if one
    /// of its restrictions matches nothing, and so would allow what it is meant to prevent.
    pub fn admit(text: &str, user: &str, mounts: &[&str], unknown: UnknownMounts) -> Result<()> {
        Self::parse(text, mistakes::name_or_placeholder(user), "")?.check_cost()?;
        let refused =
            mistakes::find(text, user, mounts).into_iter().find(|it| match it.consequence {
                Consequence::PermissionIsVoid => false,
                Consequence::RestrictionIsVoid => true,
                Consequence::UnknownMountIsUnrestricted => unknown == UnknownMounts::Refuse,
            });
        let Some(refused) = refused else { return Ok(()) };
        let has_flag =
            refused.consequence == Consequence::UnknownMountIsUnrestricted && !user.is_empty();
        let hint = if has_flag { "; for a later mount, add --allow-unknown-mounts" } else { "" };
        Err(Error::invalid(refused.message + hint))
    }

    /// Returns a message for the first restriction that matches nothing, if there is one.
    pub(crate) fn void_restriction(text: &str, user: &str, mounts: &[&str]) -> Option<String> {
        let mut mistakes = mistakes::find(text, user, mounts).into_iter();
        mistakes.find(|it| it.consequence != Consequence::PermissionIsVoid).map(|it| it.message)
    }

    /// Returns a message for each part of a policy that matches nothing.
    pub fn warnings(text: &str, user: &str, mounts: &[&str]) -> Vec<String> {
        mistakes::find(text, user, mounts).into_iter().map(|it| it.message).collect()
    }

    /// Returns names that a policy restricts, and that are not among `mounts`. They may be new
    /// buckets, so look them up before [`Policy::admit`].
    pub fn mounts_to_discover(text: &str, mounts: &[&str]) -> Vec<String> {
        let policy = Self::parse(text, "", "").unwrap_or_default();
        let restrictions =
            policy.statements.iter().filter(|it| it.allows == it.resources.is_negated);
        let names = restrictions.flat_map(|it| &it.resources.patterns);
        let unknown = names.filter_map(Pattern::literal_mount).filter(|it| !mounts.contains(it));
        unknown.take(LOOKUPS_MAX).map(str::to_owned).collect()
    }

    fn check_cost(&self) -> Result<()> {
        let patterns = self.statements.iter().flat_map(|it| {
            let of_conditions = it.conditions.iter().flat_map(|it| it.patterns());
            it.actions.patterns.iter().chain(&it.resources.patterns).chain(of_conditions)
        });
        let searches: Vec<_> = patterns.flat_map(Pattern::searches).collect();
        let characters = searches.iter().map(|search| match search {
            Search::Literal => 0,
            Search::WithWildcards { characters } => *characters,
        });
        if searches.len() > SEARCHES_MAX
            || characters.sum::<usize>() > WILDCARD_SEARCH_CHARACTERS_MAX
        {
            return Err(Error::invalid(format!(
                "the policy is too costly to evaluate; use at most {SEARCHES_MAX} texts between \
                 two `*`, and at most {WILDCARD_SEARCH_CHARACTERS_MAX} characters in those that \
                 have a `?`"
            )));
        }
        Ok(())
    }
}
