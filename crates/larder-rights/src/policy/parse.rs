// SPDX-License-Identifier: Apache-2.0
//! The policy parser. It rejects anything that Larder could not enforce, and reports the location
//! in the document.
//!
//! A statement that can't apply to any Larder request, such as one about KMS, is skipped without
//! further validation.

use std::fmt;

use larder_core::{Error, Result, SnapshotName};
use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, SeqAccess, Visitor},
};

use super::{Pattern, PatternSet, Policy, PolicyCondition, ROLE, Statement};
use crate::action::{ASSUME, GET_SESSION_TOKEN};

/// The maximum policy size in bytes. AWS allows 10 KiB for IAM policies and 20 KiB for bucket
/// policies.
const LENGTH_MAX: usize = 64 << 10;
const STATEMENT_FIELDS: [&str; 7] =
    ["Sid", "Effect", "Action", "NotAction", "Resource", "NotResource", "Condition"];
/// ARN prefixes of S3 resources other than buckets.
const OTHER_S3_RESOURCES: [&str; 4] = ["accesspoint/", "access-grants/", "job/", "storage-lens"];

/// A JSON value that rejects duplicate fields when parsed. Otherwise a second `Statement` would
/// silently replace the first.
pub(super) enum StrictJson {
    Text(String),
    List(Vec<StrictJson>),
    Fields(Vec<(String, StrictJson)>),
}

/// A JSON value and its location in the document.
pub(super) struct JsonNode<'a> {
    json: &'a StrictJson,
    pub(super) location: String,
}

/// What an ARN refers to: buckets and objects, keys, both, or nothing that exists in Larder.
#[derive(Default)]
pub(super) struct ArnTarget {
    pub(super) resource: Option<Pattern>,
    pub(super) role: Option<Pattern>,
}

impl Policy {
    /// Parses the policy of the key `user`. Statement names are prefixed with `label`.
    ///
    /// Fails with `Invalid`, with a message that gives the location of the problem.
    pub fn parse(text: &str, user: &str, label: &str) -> Result<Self> {
        let json = StrictJson::parse(text)?;
        let root = JsonNode::root(&json);
        root.check_fields(&["Version", "Id", "Statement"])?;
        if let Ok(version) = root.field("Version")
            && !matches!(version.text()?, "2012-10-17" | "2008-10-17")
        {
            return Err(version.error("expected \"2012-10-17\""));
        }
        let statements = root.field("Statement")?.items().into_iter().zip(1..);
        statements
            .filter_map(|(at, number)| at.statement(user, label, number).transpose())
            .collect::<Result<_>>()
            .map(Self::new)
    }
}

impl StrictJson {
    pub(super) fn parse(text: &str) -> Result<Self> {
        if text.len() > LENGTH_MAX {
            return Err(Error::invalid("the policy is longer than 64 KiB; shorten it with `*`"));
        }
        let json = serde_json::from_str(text.trim_start_matches('\u{feff}'));
        json.map_err(|error| Error::invalid(format!("policy: {error}")))
    }
}

impl<'a> JsonNode<'a> {
    pub(super) fn root(json: &'a StrictJson) -> Self {
        Self { json, location: "policy".to_owned() }
    }

    /// Parses a statement. Returns `None` if it only concerns other services.
    fn statement(&self, user: &str, label: &str, number: usize) -> Result<Option<Statement>> {
        if let Ok(at) = self.field("Principal").or_else(|_| self.field("NotPrincipal")) {
            return Err(at.error(
                "not supported, because a policy applies to the key it is attached to; remove \
                 this field",
            ));
        }
        self.check_fields(&STATEMENT_FIELDS)?;
        let effect = self.field("Effect")?;
        let allows = match effect.text()? {
            "Allow" => true,
            "Deny" => false,
            _ => return Err(effect.error("expected \"Allow\" or \"Deny\"")),
        };
        let name = match self.field("Sid").map_or(Ok(""), |sid| sid.text())? {
            "" => format!("{label}/{number}"),
            sid => format!("{label}/{sid}"),
        };
        let (at, is_negated) = self.field_or_negation("Action")?;
        let patterns = at.each(action)?.into_iter().flatten().collect();
        let actions = PatternSet { patterns, is_negated };
        let has_s3 = actions.selects_some_from("s3:");
        // Keys have no trust policies, so an Allow with `NotAction` must not grant STS actions.
        let has_sts = !(allows && actions.is_negated)
            && [ASSUME, GET_SESSION_TOKEN]
                .iter()
                .any(|action| actions.selects(|it| it.matches_any_case(action)));
        if !has_s3 && !has_sts {
            return Ok(None);
        }
        let (resources, mut roles) = self.resources(user, allows)?;
        if !has_sts || (allows && roles.patterns.is_empty()) {
            roles = PatternSet::default();
        }
        let concerns_s3 = has_s3 && resources.selects_some_from("");
        if !concerns_s3 && !roles.selects_some_from(ROLE) {
            return Ok(None);
        }
        let conditions = self.conditions(user)?;
        Ok(Some(Statement { name: name.into(), allows, actions, resources, roles, conditions }))
    }

    /// Parses a statement's resources into two selections: mounts and files, and keys.
    fn resources(&self, user: &str, allows: bool) -> Result<(PatternSet, PatternSet)> {
        let (at, is_negated) = self.field_or_negation("Resource")?;
        let mut resources = PatternSet { patterns: Vec::new(), is_negated };
        let mut roles = resources.clone();
        // Reject a `NotResource` ARN with a wildcard in its service name. IAM does not allow that,
        // so it would exclude nothing.
        let is_vague = |text: &str| {
            text.split(':').nth(2).is_some_and(|it| it.len() > 1 && it.contains(['*', '?']))
        };
        let parse = |text| match is_negated && is_vague(text) {
            true => {
                Err("specify the service without wildcards, as in arn:aws:s3:::MOUNT".to_owned())
            }
            false => ArnTarget::parse(text, user, allows == is_negated),
        };
        for target in at.each(parse)? {
            resources.patterns.extend(target.resource);
            roles.patterns.extend(target.role);
        }
        Ok((resources, roles))
    }

    pub(super) fn conditions(&self, user: &str) -> Result<Vec<PolicyCondition>> {
        let mut conditions = Vec::new();
        for (operator, keys) in self.field("Condition").map_or(Ok(Vec::new()), |it| it.fields())? {
            for (key, at) in keys.fields()? {
                let condition = PolicyCondition::parse(operator, key, &at.each(Ok)?, user);
                conditions.push(condition.map_err(|advice| at.error(&advice))?);
            }
        }
        Ok(conditions)
    }

    /// Returns the field `NAME` or `NotNAME`, and whether the field is `NotNAME`.
    pub(super) fn field_or_negation(&self, name: &str) -> Result<(Self, bool)> {
        match (self.field(name), self.field(&format!("Not{name}"))) {
            (Ok(_), Ok(at)) => Err(at.error(&format!("use {name} or Not{name}, not both"))),
            (Err(_), Ok(at)) => Ok((at, true)),
            (plain, Err(_)) => Ok((plain?, false)),
        }
    }

    fn error(&self, advice: &str) -> Error {
        Error::invalid(format!("{}: {advice}", self.location))
    }

    fn fields(&self) -> Result<Vec<(&'a str, Self)>> {
        let StrictJson::Fields(fields) = self.json else {
            return Err(self.error("expected an object"));
        };
        let at = |name: &str, json| Self {
            json,
            location: format!("{}.{}", self.location, name.escape_debug()),
        };
        Ok(fields.iter().map(|(name, json)| (name.as_str(), at(name, json))).collect())
    }

    fn check_fields(&self, known: &[&str]) -> Result<()> {
        match self.fields()?.iter().find(|(name, _)| !known.contains(name)) {
            Some((_, at)) => {
                Err(at.error(&format!("unsupported field; use only {}", known.join(", "))))
            }
            None => Ok(()),
        }
    }

    pub(super) fn field(&self, wanted: &str) -> Result<Self> {
        let found = self.fields()?.into_iter().find(|(name, _)| *name == wanted);
        found.map(|(_, at)| at).ok_or_else(|| self.error(&format!("missing field \"{wanted}\"")))
    }

    pub(super) fn text(&self) -> Result<&'a str> {
        if let StrictJson::Text(text) = self.json {
            Ok(text)
        } else {
            Err(self.error("expected a string"))
        }
    }

    /// Returns the items of a list. A single value is treated as a list of one.
    pub(super) fn items(&self) -> Vec<Self> {
        let StrictJson::List(items) = self.json else {
            return vec![Self { json: self.json, location: self.location.clone() }];
        };
        let item = |(at, json)| Self { json, location: format!("{}[{at}]", self.location) };
        items.iter().enumerate().map(item).collect()
    }

    pub(super) fn each<T>(&self, read: impl Fn(&'a str) -> Result<T, String>) -> Result<Vec<T>> {
        let items = self.items();
        if items.is_empty() {
            return Err(self.error("expected at least one value"));
        }
        items.iter().map(|at| read(at.text()?).map_err(|advice| at.error(&advice))).collect()
    }
}

/// Parses an action pattern. An unknown action matches nothing; `mistakes` reports it.
pub(super) fn action(text: &str) -> Result<Option<Pattern>, String> {
    if text != "*" && (!text.contains(':') || text.contains(char::is_whitespace)) {
        return Err("expected an action such as s3:GetObject".to_owned());
    }
    Pattern::parse(&text.to_ascii_lowercase(), "", true)
}

impl ArnTarget {
    /// Parses a resource ARN. `restricts` is true if a match removes access: `Resource` in a Deny,
    /// or `NotResource` in an Allow.
    pub(super) fn parse(text: &str, user: &str, restricts: bool) -> Result<Self, String> {
        let pattern = |name: &str| Pattern::parse(name, user, true);
        let both = |it: Option<Pattern>| Self { resource: it.clone(), role: it };
        let is_other = |name: &str| OTHER_S3_RESOURCES.iter().any(|it| name.starts_with(it));
        Ok(match text.splitn(6, ':').collect::<Vec<_>>()[..] {
            ["*"] => both(pattern("*")?),
            ["arn", _, service @ ("s3" | "*"), "" | "*", "" | "*", name]
                if !name.is_empty() && !name.starts_with(['/', ':']) =>
            {
                // Translate the user-facing snapshot syntax, `mount@name`.
                let (mount, key) = name.split_at(name.find('/').unwrap_or(name.len()));
                let resource = pattern(&(SnapshotName::encode_user_input(mount) + key))?;
                if service == "*" { both(resource) } else { Self { resource, role: None } }
            }
            ["arn", _, "iam", _, _, name] => match role_name(name, restricts) {
                Some(name) => Self { resource: None, role: pattern(&format!("{ROLE}{name}"))? },
                None => Self::default(),
            },
            ["arn", _, "s3", _, _, name] if is_other(name) => Self::default(),
            ["arn", _, service, _, _, _] if !service.eq_ignore_ascii_case("s3") => Self::default(),
            _ => return Err("expected arn:aws:s3:::MOUNT or arn:aws:s3:::MOUNT/KEY".to_owned()),
        })
    }
}

/// Returns the key name pattern in the resource part of an IAM ARN.
fn role_name(resource: &str, restricts: bool) -> Option<&str> {
    let name = resource.strip_prefix("role/").unwrap_or(resource);
    match name.rsplit_once('/') {
        None => Some(name),
        // A request selects its key by the last component of `RoleArn`, ignoring any path before
        // it.
        Some((_, last)) => {
            (restricts && name != resource && !last.contains(['*', '?'])).then_some(last)
        }
    }
}

impl<'de> Deserialize<'de> for StrictJson {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = StrictJson;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, an array or an object")
    }

    fn visit_str<E>(self, text: &str) -> Result<StrictJson, E> {
        Ok(StrictJson::Text(text.to_owned()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<StrictJson, E> {
        Ok(StrictJson::Text(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<StrictJson, E> {
        Ok(StrictJson::Text(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<StrictJson, E> {
        Ok(StrictJson::Text(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<StrictJson, E> {
        Ok(StrictJson::Text(value.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<StrictJson, A::Error> {
        Vec::deserialize(de::value::SeqAccessDeserializer::new(items)).map(StrictJson::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<StrictJson, A::Error> {
        let mut fields: Vec<(String, StrictJson)> = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            if fields.iter().any(|(known, _)| *known == name) {
                return Err(de::Error::custom(format!("duplicate field {name:?}; merge the two")));
            }
            fields.push((name, map.next_value()?));
        }
        Ok(StrictJson::Fields(fields))
    }
}
