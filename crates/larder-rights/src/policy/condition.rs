// SPDX-License-Identifier: Apache-2.0
//! The `Condition` element of a policy: the supported operators and condition keys, and their
//! evaluation against a request.
//!
//! If a request has several possible interpretations, an Allow must match all of them, while a Deny
//! needs to match only one. A key whose value Larder can't know has every interpretation.
//!
//! Source: AWS IAM User Guide, "Condition operators" and "AWS global condition context keys";
//! Service Authorization Reference, "Condition keys for Amazon S3".

use std::{cmp::Ordering, net::IpAddr};

use ipnet::IpNet;
use jiff::{Timestamp, civil::DateTime, tz::Offset};
use larder_core::UnixMillis;

use super::{AccessRequest, Pattern, PolicyEnvironment, Scope};
use crate::{RequestHeaders, RequestKey, RequestTags, Transport, action, context::HEADERS};

/// The TLS versions that Larder's listeners support.
const TLS_VERSIONS: [f64; 2] = [1.2, 1.3];

/// The keys, in lower case, that describe AWS accounts or the stored tags of a resource. Larder has
/// no accounts, and decides before it asks the store. A name with a final slash takes a tag's name.
const UNKNOWN_KEYS: [&str; 12] = [
    "aws:principalaccount",
    "aws:principalarn",
    "aws:principalorgid",
    "aws:principalorgpaths",
    "aws:principaltag/",
    "aws:resourceaccount",
    "aws:resourceorgid",
    "aws:resourceorgpaths",
    "aws:resourcetag/",
    "s3:buckettag/",
    "s3:existingobjecttag/",
    "s3:resourceaccount",
];

/// One operator applied to one key.
#[derive(Debug)]
pub(super) struct PolicyCondition {
    key: ConditionKey,
    test: ConditionTest,
    is_negated: bool,
    /// The result for a request without the key, if `IfExists` or a set operator determines it.
    if_absent: Option<bool>,
    /// Whether a set operator requires all values of the key to match, or any. `None` without one.
    needs_all: Option<bool>,
}

#[derive(Debug)]
enum ConditionKey {
    Prefix,
    Delimiter,
    SourceIp,
    SecureTransport,
    TlsVersion,
    CurrentTime,
    TokenIssueTime,
    Header(&'static str),
    Request(RequestKey),
    /// The value of the request's tag with this name, in lower case.
    Tag(String),
    TagKeys,
    /// One of [`UNKNOWN_KEYS`], as the policy spells it.
    Unknown(String),
    /// A key that has the same value, or is absent, for all requests under this policy.
    Constant(Option<String>),
}

/// A comparison with a list of values. It passes if any value matches.
#[derive(Debug)]
enum ConditionTest {
    Text(Vec<Pattern>),
    /// The patterns are in lower case.
    TextIgnoringCase(Vec<Pattern>),
    Network(Vec<IpNet>),
    /// The accepted orderings and the values to compare with. Dates are Unix seconds.
    Number(&'static [Ordering], Vec<f64>),
    /// Whether the key has to be absent.
    Null(Vec<bool>),
}

/// The value of a key in a request.
#[derive(Clone, Copy)]
enum ConditionValue<'a> {
    Text(&'a str),
    Address(IpAddr),
    Number(f64),
}

/// An operator without its negation and qualifiers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    StringEquals,
    StringEqualsIgnoreCase,
    StringLike,
    Bool,
    IpAddress,
    Numeric(&'static [Ordering]),
    Date(&'static [Ordering]),
    Null,
}

impl PolicyCondition {
    /// Parses `operator: {key: values}` in the policy of the key `user`.
    ///
    /// # Errors
    /// A message that explains what Larder can't enforce and what to use instead.
    pub(super) fn parse(
        operator: &str,
        key: &str,
        values: &[&str],
        user: &str,
    ) -> Result<Self, String> {
        let (name, needs_all) = match operator.split_once(':') {
            Some(("ForAllValues", name)) => (name, Some(true)),
            Some(("ForAnyValue", name)) => (name, Some(false)),
            _ => (operator, None),
        };
        let (name, if_absent) =
            name.strip_suffix("IfExists").map_or((name, needs_all), |name| (name, Some(true)));
        let known = Operator::parse(name);
        let (operator, is_negated) = known
            .filter(|(it, _)| *it != Operator::Null || if_absent.is_none())
            .ok_or("unknown condition operator; use one such as StringLike, Bool or Null")?;
        let key = ConditionKey::parse(key, user).ok_or(
            "Larder can't enforce this condition key; use s3:prefix, s3:delimiter, aws:SourceIp, \
             aws:SecureTransport, aws:CurrentTime, aws:username, s3:if-none-match, or a key for \
             the request's tags, encryption, ACL or storage class",
        )?;
        key.check_operator(operator)?;
        let test = match key {
            // The values may have variables that are just as unknown.
            ConditionKey::Unknown(_) => ConditionTest::Null(Vec::new()),
            ConditionKey::Request(RequestKey::CopySource) => {
                let sources: Vec<_> = values.iter().map(|it| it.trim_start_matches('/')).collect();
                operator.test(&sources, user)?
            }
            _ => operator.test(values, user)?,
        };
        let condition = Self { key, test, is_negated, if_absent, needs_all };
        let [older, newer] =
            TLS_VERSIONS.map(|it| condition.test.passes(ConditionValue::Number(it)));
        if matches!(condition.key, ConditionKey::TlsVersion) && older != newer {
            return Err(
                "Larder can't distinguish TLS 1.2 from 1.3; require 1.2 or later".to_owned()
            );
        }
        Ok(condition)
    }

    /// Returns whether the condition matches. `allows` is true in an Allow statement and false in a
    /// Deny.
    pub(super) fn holds(
        &self,
        request: &AccessRequest<'_>,
        environment: PolicyEnvironment<'_>,
        allows: bool,
    ) -> bool {
        let PolicyEnvironment { context, now, token_issued, .. } = environment;
        let is_secure = context.transport != Transport::Plain;
        let value = match (&self.key, request.scope) {
            (ConditionKey::Unknown(_), _) => return !allows,
            (
                ConditionKey::Header(_)
                | ConditionKey::Request(_)
                | ConditionKey::Tag(_)
                | ConditionKey::TagKeys,
                _,
            ) => return self.holds_for_headers(request, &context.headers, allows),
            (ConditionKey::Prefix, Scope::Listing(text, _))
            | (ConditionKey::Delimiter, Scope::Listing(_, text)) => {
                // Omitting a listing parameter is equivalent to sending an empty one, so a Deny of
                // the empty value applies.
                let counts_as_empty =
                    text.is_none() && !allows && !matches!(self.test, ConditionTest::Null(_));
                if counts_as_empty && self.holds_for(Some(ConditionValue::Text("")), allows) {
                    return true;
                }
                text.map(ConditionValue::Text)
            }
            (ConditionKey::Prefix | ConditionKey::Delimiter, _) => None,
            (ConditionKey::SourceIp, _) => context.address.map(ConditionValue::Address),
            (ConditionKey::SecureTransport, _) => {
                Some(ConditionValue::Text(if is_secure { "true" } else { "false" }))
            }
            (ConditionKey::TlsVersion, _) => {
                is_secure.then_some(ConditionValue::Number(TLS_VERSIONS[0]))
            }
            (ConditionKey::CurrentTime, _) => Some(ConditionValue::Number(seconds(now))),
            (ConditionKey::TokenIssueTime, _) => {
                token_issued.map(|it| ConditionValue::Number(seconds(it)))
            }
            (ConditionKey::Constant(text), _) => text.as_deref().map(ConditionValue::Text),
        };
        self.holds_for(value, allows)
    }

    fn holds_for_headers(
        &self,
        request: &AccessRequest<'_>,
        headers: &RequestHeaders,
        allows: bool,
    ) -> bool {
        let is_creation = matches!(self.key, ConditionKey::Request(RequestKey::ObjectCreation));
        if !self.key.applies_to(request) {
            return self.holds_for(None, allows);
        } else if headers.is_hypothetical() {
            return allows;
        }
        let values: Vec<Option<&str>> = match (&self.key, headers.tags()) {
            (ConditionKey::Header(name), _) => headers.values(name).collect(),
            (ConditionKey::Request(key), _) => headers.values(key.name()).collect(),
            (_, RequestTags::Absent) => Vec::new(),
            (_, RequestTags::Ambiguous) => return !allows,
            (ConditionKey::Tag(wanted), RequestTags::Known(tags)) => {
                let found = tags.iter().filter(|(name, _)| name.eq_ignore_ascii_case(wanted));
                found.map(|(_, value)| Some(value.as_str())).collect()
            }
            (_, RequestTags::Known(tags)) => {
                tags.iter().map(|(key, _)| Some(key.as_str())).collect()
            }
        };
        let holds = |text: Option<&str>| self.holds_for(text.map(ConditionValue::Text), allows);
        if values.is_empty() {
            let was_authorized = headers.continues_upload()
                && request.action == action::PUT
                && !matches!(self.key, ConditionKey::Request(_));
            return if was_authorized { allows } else { holds(is_creation.then_some("true")) };
        }
        // Only the tags' names are a set. Several values of any other key are interpretations.
        let needs_all = self.needs_all.filter(|_| matches!(self.key, ConditionKey::TagKeys));
        match needs_all.unwrap_or(allows) {
            true => values.into_iter().all(holds),
            false => values.into_iter().any(holds),
        }
    }

    fn holds_for(&self, value: Option<ConditionValue<'_>>, allows: bool) -> bool {
        match (value, &self.test) {
            (_, ConditionTest::Null(wanted)) => wanted.contains(&value.is_none()),
            (Some(value), test) => test.passes(value) != self.is_negated,
            // In IAM, a negated operator matches an absent key. Larder is stricter for the keys
            // below: otherwise an Allow would match a listing without a prefix, or a caller without
            // an address.
            (None, _) => self.if_absent.unwrap_or_else(|| {
                let is_strict = matches!(
                    self.key,
                    ConditionKey::Prefix | ConditionKey::Delimiter | ConditionKey::SourceIp
                );
                self.is_negated && !(allows && is_strict)
            }),
        }
    }

    /// Returns whether the condition of a Deny holds for any request with this action.
    pub(super) fn can_deny(&self, action: &str) -> bool {
        let is_listing = action::is_listing(action);
        let scope = if is_listing { Scope::Listing(None, None) } else { Scope::Mount };
        let mount = "";
        let has_key = match self.key {
            ConditionKey::Prefix | ConditionKey::Delimiter => is_listing,
            ConditionKey::Header(_)
            | ConditionKey::Request(_)
            | ConditionKey::Tag(_)
            | ConditionKey::TagKeys => self.key.applies_to(&AccessRequest { action, mount, scope }),
            _ => true,
        };
        has_key || self.holds_for(None, false)
    }

    pub(super) fn patterns(&self) -> &[Pattern] {
        match &self.test {
            ConditionTest::Text(patterns) | ConditionTest::TextIgnoringCase(patterns) => patterns,
            _ => &[],
        }
    }

    pub(super) fn depends_on_time(&self) -> bool {
        matches!(self.key, ConditionKey::CurrentTime)
    }

    pub(super) fn unknown_key(&self) -> Option<&str> {
        if let ConditionKey::Unknown(name) = &self.key { Some(name) } else { None }
    }

    /// Returns the condition's patterns if it tests `s3:prefix` and its negation equals
    /// `is_negated`.
    pub(super) fn prefixes(&self, is_negated: bool) -> &[Pattern] {
        match (&self.key, &self.test) {
            (ConditionKey::Prefix, ConditionTest::Text(patterns))
                if self.is_negated == is_negated =>
            {
                patterns
            }
            _ => &[],
        }
    }
}

impl ConditionKey {
    fn parse(spelled: &str, user: &str) -> Option<Self> {
        let lowercase = spelled.to_ascii_lowercase();
        let family = lowercase.split_inclusive('/').next().unwrap_or_default();
        Some(match lowercase.as_str() {
            _ if UNKNOWN_KEYS.contains(&family) => Self::Unknown(spelled.to_owned()),
            name if family == "s3:requestobjecttag/" => Self::Tag(name[family.len()..].to_owned()),
            "s3:requestobjecttagkeys" => Self::TagKeys,
            "s3:prefix" => Self::Prefix,
            "s3:delimiter" => Self::Delimiter,
            "s3:tlsversion" => Self::TlsVersion,
            "aws:sourceip" => Self::SourceIp,
            "aws:securetransport" => Self::SecureTransport,
            "aws:currenttime" | "aws:epochtime" => Self::CurrentTime,
            "aws:tokenissuetime" => Self::TokenIssueTime,
            "aws:username" | "aws:userid" => {
                Self::Constant(Some(user.to_owned()).filter(|it| !it.is_empty()))
            }
            "aws:viaawsservice" | "aws:principalisawsservice" => {
                Self::Constant(Some("false".to_owned()))
            }
            // Statements often combine S3 and KMS actions, but an S3 request has no `kms:`
            // condition keys.
            name if name.starts_with("kms:") => Self::Constant(None),
            name => {
                let name = name.strip_prefix("s3:")?;
                let header = HEADERS.into_iter().find(|it| *it == name).map(Self::Header);
                header.or(RequestKey::parse(name).map(Self::Request))?
            }
        })
    }

    /// Returns whether a key from the request's headers exists for this action. The headers of a
    /// copy do not apply to the read of its source.
    fn applies_to(&self, request: &AccessRequest<'_>) -> bool {
        let is_write = request.action.starts_with("s3:Put") || request.action == "s3:CreateBucket";
        match self {
            Self::Request(RequestKey::MaxKeys) => matches!(request.scope, Scope::Listing(..)),
            Self::Request(RequestKey::IfMatch) => {
                is_write || request.action.starts_with(action::DELETE)
            }
            Self::Request(RequestKey::ObjectCreation) => request.action == action::PUT,
            _ => is_write,
        }
    }

    /// Rejects an operator that could never match this key, because a Deny that uses it would
    /// silently have no effect.
    fn check_operator(&self, operator: Operator) -> Result<(), String> {
        use Operator::*;
        let is_text = matches!(operator, StringEquals | StringEqualsIgnoreCase | StringLike);
        let (fits, advice) = match self {
            Self::Prefix | Self::Delimiter => {
                (matches!(operator, StringEquals | StringLike), "StringEquals or StringLike")
            }
            Self::SourceIp => (operator == IpAddress, "IpAddress or NotIpAddress"),
            Self::SecureTransport | Self::Request(RequestKey::ObjectCreation) => {
                (is_text || operator == Bool, "Bool")
            }
            Self::TlsVersion => (matches!(operator, Numeric(_)), "NumericLessThan or the like"),
            Self::Request(RequestKey::MaxKeys) => {
                (is_text || matches!(operator, Numeric(_)), "NumericLessThan or the like")
            }
            Self::CurrentTime | Self::TokenIssueTime => {
                (matches!(operator, Date(_) | Numeric(_)), "DateLessThan or the like")
            }
            Self::Header(_) | Self::Request(_) | Self::Tag(_) | Self::TagKeys => {
                (is_text, "StringEquals, StringLike or Null")
            }
            Self::Unknown(_) => (true, ""),
            Self::Constant(value) => {
                (is_text || operator == Bool || value.is_none(), "StringEquals or Bool")
            }
        };
        match fits || operator == Null {
            true => Ok(()),
            false => Err(format!("this operator does not apply to this key; use {advice}")),
        }
    }
}

impl Operator {
    /// Parses an operator name, and also returns whether it is negated.
    fn parse(name: &str) -> Option<(Self, bool)> {
        let ordering = |name| -> Option<&'static [Ordering]> {
            Some(match name {
                "Equals" | "NotEquals" => &[Ordering::Equal],
                "LessThan" => &[Ordering::Less],
                "LessThanEquals" => &[Ordering::Less, Ordering::Equal],
                "GreaterThan" => &[Ordering::Greater],
                "GreaterThanEquals" => &[Ordering::Greater, Ordering::Equal],
                _ => return None,
            })
        };
        let operator = match name {
            "StringEquals" | "StringNotEquals" => Self::StringEquals,
            "StringEqualsIgnoreCase" | "StringNotEqualsIgnoreCase" => Self::StringEqualsIgnoreCase,
            "StringLike" | "StringNotLike" => Self::StringLike,
            "ArnEquals" | "ArnNotEquals" | "ArnLike" | "ArnNotLike" => Self::StringLike,
            "IpAddress" | "NotIpAddress" => Self::IpAddress,
            "Bool" => Self::Bool,
            "Null" => Self::Null,
            _ => match name.strip_prefix("Date") {
                Some(comparison) => Self::Date(ordering(comparison)?),
                None => Self::Numeric(ordering(name.strip_prefix("Numeric")?)?),
            },
        };
        Some((operator, name.contains("Not")))
    }

    fn test(self, values: &[&str], user: &str) -> Result<ConditionTest, String> {
        fn each<T>(
            values: &[&str],
            read: impl Fn(&str) -> Option<T>,
            advice: &str,
        ) -> Result<Vec<T>, String> {
            let read = |text: &&str| read(text).ok_or_else(|| format!("{text:?}: {advice}"));
            values.iter().map(read).collect()
        }
        let patterns = |spell: fn(&str) -> String| {
            let parse = |text| Pattern::parse(&spell(text), &spell(user), self == Self::StringLike);
            values.iter().filter_map(|text| parse(text).transpose()).collect::<Result<_, _>>()
        };
        let flags = || each(values, |it| it.to_lowercase().parse().ok(), "expected true or false");
        Ok(match self {
            Self::StringEquals | Self::StringLike => ConditionTest::Text(patterns(str::to_owned)?),
            Self::StringEqualsIgnoreCase => {
                ConditionTest::TextIgnoringCase(patterns(str::to_ascii_lowercase)?)
            }
            Self::Bool => {
                ConditionTest::Text(flags().and_then(|_| patterns(str::to_ascii_lowercase))?)
            }
            Self::Null => ConditionTest::Null(flags()?),
            Self::IpAddress => ConditionTest::Network(each(
                values,
                network,
                "expected a network such as 10.0.0.0/8",
            )?),
            Self::Numeric(orderings) => {
                ConditionTest::Number(orderings, each(values, number, "expected a number")?)
            }
            Self::Date(orderings) => {
                let advice = "expected a time such as 2030-01-31T00:00:00Z, or seconds since 1970";
                ConditionTest::Number(orderings, each(values, date, advice)?)
            }
        })
    }
}

impl ConditionTest {
    fn passes(&self, value: ConditionValue<'_>) -> bool {
        match (self, value) {
            (Self::Text(all), ConditionValue::Text(text)) => all.iter().any(|it| it.matches(text)),
            (Self::TextIgnoringCase(all), ConditionValue::Text(text)) => {
                all.iter().any(|it| it.matches_any_case(text))
            }
            (Self::Network(all), ConditionValue::Address(address)) => {
                all.iter().any(|it| it.contains(&address.to_canonical()))
            }
            (Self::Number(orderings, all), ConditionValue::Number(number)) => {
                all.iter().filter_map(|it| number.partial_cmp(it)).any(|it| orderings.contains(&it))
            }
            (Self::Number(..), ConditionValue::Text(text)) => {
                number(text).is_some_and(|it| self.passes(ConditionValue::Number(it)))
            }
            _ => false,
        }
    }
}

fn network(text: &str) -> Option<IpNet> {
    text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse()).ok()
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|it: &f64| it.is_finite())
}

/// Parses an ISO 8601 time (UTC unless it has an offset) or Unix seconds.
fn date(text: &str) -> Option<f64> {
    if let Some(number) = number(text) {
        // Reject `2030` and `20300131`: they are meant as dates, but would be read as Unix times in
        // 1970.
        return (!matches!(text.len(), 4 | 8)).then_some(number);
    }
    let in_utc = || Offset::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let instant = text.parse::<Timestamp>().ok().or_else(in_utc)?;
    Some(seconds(UnixMillis(instant.as_millisecond())))
}

/// Truncates to whole seconds, the precision that IAM uses.
fn seconds(instant: UnixMillis) -> f64 {
    instant.0.div_euclid(1_000) as f64
}
