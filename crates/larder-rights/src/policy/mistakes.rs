// SPDX-License-Identifier: Apache-2.0
//! Finds the parts of a valid policy that match nothing, such as a misspelt action, and says
//! whether the policy then allows more than its author meant, or less.

use larder_core::{Result, path::ROOT_BUCKET};

use super::{
    Pattern,
    parse::{ArnTarget, JsonNode, StrictJson, action},
};
use crate::action::{BUCKET_ACTIONS, OBJECT_ACTIONS, is_for_files, is_listing, known_actions};

/// Actions that Amazon requires and Larder does not, so that allowing them is no mistake.
const UNCHECKED_ACTIONS: [&str; 7] = [
    "s3:GetObjectAttributes",
    "s3:GetObjectVersionAttributes",
    "s3:GetObjectTorrent",
    "s3:GetObjectVersionTorrent",
    "sts:AssumeRoleWithWebIdentity",
    "sts:GetCallerIdentity",
    "sts:TagSession",
];
/// A service with a longer name, such as `s3express`, is not taken for a misspelling of `s3`.
const MISSPELT_SERVICE_MAX: usize = 3;
/// Maximum number of mounts that a message suggests.
const MOUNTS_SHOWN: usize = 10;

/// A part of a policy that matches nothing.
pub(super) struct Mistake {
    pub(super) consequence: Consequence,
    /// The location, the problem and the remedy.
    pub(super) message: String,
}

/// What follows from a mistake.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consequence {
    /// Requests are denied, which their sender notices. Data catalogs generate such policies, and
    /// their users can't edit them.
    PermissionIsVoid,
    /// A restriction has no effect, which nobody notices.
    RestrictionIsVoid,
    /// A restriction has no effect on the mounts that this node has now.
    UnknownMountIsUnrestricted,
}

/// A statement with the items that it lists, each with its place in the document.
struct Inspected<'a> {
    node: JsonNode<'a>,
    user: &'a str,
    is_deny: bool,
    actions: Vec<ActionItem<'a>>,
    has_not_action: bool,
    resources: Vec<ResourceItem<'a>>,
    has_not_resource: bool,
}

struct ActionItem<'a> {
    location: String,
    text: &'a str,
    /// The actions that it matches, of those that Larder checks.
    known: Vec<&'static str>,
}

struct ResourceItem<'a> {
    location: String,
    text: &'a str,
    target: ArnTarget,
}

/// Returns the mistakes in the policy of the key `user`. Mounts are not compared if `mounts`
/// contains `*`. An invalid policy has no mistakes: parsing reports its error.
pub(super) fn find(text: &str, user: &str, mounts: &[&str]) -> Vec<Mistake> {
    let find = || -> Result<Vec<Mistake>> {
        let json = StrictJson::parse(text)?;
        let mut mistakes = Vec::new();
        for node in JsonNode::root(&json).field("Statement")?.items() {
            let statement = Inspected::read(node, user)?;
            mistakes.extend(statement.unknown_actions());
            mistakes.extend(statement.unknown_resources(mounts));
            mistakes.extend(statement.paths_in_root_bucket(mounts));
            mistakes.extend(statement.paths_with_dots());
            mistakes.extend(statement.mounts_without_their_files());
            mistakes.extend(statement.denials_of_no_request());
        }
        Ok(mistakes)
    };
    find().unwrap_or_default()
}

/// Returns a value for `${aws:username}`, which is not known while a session's policy is checked.
pub(super) fn name_or_placeholder(user: &str) -> &str {
    if user.is_empty() { "user" } else { user }
}

impl<'a> Inspected<'a> {
    fn read(node: JsonNode<'a>, user: &'a str) -> Result<Self> {
        let is_deny = node.field("Effect")?.text()? == "Deny";
        let (actions, has_not_action) = node.field_or_negation("Action")?;
        let actions = actions.items().into_iter().map(|item| {
            let text = item.text()?;
            let known = matching(text, known_actions().iter().map(String::as_str));
            Ok(ActionItem { location: item.location, text, known })
        });
        let actions = actions.collect::<Result<_>>()?;
        // Parsing skips the resources of a statement about other services, so they may be anything.
        let resources = node.field_or_negation("Resource").ok();
        let has_not_resource = resources.as_ref().is_some_and(|(_, is_negated)| *is_negated);
        let resources = resources.iter().flat_map(|(list, _)| list.items()).filter_map(|item| {
            let text = item.text().ok()?;
            let target =
                ArnTarget::parse(text, name_or_placeholder(user), is_deny != has_not_resource);
            Some(ResourceItem { location: item.location, text, target: target.unwrap_or_default() })
        });
        let resources = resources.collect();
        Ok(Self { node, user, is_deny, actions, has_not_action, resources, has_not_resource })
    }

    /// Returns whether a match of a listed resource takes a permission away.
    fn resources_restrict(&self) -> bool {
        self.is_deny != self.has_not_resource
    }

    fn concerns_larder(&self) -> bool {
        self.has_not_action || self.actions.iter().any(|it| !it.known.is_empty())
    }

    /// Returns what follows if a listed resource matches nothing.
    fn consequence_of_void_resource(&self) -> Consequence {
        match self.resources_restrict() {
            true => Consequence::RestrictionIsVoid,
            false => Consequence::PermissionIsVoid,
        }
    }

    fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.resources.iter().filter_map(|it| it.target.resource.as_ref())
    }

    /// Returns whether the statement is about some of Larder's actions, and all satisfy `test`.
    fn is_only_for(&self, test: impl Fn(&str) -> bool) -> bool {
        let fits = |item: &ActionItem<'_>| {
            item.text != "*" && !item.known.is_empty() && item.known.iter().all(|it| test(it))
        };
        !self.has_not_action && self.actions.iter().all(fits)
    }

    fn unknown_actions(&self) -> impl Iterator<Item = Mistake> {
        let restricts = self.is_deny != self.has_not_action;
        // Whatever their services are called, the actions of a Deny on a mount are meant for it.
        let denies_a_mount = restricts
            && self.actions.iter().all(|it| it.known.is_empty())
            && self.resources.iter().any(|it| it.text != "*" && it.target.resource.is_some());
        let unknown = self.actions.iter().filter(move |item| {
            let is_harmless = !restricts && !matching(item.text, UNCHECKED_ACTIONS).is_empty();
            item.known.is_empty() && !is_harmless && (denies_a_mount || is_for_larder(item.text))
        });
        unknown.map(move |ActionItem { location, text, .. }| Mistake {
            consequence: if restricts {
                Consequence::RestrictionIsVoid
            } else {
                Consequence::PermissionIsVoid
            },
            message: format!(
                "{location}: {text:?} matches no action that Larder checks, so it has no effect; \
                 correct its spelling or remove it"
            ),
        })
    }

    fn unknown_resources(&self, mounts: &[&str]) -> Vec<Mistake> {
        let restricts = self.resources_restrict();
        let is_only_for_larder = self.is_only_for(|_| true);
        let concerns_larder = self.concerns_larder();
        let unknown = self.resources.iter().filter(|item| match &item.target.resource {
            _ if self.user.is_empty() && has_variable_mount(item.text) => false,
            Some(pattern) => {
                let is_match = |mount: &&str| {
                    // The name of a snapshot can only take permissions away.
                    *mount == "*"
                        || matches_mount(pattern, mount)
                        || (restricts && pattern.matches_some_from(&format!("{mount}--")))
                };
                !pattern.matches_all_from("") && !mounts.iter().any(is_match)
            }
            // Only the ARN of a bucket has neither a region nor an account.
            None => item.target.role.is_none() && (is_only_for_larder || item.text.contains(":::")),
        });
        // A node without mounts is still being set up, so it need not warn of every Allow.
        let unknown = unknown.filter(|_| concerns_larder && (restricts || !mounts.is_empty()));
        let remedy = match mounts.split_at_checked(MOUNTS_SHOWN) {
            Some((shown, [_, ..])) => format!("name one of {}, …", shown.join(", ")),
            _ if mounts.is_empty() => "add the mount first".to_owned(),
            _ => format!("name one of {}", mounts.join(", ")),
        };
        let mistakes = unknown.map(|ResourceItem { location, text, .. }| Mistake {
            consequence: match restricts {
                true => Consequence::UnknownMountIsUnrestricted,
                false => Consequence::PermissionIsVoid,
            },
            message: format!("{location}: {text:?} matches no mount; {remedy}"),
        });
        mistakes.collect()
    }

    /// Finds the resources in the bucket that is `/`. No request is judged by that name.
    fn paths_in_root_bucket(&self, mounts: &[&str]) -> impl Iterator<Item = Mistake> {
        let has_root = mounts.contains(&"/");
        let named = self.resources.iter().filter(move |item| {
            let bucket = item.target.resource.as_ref().and_then(Pattern::literal_mount);
            has_root && bucket == Some(ROOT_BUCKET)
        });
        named.map(|ResourceItem { location, text, .. }| Mistake {
            consequence: self.consequence_of_void_resource(),
            message: format!(
                "{location}: {text:?} matches no file; name files by their paths, and leave out \
                 {ROOT_BUCKET}"
            ),
        })
    }

    /// Finds the resources with a `.` or `..` segment. Requests for such paths are denied before
    /// any statement is consulted.
    fn paths_with_dots(&self) -> impl Iterator<Item = Mistake> {
        let dotted = self.resources.iter().filter(|item| {
            self.concerns_larder()
                && item.target.resource.as_ref().is_some_and(Pattern::has_dot_segment)
        });
        dotted.map(|ResourceItem { location, text, .. }| Mistake {
            consequence: self.consequence_of_void_resource(),
            message: format!(
                "{location}: {text:?} matches no file, because it has a `.` or `..` segment; \
                 write the path without it"
            ),
        })
    }

    /// Finds the mounts that a statement about files names without `/*`. Listing a mount beside its
    /// files is a common habit, and does no harm.
    fn mounts_without_their_files(&self) -> impl Iterator<Item = Mistake> {
        let has_files_of = |mount: &Pattern| {
            let name = mount.example_from("").unwrap_or_default();
            let start = format!("{}/", name.trim_end_matches('/'));
            self.patterns().any(|it| it.may_match_a_file() && it.matches_some_from(&start))
        };
        let is_only_for_files = self.is_only_for(is_for_files);
        let bare = self.resources.iter().filter(move |item| {
            let mount = item.target.resource.as_ref().filter(|it| !it.may_match_a_file());
            is_only_for_files && mount.is_some_and(|it| !has_files_of(it))
        });
        bare.map(|ResourceItem { location, .. }| Mistake {
            consequence: self.consequence_of_void_resource(),
            message: format!(
                "{location}: matches no file, but the actions apply only to files; add /* after \
                 the mount"
            ),
        })
    }

    /// Finds the actions of a Deny that its resources or its conditions never fit. A setting of a
    /// bucket may be listed among actions that do fit, because it guards neither data nor names.
    fn denials_of_no_request(&self) -> Vec<Mistake> {
        let is_larders =
            |it: &ResourceItem<'_>| it.target.resource.is_some() || it.target.role.is_some();
        if !self.is_deny || self.has_not_action || !self.resources.iter().any(is_larders) {
            return Vec::new();
        }
        let conditions = self.node.conditions(name_or_placeholder(self.user)).unwrap_or_default();
        let resource_fits = |action: &str| match action {
            _ if self.has_not_resource => true,
            _ if action.starts_with("sts:") => {
                self.resources.iter().any(|it| it.target.role.is_some())
            }
            _ if is_for_files(action) => self.patterns().any(Pattern::may_match_a_file),
            _ => self.patterns().any(Pattern::may_match_a_mount),
        };
        let denied: Vec<_> = (known_actions().iter().map(String::as_str))
            .filter(|action| {
                resource_fits(action) && conditions.iter().all(|it| it.can_deny(action))
            })
            .collect();
        let denies = |item: &ActionItem<'_>| item.known.iter().any(|it| denied.contains(it));
        let denies_nothing = !self.actions.iter().any(denies);
        let idle = self.actions.iter().filter(|item| {
            let guards_data = item.known.iter().any(|it| is_for_files(it) || is_listing(it));
            !item.known.is_empty() && !denies(item) && (guards_data || denies_nothing)
        });
        let mistakes = idle.map(|ActionItem { location, text, known }| {
            let remedy = match known[0] {
                _ if known.iter().any(|it| resource_fits(it)) => {
                    "its requests lack the condition's key; give it a statement of its own"
                }
                action if is_for_files(action) => "it applies to files; add /* after the mount",
                action if action.starts_with("sts:") => "it applies to keys; name a role's ARN",
                _ => "it applies to mounts; name the mount alone, and directories with s3:prefix",
            };
            let message =
                format!("{location}: {text:?} is denied for no request, because {remedy}");
            Mistake { consequence: Consequence::RestrictionIsVoid, message }
        });
        mistakes.collect()
    }
}

/// Returns whether an action names one of Larder's services, or seems to misspell `s3`.
fn is_for_larder(action: &str) -> bool {
    let Some((service, name)) = action.split_once(':') else { return false };
    let mut names = OBJECT_ACTIONS.iter().chain(BUCKET_ACTIONS);
    matches!(&*service.to_ascii_lowercase(), "s3" | "sts")
        || (service.len() <= MISSPELT_SERVICE_MAX && names.any(|it| it.eq_ignore_ascii_case(name)))
}

fn matching<'a>(pattern: &str, actions: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let Ok(Some(pattern)) = action(pattern) else { return Vec::new() };
    actions.into_iter().filter(|name| pattern.matches_any_case(name)).collect()
}

/// Below a mount at `/`, any bucket may exist.
fn matches_mount(pattern: &Pattern, mount: &str) -> bool {
    let bucket = mount.trim_start_matches('/').split('/').next().unwrap_or_default();
    mount == "/" || pattern.matches(bucket) || pattern.matches_some_from(&format!("{bucket}/"))
}

fn has_variable_mount(arn: &str) -> bool {
    arn.split('/').next().is_some_and(|mount| mount.contains("${"))
}
