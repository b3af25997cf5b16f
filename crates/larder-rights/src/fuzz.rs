// SPDX-License-Identifier: Apache-2.0
//! Fuzzing harnesses for policies and session tokens.

#[cfg(test)]
#[path = "../../../fuzz/corpus.rs"]
mod corpus;

use larder_core::{Credentials, ErrorKind, UnixMillis, crc32c};
use serde_json::{Value, json};

use crate::{
    AccessRequest, Policy, PolicyDecision, RequestContext, Scope, Transport, action,
    session::{self, Session},
};

const MOUNT: &str = "lake";
/// An access key, followed by the only token that was sealed with the secret of [`parent`].
const GENUINE: &[u8] = include_bytes!("../../../fuzz/corpus/session/valid-token");

/// Fuzzes policy evaluation. The first line of the input is an object key, and the rest is a
/// policy. Returns whether the policy parsed.
///
/// Checks three properties:
/// - The policy's decision agrees with its statements evaluated individually.
/// - Each statement agrees with a simple model of IAM.
/// - Permission for a prefix implies permission for each file below it.
pub fn policy(input: &[u8]) -> bool {
    let Some((key, text)) = str::from_utf8(input).ok().and_then(|it| it.split_once('\n')) else {
        return false;
    };
    let policy = match Policy::parse(text, "user", "p") {
        Ok(policy) => policy,
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
            return false;
        }
    };
    let document: Value = serde_json::from_str(text.trim_start_matches('\u{feff}')).expect("JSON");
    let alone =
        |statement| Policy::parse(&json!({"Statement": statement}).to_string(), "user", "p");
    let statements = items(&document["Statement"]).iter();
    let statements: Vec<_> =
        statements.map(|it| (it, alone(it).expect("the entire policy parsed"))).collect();
    let prefix = &key[..key.floor_char_boundary(key.len() / 2)];
    // Larder evaluates non-canonical keys more strictly than IAM, so compare only canonical keys
    // with the model.
    let is_plain = !key.contains(['.', '\\']) && !format!("/{key}").contains("//");
    for action in [action::GET, action::PUT, action::LIST] {
        for scope in [Scope::File(key), Scope::Prefix(prefix), Scope::Listing(Some(key), Some("/"))]
        {
            let decisions = || statements.iter().map(|(_, it)| evaluate(it, action, scope));
            let expected =
                decisions().any(|it| it.allowed) && !decisions().any(|it| it.is_explicit_deny());
            assert_eq!(evaluate(&policy, action, scope).allowed, expected, "{action} {scope:?}");
        }
        if !key.contains('.') && evaluate(&policy, action, Scope::Prefix(prefix)).allowed {
            assert!(
                evaluate(&policy, action, Scope::File(key)).allowed,
                "{action} below {prefix:?}"
            );
        }
        for (statement, alone) in statements.iter().filter(|_| is_plain) {
            let decision = evaluate(alone, action, Scope::File(key));
            let expected = applies(statement, action, &format!("arn:aws:s3:::{MOUNT}/{key}"));
            assert!(expected.is_none_or(|it| it == decision.statement.is_some()), "{statement}");
            assert!(!decision.allowed || statement["Effect"] == "Allow");
        }
    }
    true
}

fn evaluate(policy: &Policy, action: &str, scope: Scope<'_>) -> PolicyDecision {
    let address = Some([10, 0, 0, 1].into());
    let transport = Transport::Tls;
    let context = RequestContext { address, transport, ..RequestContext::default() };
    policy.authorize(
        &AccessRequest { action, mount: MOUNT, scope },
        &context,
        UnixMillis(1_700_000_000_000),
    )
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns whether IAM would apply a statement to a request; `None` if the model can't tell.
fn applies(statement: &Value, action: &str, resource: &str) -> Option<bool> {
    let selects = |field: &str, matches: &dyn Fn(&str) -> Option<bool>| {
        let negated = statement.get(format!("Not{field}"));
        let patterns = items(negated.or(statement.get(field))?).iter();
        let texts = patterns.map(|it| it.as_str().filter(|text| !text.contains(['$', '@'])));
        let found: Vec<bool> = texts.map(|text| matches(text?)).collect::<Option<_>>()?;
        Some(found.contains(&true) != negated.is_some())
    };
    let has_action = selects("Action", &|pattern| {
        Some(glob(&pattern.to_ascii_lowercase(), &action.to_ascii_lowercase()))
    })?;
    let has_resource = selects("Resource", &|pattern| {
        (pattern == "*" || pattern.starts_with("arn:aws:s3:::")).then(|| glob(pattern, resource))
    })?;
    statement.get("Condition").is_none().then_some(has_action && has_resource)
}

/// Matches wildcards by dynamic programming: `reached[n]` is true if the pattern so far matches the
/// first `n` characters.
fn glob(pattern: &str, text: &str) -> bool {
    let text: Vec<char> = text.chars().collect();
    let mut reached: Vec<bool> = (0..=text.len()).map(|count| count == 0).collect();
    for piece in pattern.chars() {
        let Some(first) = reached.iter().position(|it| *it) else { return false };
        for count in (0..=text.len()).rev() {
            reached[count] = match piece {
                '*' => count >= first,
                _ => count > 0 && reached[count - 1] && (piece == '?' || piece == text[count - 1]),
            };
        }
    }
    reached[text.len()]
}

/// Fuzzes session tokens, and returns whether a token was accepted.
///
/// The first line of the input is an access key. If the rest is a session in JSON, a token is
/// issued for that session, and must be accepted only unmodified and with its own key. Otherwise
/// the rest is treated as a token, which must be rejected unless the input equals `GENUINE`.
pub fn session(input: &[u8]) -> bool {
    let Some((access_key, rest)) = str::from_utf8(input).ok().and_then(|it| it.split_once('\n'))
    else {
        return false;
    };
    let Ok(session) = serde_json::from_str::<Session>(rest) else {
        let parent = parent(session::parent_of(access_key).unwrap_or(access_key), "secret");
        let opens = Session::open(&parent, access_key, rest).is_some();
        assert_eq!(opens, input == GENUINE);
        return opens;
    };
    let rotated = parent(access_key, "rotated");
    let parent = parent(access_key, "secret");
    let (credentials, token) = session.issue(&parent).expect("random bytes");
    let id = &*credentials.access_key_id;
    let (sibling, _) = session.issue(&parent).expect("random bytes");
    assert_eq!(session::parent_of(id), Some(access_key));
    assert_eq!(Session::open(&parent, id, &token), Some(session));
    assert_eq!(
        Session::open(&rotated, id, &token),
        None,
        "the token survived a rotation of the parent's secret"
    );
    assert_eq!(Session::open(&parent, &sibling.access_key_id, &token), None);
    assert_eq!(
        Session::open(&credentials, id, &token),
        None,
        "the session's own credentials could forge a token"
    );
    let at = crc32c(input) as usize % token.len();
    let other = if token[at..].starts_with('A') { "B" } else { "A" };
    for changed in [&token[..at], &[&token[..at], other, &token[at + 1..]].concat()] {
        assert_eq!(Session::open(&parent, id, changed), None, "a modified token was accepted");
    }
    true
}

fn parent(access_key: &str, secret: &str) -> Credentials {
    Credentials { access_key_id: access_key.into(), secret_access_key: secret.into() }
}

#[test]
fn the_corpus_passes() {
    corpus::replay("policy", policy);
    corpus::replay("session", session);
}
