// SPDX-License-Identifier: Apache-2.0
//! Tests policy evaluation with the kinds of policies that users and catalogs write.

use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};
use serde_json::{Value, json};

use super::*;
use crate::{
    RequestHeaders, RequestKey, RequestTags, Transport,
    action::{ASSUME, DELETE, GET, LIST, PUT},
};

/// 2030-01-01T00:00:00Z.
const NOW: UnixMillis = UnixMillis(1_893_456_000_000);
const SSE: &str = "x-amz-server-side-encryption";

fn read(statements: &Value) -> larder_core::Result<Policy> {
    Policy::parse(&json!({ "Statement": statements }).to_string(), "ana", "ana")
}

fn arn(name: &str) -> String {
    format!("arn:aws:s3:::{name}")
}

fn everything() -> Value {
    json!({ "Effect": "Allow", "Action": "s3:*", "Resource": "*" })
}

fn on(context: &RequestContext) -> PolicyEnvironment<'_> {
    PolicyEnvironment { context, now: NOW, token_issued: None, snapshot: None }
}

fn may(policy: &Policy, action: &str, scope: Scope<'_>) -> bool {
    policy
        .authorize(&AccessRequest { action, mount: "lake", scope }, &RequestContext::default(), NOW)
        .allowed
}

/// Returns whether a condition matches in an Allow, and whether it matches in a Deny.
fn holds(condition: &Value, action: &str, scope: Scope<'_>, context: &RequestContext) -> [bool; 2] {
    ["Allow", "Deny"].map(|effect| {
        let statement =
            json!({ "Effect": effect, "Action": "*", "Resource": "*", "Condition": condition });
        let request = AccessRequest { action, mount: "lake", scope };
        read(&statement).unwrap().authorize(&request, context, NOW).statement.is_some()
    })
}

fn sending(headers: &[(&str, &str)], parameters: &[(&str, &str)]) -> RequestContext {
    let headers = headers.iter().map(|(name, value)| (*name, value.as_bytes()));
    let headers = RequestHeaders::collect(headers, parameters.iter().copied());
    RequestContext { headers, ..RequestContext::default() }
}

#[test]
fn operators_decide_as_in_iam() {
    let context = sending(&[("x-amz-acl", "private")], &[]);
    let acl = "s3:x-amz-acl";
    let absent = "s3:x-amz-storage-class";
    for (operator, key, value, expected) in [
        ("StringEquals", acl, json!(["public-read", "private"]), true),
        ("StringEquals", acl, json!("priv*"), false),
        ("StringLike", "S3:X-Amz-Acl", json!("priv*"), true),
        ("StringNotEquals", acl, json!(["public-read", "private"]), false),
        ("StringEqualsIgnoreCase", acl, json!("PRIVATE"), true),
        ("StringEquals", absent, json!("GLACIER"), false),
        ("StringNotEquals", absent, json!("GLACIER"), true),
        ("StringEqualsIfExists", absent, json!("GLACIER"), true),
        ("StringEqualsIfExists", acl, json!("public-read"), false),
        ("ForAllValues:StringEquals", absent, json!("GLACIER"), true),
        ("ForAnyValue:StringNotEquals", absent, json!("GLACIER"), false),
        ("Null", absent, json!(true), true),
        ("Null", acl, json!("true"), false),
        ("Null", "aws:TokenIssueTime", json!("true"), true),
        ("Bool", "aws:SecureTransport", json!(false), true),
        ("BoolIfExists", "aws:SecureTransport", json!("True"), false),
        ("Bool", "aws:ViaAWSService", json!("false"), true),
        ("NumericGreaterThanEquals", "s3:TlsVersion", json!(1.2), false),
        ("IpAddressIfExists", "aws:SourceIp", json!("10.0.0.0/8"), true),
        ("StringEquals", "aws:userid", json!("${aws:username}"), true),
        ("StringLike", "kms:ViaService", json!("s3.*"), false),
        ("DateEquals", "aws:CurrentTime", json!("2030-01-01"), true),
        ("DateEquals", "aws:CurrentTime", json!("2030-01-01T02:00+02:00"), true),
        ("DateNotEquals", "aws:CurrentTime", json!("2030-01-01T00:00:00.000Z"), false),
        ("DateLessThan", "aws:CurrentTime", json!("2030-01-01T00:00:00Z"), false),
        ("DateLessThanEquals", "aws:CurrentTime", json!("2030-01-01T00:00:00"), true),
        ("DateGreaterThan", "aws:EpochTime", json!(1_893_455_999), true),
        ("NumericGreaterThan", "aws:EpochTime", json!("1893456000"), false),
    ] {
        let condition = json!({ operator: { key: value } });
        assert_eq!(
            holds(&condition, PUT, Scope::File("a"), &context),
            [expected; 2],
            "{condition}"
        );
    }
}

#[test]
fn tls_and_the_mount_are_secure_transports() {
    for transport in [Transport::Plain, Transport::Tls, Transport::Local] {
        let context = RequestContext { transport, ..RequestContext::default() };
        for condition in [
            json!({ "Bool": { "aws:SecureTransport": "true" } }),
            json!({ "NumericGreaterThanEquals": { "s3:TlsVersion": "1.2" } }),
        ] {
            let expected = [transport != Transport::Plain; 2];
            assert_eq!(holds(&condition, GET, Scope::File("a"), &context), expected);
        }
    }
}

#[test]
fn ambiguous_header_fails_allow_and_matches_deny() {
    let file = Scope::File("a");
    let encrypted = json!({ "StringEquals": { format!("s3:{SSE}"): "AES256" } });
    assert_eq!(holds(&encrypted, PUT, file, &sending(&[(SSE, "AES256")], &[])), [true, true]);
    for context in [
        sending(&[(SSE, "AES256"), (SSE, "none")], &[]),
        sending(&[(SSE, "AES256")], &[("X-Amz-Server-Side-Encryption", "none")]),
        sending(&[], &[(SSE, "AES256")]),
        sending(&[(SSE, "aes256")], &[]),
    ] {
        assert_eq!(holds(&encrypted, PUT, file, &context), [false, true], "{context:?}");
    }
    let absent = json!({ "Null": { format!("s3:{SSE}"): true } });
    assert_eq!(holds(&absent, PUT, file, &sending(&[(SSE, "")], &[])), [false, true]);
    assert_eq!(holds(&absent, GET, file, &sending(&[(SSE, "AES256")], &[])), [true, true]);
}

#[test]
fn upload_part_is_evaluated_only_on_its_own_headers() {
    let part = |headers| {
        let context = sending(headers, &[]);
        RequestContext { headers: context.headers.continuing_upload(), ..context }
    };
    let wrong = json!({ "StringNotEquals": { format!("s3:{SSE}"): "AES256" } });
    assert_eq!(holds(&wrong, PUT, Scope::File("a"), &part(&[])), [true, false]);
    assert_eq!(holds(&wrong, PUT, Scope::File("a"), &part(&[(SSE, "x")])), [true, true]);
    assert_eq!(holds(&wrong, GET, Scope::File("a"), &part(&[])), [true, true]);
}

#[test]
fn unknown_key_fails_allow_and_matches_deny() {
    for key in ["aws:ResourceAccount", "s3:ExistingObjectTag/class", "aws:PrincipalTag/team"] {
        for operator in ["StringEquals", "StringNotEquals", "StringLikeIfExists", "Null"] {
            let condition = json!({ operator: { key: "${aws:PrincipalAccount}" } });
            let found = holds(&condition, GET, Scope::File("a"), &RequestContext::default());
            assert_eq!(found, [false, true], "{condition}");
        }
    }
}

#[test]
fn precondition_is_not_inherited_by_the_completion_of_an_upload() {
    let required = json!({ "Null": { "s3:if-none-match": false } });
    let found = |headers| {
        let context = RequestContext { headers, ..RequestContext::default() };
        holds(&required, PUT, Scope::File("a"), &context)
    };
    let completion = RequestHeaders::default().continuing_upload();
    assert_eq!(found(completion.clone()), [false, false]);
    assert_eq!(found(completion.with(RequestKey::IfNoneMatch, Some("*"))), [true, true]);
}

#[test]
fn tag_names_are_a_set() {
    let tags = RequestTags::Known(["a", "b"].map(|it| (it.to_owned(), "1".to_owned())).into());
    for (operator, tags, expected) in [
        ("ForAllValues:StringEquals", tags.clone(), [false, false]),
        ("ForAnyValue:StringEquals", tags.clone(), [true, true]),
        ("ForAnyValue:StringNotEquals", tags.clone(), [true, true]),
        ("StringEquals", tags, [false, true]),
        ("ForAllValues:StringEquals", RequestTags::Absent, [true, true]),
        ("ForAllValues:StringEquals", RequestTags::Ambiguous, [false, true]),
    ] {
        let headers = RequestHeaders::default().with_tags(tags);
        let context = RequestContext { headers, ..RequestContext::default() };
        let condition = json!({ operator: { "s3:RequestObjectTagKeys": "a" } });
        assert_eq!(holds(&condition, PUT, Scope::File("a"), &context), expected, "{condition}");
    }
}

#[test]
fn listing_without_a_prefix_needs_an_explicit_allow() {
    for (operator, value, expected) in [
        ("StringLike", "*", [false, true]),
        ("StringLike", "a/*", [false, false]),
        ("StringNotLike", "a/*", [false, true]),
        ("StringLikeIfExists", "a/*", [true, true]),
        ("Null", "true", [true, true]),
        ("Null", "false", [false, false]),
    ] {
        let condition = json!({ operator: { "s3:prefix": value } });
        let listing = Scope::Listing(None, None);
        assert_eq!(
            holds(&condition, LIST, listing, &RequestContext::default()),
            expected,
            "{condition}"
        );
    }
}

#[test]
fn statements_about_other_services_are_skipped() {
    let tagged = json!({ "StringEquals": { "aws:ResourceTag/team": "${aws:PrincipalTag/team}" } });
    for mut other in [
        json!({ "Action": "admin:*" }),
        json!({ "Action": ["kms:Decrypt", "glue:Get*"], "Resource": "*", "Condition": tagged }),
        json!({ "Action": ["s3tables:*", "sts:TagSession"], "Resource": "*", "Condition": tagged }),
        json!({ "NotAction": ["s3:*", "sts:*"], "Resource": "*", "Condition": tagged }),
        json!({ "Action": "*", "Resource": "arn:aws:kms:*:1:key/*", "Condition": tagged }),
        json!({ "Action": "s3:*", "Resource": "arn:aws:s3:eu-west-1:1:accesspoint/a/object/*" }),
    ] {
        for effect in ["Allow", "Deny"] {
            other["Effect"] = json!(effect);
            let policy = read(&json!([other, everything()])).unwrap();
            let names: Vec<_> = policy.statements.iter().map(|it| &*it.name).collect();
            assert_eq!(names, ["ana/2"], "{other}");
        }
    }
}

#[test]
fn unenforceable_policy_is_rejected_with_its_location() {
    let condition = |operator: &str, key: &str, value: &str| {
        (json!({ "Condition": { operator: { key: value } } }), format!("{operator}.{key}: "))
    };
    let field = |name: &str, value: &str| (json!({ name: value }), format!("Statement.{name}: "));
    for (change, location) in [
        condition("StringEquals", "aws:SourceVpce", "vpce-1"),
        condition("StringEquals", "s3:ExistingObjectTags/team", "red"),
        condition("BoolIfExists", "aws:MultiFactorAuthPresent", "false"),
        condition("StringEqual", "s3:prefix", "a"),
        condition("NullIfExists", "s3:prefix", "true"),
        condition("StringEquals", "aws:SourceIp", "10.0.0.1"),
        condition("Bool", "aws:SecureTransport", "no"),
        condition("NumericLessThan", "s3:TlsVersion", "1.3"),
        condition("DateLessThan", "aws:CurrentTime", "2030-02-30"),
        condition("DateLessThan", "aws:CurrentTime", "20300101"),
        condition("NumericLessThan", "aws:EpochTime", "NaN"),
        condition("StringLike", "s3:prefix", "${aws:PrincipalTag/team}/*"),
        field("NotAction", "s3:GetObject"),
        field("NotResource", "*"),
        field("Principal", "*"),
    ] {
        let mut statement = everything();
        statement.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let error = read(&statement).unwrap_err().to_string();
        assert!(error.contains(&location), "{error}");
    }
    let vague = json!({ "Effect": "Allow", "Action": "*", "NotResource": "arn:aws:s?:::lake/*" });
    assert!(read(&vague).is_err());
}

#[test]
fn alternative_names_do_not_bypass_not_resource() {
    let but = |name| {
        read(&json!({ "Effect": "Allow", "Action": "s3:*", "NotResource": arn(name) })).unwrap()
    };
    assert!(may(&but("lake/a/secret/*"), GET, Scope::File("a//open")));
    for key in ["a/secret/x", "a//secret/x", "/a/secret/x", "a\\secret/x", "b\\..\\a/secret/x"] {
        assert!(!may(&but("lake/a/secret/*"), GET, Scope::File(key)), "{key}");
    }
    let context = RequestContext::default();
    let in_may = |policy: Policy| {
        let request = AccessRequest { action: GET, mount: "lake", scope: Scope::File("a") };
        policy
            .evaluate(&request, PolicyEnvironment { snapshot: Some("lake--may"), ..on(&context) })
            .allowed
    };
    assert_eq!(["lake@may/*", "lake/*", "lake@june/*"].map(but).map(in_may), [false, false, true]);
    let fence = json!({ "Effect": "Deny", "Action": "*", "NotResource": arn("lake/*") });
    assert!(in_may(read(&json!([everything(), fence])).unwrap()));
}

#[test]
fn negated_allow_does_not_grant_assume_role() {
    let assumes = |statements: Value| {
        let request = AccessRequest { action: ASSUME, mount: ":role/admin", scope: Scope::Mount };
        read(&statements).unwrap().authorize(&request, &RequestContext::default(), NOW).allowed
    };
    assert!(!assumes(json!({ "Effect": "Allow", "NotAction": DELETE, "Resource": "*" })));
    for (excluded, expected) in [
        ("arn:aws:s3:::lake/*", false),
        ("arn:aws:iam::1:user/bob", false),
        ("arn:aws:iam::1:role/admin", false),
        ("arn:aws:iam::1:role/staff/admin", false),
        ("arn:aws:iam::1:role/root", true),
    ] {
        let statement = json!({ "Effect": "Allow", "Action": "*", "NotResource": excluded });
        assert_eq!(assumes(statement), expected, "{excluded}");
    }
    let all = json!({ "Effect": "Allow", "Action": "*", "Resource": "*" });
    assert!(assumes(all.clone()));
    assert!(!assumes(json!([all, { "Effect": "Deny", "NotAction": "s3:*", "Resource": "*" }])));
}

#[test]
fn a_variable_without_a_value_matches_nothing() {
    let home = |name| {
        let statement = json!({ "Effect": "Allow", "Action": GET, "Resource": arn(name) });
        let policy = Policy::parse(&json!({ "Statement": statement }).to_string(), "", "session");
        may(&policy.unwrap(), GET, Scope::File("guest/a"))
    };
    assert!(!home("lake/${aws:userid}*") && home("lake/${aws:userid, 'guest'}/*"));
}

#[test]
fn only_paths_to_deny_exceptions_are_visible() {
    let policy = read(&json!([
        everything(),
        { "Effect": "Deny", "Action": "*", "NotResource": [arn("lake"), arn("lake/t/ana/*.csv")] },
        { "Effect": "Deny", "Action": LIST, "Resource": "*",
          "Condition": { "StringNotLike": { "s3:prefix": "pub/lic/*" } } },
    ]));
    let policy = policy.unwrap();
    let context = RequestContext::default();
    let shown = |directory: &&str| policy.has_access_below("lake", directory, on(&context));
    assert!(["", "t/", "t/ana/", "t/ana/deep/", "pub/", "pub/lic/"].iter().all(shown));
    assert!(!["t/bob/", "x/", "pub/x/"].iter().any(shown));
    assert!(!policy.has_access_below("other", "", on(&context)));
}

/// A statement in the reference model: its effect, actions and resources. Actions and resources
/// each have a negation flag.
type Model = (bool, (bool, Vec<&'static str>), (bool, Vec<String>));

fn model_statement() -> impl Strategy<Value = Model> {
    let actions = vec(select(&["s3:*", "s3:Get*", PUT, "s3:*Object", "kms:*"][..]), 1..3);
    let resources = vec("lake/(a/|b/|\\*/){0,2}(\\*|a|\\?)", 1..3);
    (any::<bool>(), (any::<bool>(), actions), (any::<bool>(), resources))
}

fn glob(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern, text) {
        ([b'*', rest @ ..], _) => (0..=text.len()).any(|at| glob(rest, &text[at..])),
        ([one, rest @ ..], [other, more @ ..]) => [*other, b'?'].contains(one) && glob(rest, more),
        _ => pattern.is_empty() && text.is_empty(),
    }
}

fn model_allows(statements: &[Model], action: &str, key: &str) -> bool {
    let resource = format!("lake/{key}");
    let applying = statements.iter().filter(|(_, actions, resources)| {
        actions.1.iter().any(|it| glob(it.as_bytes(), action.as_bytes())) != actions.0
            && resources.1.iter().any(|it| glob(it.as_bytes(), resource.as_bytes())) != resources.0
    });
    applying.map(|it| it.0).reduce(|one, other| one && other).unwrap_or(false)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default()
    })]
    #[test]
    fn negations_agree_with_a_model(statements in vec(model_statement(), 1..4)) {
        let documents = statements.iter().map(|(allows, actions, resources)| {
            let not = |is_negated| if is_negated { "Not" } else { "" };
            let arns: Vec<_> = resources.1.iter().map(|it| arn(it)).collect();
            json!({
                "Effect": if *allows { "Allow" } else { "Deny" },
                format!("{}Action", not(actions.0)): actions.1,
                format!("{}Resource", not(resources.0)): arns,
            })
        });
        let no_listing = json!({ "Effect": "Deny", "Action": LIST, "Resource": "*" });
        let policy = read(&documents.chain([no_listing]).collect()).unwrap();
        let steps = ["", "a/", "b/", "z/"];
        let directories = steps.map(|one| steps.map(|other| [one, other].concat())).concat();
        for directory in ["", "a/", "b/", "a/b/"] {
            let below = |it| ["a", "z", "zz"].map(|name| format!("{directory}{it}{name}"));
            let keys: Vec<_> = directories.iter().flat_map(below).collect();
            let mut has_permission = false;
            for action in [GET, PUT, DELETE] {
                let may_all = may(&policy, action, Scope::Prefix(directory));
                for key in &keys {
                    let expected = model_allows(&statements, action, key);
                    assert_eq!(may(&policy, action, Scope::File(key)), expected, "{action} {key}");
                    assert!(expected || !may_all, "{action}: all of {directory}, but not {key}");
                    has_permission |= expected;
                }
            }
            let context = RequestContext::default();
            let is_shown = policy.has_access_below("lake", directory, on(&context));
            assert!(has_permission || !is_shown, "{directory} is visible without permission");
        }
    }
}
