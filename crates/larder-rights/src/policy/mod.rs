// SPDX-License-Identifier: Apache-2.0
//! Policies in IAM's JSON format. A Deny overrides an Allow, and anything not allowed is denied.
//!
//! `parse` reads a document, `condition` tests the request's context, and `visibility` determines
//! which directories and names are visible under a policy. `mistakes` finds the parts that match
//! nothing, and `admission` decides whether a new policy is accepted.
//!
//! Source: AWS IAM User Guide, "Policy evaluation logic". Where Larder differs it is stricter;
//! docs/rights.md lists the differences.

mod admission;
mod condition;
mod mistakes;
mod parse;
mod pattern;
mod visibility;

use std::sync::Arc;

pub use admission::UnknownMounts;
use condition::PolicyCondition;
use larder_core::{SnapshotName, UnixMillis, path};
pub(crate) use pattern::Pattern;

use crate::RequestContext;

/// The prefix of resources that refer to keys rather than files. No mount name can start with it.
pub(crate) const ROLE: &str = ":role/";

/// A parsed and validated policy.
#[derive(Debug, Default)]
pub struct Policy {
    statements: Vec<Statement>,
    depends_on_time: bool,
}

#[derive(Debug)]
struct Statement {
    name: Arc<str>,
    allows: bool,
    actions: PatternSet,
    /// Mounts and files.
    resources: PatternSet,
    /// The named keys that STS actions may target as roles. They are separate from `resources` so
    /// that a wildcard for all buckets does not also match keys.
    roles: PatternSet,
    conditions: Vec<PolicyCondition>,
}

/// The value of `Action` or `Resource`, or if negated of `NotAction` or `NotResource`.
#[derive(Debug, Clone, Default)]
struct PatternSet {
    patterns: Vec<Pattern>,
    is_negated: bool,
}

/// The inputs to a decision other than the action and the resource.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PolicyEnvironment<'a> {
    pub(crate) context: &'a RequestContext,
    pub(crate) now: UnixMillis,
    /// When the caller's temporary credentials were issued.
    pub(crate) token_issued: Option<UnixMillis>,
    /// The snapshot through which the mount is reached.
    pub(crate) snapshot: Option<&'a str>,
}

/// All names that a request's resource may be known by.
struct ResourceNames {
    sent: String,
    /// The normalized name, if it differs from `sent`. Some stores collapse repeated slashes and
    /// treat backslashes as slashes.
    normalized: Option<String>,
    /// `sent` and `normalized`, with the snapshot's name in place of the mount's.
    in_snapshot: Vec<String>,
}

/// An action on a resource, to be authorized.
#[derive(Debug, Clone, Copy)]
pub struct AccessRequest<'a> {
    /// The IAM action name.
    pub action: &'a str,
    /// The mount to access.
    pub mount: &'a str,
    /// The part of the mount to access.
    pub scope: Scope<'a>,
}

/// The part of a mount that an access request applies to.
#[derive(Debug, Clone, Copy)]
pub enum Scope<'a> {
    /// The mount itself.
    Mount,
    /// One file.
    File(&'a str),
    /// Every file whose key starts with this prefix.
    Prefix(&'a str),
    /// A listing, with its prefix and delimiter.
    Listing(Option<&'a str>, Option<&'a str>),
}

/// The result of evaluating a policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PolicyDecision {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The deciding statement: `KEY/SID`, or `KEY/N` for the Nth statement. `None` for an implicit
    /// deny.
    pub statement: Option<Arc<str>>,
}

impl PolicyDecision {
    /// Returns a decision that allows the request for `reason`.
    pub fn allow(reason: &str) -> Self {
        Self { allowed: true, statement: Some(reason.into()) }
    }

    /// Returns whether the request was denied explicitly, rather than for lack of an Allow.
    pub fn is_explicit_deny(&self) -> bool {
        !self.allowed && self.statement.is_some()
    }
}

impl<'a> Scope<'a> {
    /// Returns the key or prefix; empty if there is none.
    pub fn key(self) -> &'a str {
        match self {
            Self::Mount | Self::Listing(None, _) => "",
            Self::File(key) | Self::Prefix(key) | Self::Listing(Some(key), _) => key,
        }
    }

    pub(crate) fn delimiter(self) -> Option<&'a str> {
        if let Self::Listing(_, delimiter) = self { delimiter } else { None }
    }
}

impl Policy {
    /// Authorizes a request made at `now` with long-term credentials.
    pub fn authorize(
        &self,
        request: &AccessRequest<'_>,
        context: &RequestContext,
        now: UnixMillis,
    ) -> PolicyDecision {
        self.evaluate(
            request,
            PolicyEnvironment { context, now, token_issued: None, snapshot: None },
        )
    }

    /// Returns the statements that test a key whose value Larder can't know, each with that key.
    /// Such a condition never holds in an Allow, and always holds in a Deny.
    pub fn unknown_conditions(&self) -> impl Iterator<Item = (&str, &str)> {
        self.statements.iter().flat_map(|statement| {
            let keys = statement.conditions.iter().filter_map(PolicyCondition::unknown_key);
            keys.map(|key| (&*statement.name, key))
        })
    }

    /// A policy that denies everything, with `reason` as the name of its statement.
    pub(crate) fn deny_all(reason: &str) -> Self {
        let all = PatternSet { patterns: Vec::new(), is_negated: true };
        Self::new(vec![Statement {
            name: reason.into(),
            allows: false,
            actions: all.clone(),
            resources: all.clone(),
            roles: all,
            conditions: Vec::new(),
        }])
    }

    fn new(statements: Vec<Statement>) -> Self {
        let mut conditions = statements.iter().flat_map(|it| &it.conditions);
        Self { depends_on_time: conditions.any(PolicyCondition::depends_on_time), statements }
    }

    /// Returns whether the decision for a given request can change over time.
    pub(crate) fn depends_on_time(&self) -> bool {
        self.depends_on_time
    }

    pub(crate) fn evaluate(
        &self,
        request: &AccessRequest<'_>,
        environment: PolicyEnvironment<'_>,
    ) -> PolicyDecision {
        // Deny paths with `.` or `..`. Some stores resolve them, and would return a different file
        // from the one that was authorized.
        if has_dots(request.scope) {
            return PolicyDecision {
                allowed: false,
                statement: Some("`.` or `..` in the path".into()),
            };
        }
        let names = ResourceNames::new(request, environment.snapshot);
        let mut deciding: Option<&Statement> = None;
        for statement in &self.statements {
            let allows = statement.allows;
            if deciding.is_none_or(|known| known.allows && !allows)
                && statement.covers_names(&names, request.scope)
                && statement.has_action(request.action)
                && statement.conditions.iter().all(|it| it.holds(request, environment, allows))
            {
                deciding = Some(statement);
            }
        }
        let decision = |it: &Statement| PolicyDecision {
            allowed: it.allows,
            statement: Some(it.name.clone()),
        };
        deciding.map(decision).unwrap_or_default()
    }
}

/// Returns whether the key has a `.` or `..` component. The last component of a listing prefix is
/// an incomplete name, so it is ignored.
fn has_dots(scope: Scope<'_>) -> bool {
    let is_prefix = matches!(scope, Scope::Listing(..));
    let mut components = scope.key().rsplit(['/', '\\']).skip(usize::from(is_prefix));
    let key = scope.key();
    (key.starts_with('.') || key.contains("/.") || key.contains('\\'))
        && components.any(|component| component == "." || component == "..")
}

impl ResourceNames {
    fn new(request: &AccessRequest<'_>, snapshot: Option<&str>) -> Self {
        let spellings = |mount: &str| match request.scope {
            Scope::Mount | Scope::Listing(..) => (mount.trim_start_matches('/').to_owned(), None),
            Scope::File(key) | Scope::Prefix(key) => {
                let mut sent = path::join(mount, key);
                sent.remove(0);
                let normalized = normalized(&sent);
                (sent, normalized)
            }
        };
        let (sent, normalized) = spellings(request.mount);
        // Parsing has translated an `@` only in the first directory of a resource.
        let is_deep = |it: &&str| it.rfind('/').is_some_and(|slash| slash > 0);
        let as_typed = snapshot.filter(is_deep).and_then(SnapshotName::decode_for_user);
        let in_snapshot = snapshot.into_iter().chain(as_typed.as_deref()).map(spellings);
        let in_snapshot = in_snapshot.flat_map(|(sent, other)| [sent].into_iter().chain(other));
        Self { sent, normalized, in_snapshot: in_snapshot.collect() }
    }
}

fn normalized(name: &str) -> Option<String> {
    (name.contains("//") || name.contains('\\')).then(|| {
        let mut characters: Vec<char> = name.replace('\\', "/").chars().collect();
        characters.dedup_by(|one, other| *one == '/' && *other == '/');
        characters.into_iter().collect()
    })
}

impl Statement {
    fn has_action(&self, action: &str) -> bool {
        self.actions.selects(|it| it.matches_any_case(action))
    }

    /// Returns whether the statement covers the resource. The resource's other names (normalized,
    /// or in a snapshot) can only remove a permission, never grant one.
    fn covers_names(&self, names: &ResourceNames, scope: Scope<'_>) -> bool {
        let covers = |name: &String| self.covers(name, scope);
        let mut in_mount = [&names.sent].into_iter().chain(&names.normalized);
        match (self.allows, self.resources.is_negated) {
            (true, false) => covers(&names.sent),
            (true, true) => in_mount.chain(&names.in_snapshot).all(covers),
            (false, false) => in_mount.chain(&names.in_snapshot).any(covers),
            // Exempting a mount from a Deny also exempts its snapshots.
            (false, true) => in_mount.any(covers),
        }
    }

    /// For [`Scope::Prefix`], an Allow must cover all files, while a Deny needs to cover only one.
    fn covers(&self, name: &str, scope: Scope<'_>) -> bool {
        let selection = if name.starts_with(ROLE) { &self.roles } else { &self.resources };
        selection.selects(|pattern| match scope {
            Scope::Prefix(_) if self.allows != selection.is_negated => {
                pattern.matches_all_from(name)
            }
            Scope::Prefix(_) => pattern.matches_some_from(name),
            _ => pattern.matches(name),
        })
    }
}

impl PatternSet {
    fn selects(&self, matches: impl Fn(&Pattern) -> bool) -> bool {
        self.patterns.iter().any(matches) != self.is_negated
    }

    /// Returns whether this pattern set can match a name that starts with `start`.
    fn selects_some_from(&self, start: &str) -> bool {
        self.selects(|it| match self.is_negated {
            true => it.matches_all_from(start),
            false => it.matches_some_from(start),
        })
    }
}

#[cfg(test)]
mod tests;
