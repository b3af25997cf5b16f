// SPDX-License-Identifier: Apache-2.0
//! The signatures of plain reads, checked without deriving the signing key anew.
//!
//! Nearly all requests of readers have one shape: no body, signed in the header or by a presigned
//! URL, path and query written as they are signed. Their signing key is the same all day, so it is
//! kept, where s3s derives it at each request by four HMACs; at 4 KiB that and the rest of s3s's
//! way is a fifth of what a reply costs.
//!
//! The only answer given here is "surely good, and by this key". Whatever is not known, not of that
//! shape or wrong goes to s3s, which judges it anew and words the refusal: so nobody is refused by
//! a mistake made here, and all that could be wrong is to find something good that is not.
//!
//! Source: AWS General Reference, Signature Version 4, "Authenticating Requests: Using the
//! Authorization Header" and "Using Query Parameters".

use std::{fmt, sync::Arc};

use larder_client::Principal;
use larder_core::{KeyPair, UnixMillis};
use quick_cache::sync::Cache;
use ring::{
    digest::{SHA256, digest},
    hmac::{self, HMAC_SHA256},
};
use time::{Date, Month, Time, UtcDateTime};

use crate::{
    fields::{Fields, each_is},
    keys::{Keys, TOKEN},
};

/// How far the clocks of two machines may be apart, in seconds; as at S3.
const SKEW_MAX: u64 = 15 * 60;
/// Signing keys that are kept: one for each access key, day and region.
const SIGNERS_MAX: usize = 8_192;
/// What requests without a body say of it: the hash of nothing, or that they do not.
const PAYLOADS: [&str; 2] =
    ["e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855", "UNSIGNED-PAYLOAD"];
/// The one parameter that means nothing: some SDKs name the operation they mean.
pub(crate) const IDLE_QUERY: &str = "x-id=GetObject";
const OWN_PREFIX: &str = "x-amz-";
const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// Seconds a presigned URL may be valid at most: a week, as at S3.
pub(crate) const EXPIRES_MAX: u64 = 604_800;
/// The parameter that a presigned URL's signature does not cover.
const PRESIGNED: &str = "X-Amz-Signature";

/// Tells good signatures of plain reads.
pub(crate) struct Signatures {
    keys: Keys,
    /// Whether a request without a signature is as good.
    anonymous: bool,
    signers: Cache<String, Arc<Signer>>,
}

/// Everything of a request that its signature covers or that makes it a plain read.
pub(crate) struct Signable<'a, F> {
    pub(crate) method: &'a str,
    /// Percent-encoded, as it was sent.
    pub(crate) path: &'a str,
    /// The same; empty when there is none.
    pub(crate) query: &'a str,
    pub(crate) fields: &'a F,
    /// Whether the request has no body.
    pub(crate) empty: bool,
}

/// What a key signs with on one day in one region.
struct Signer {
    principal: Principal,
    token: Option<String>,
    /// Of the named keys, when it was looked up.
    edition: u64,
    key: hmac::Key,
}

/// An `Authorization` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Authorization<'a> {
    /// Access key and scope.
    credential: &'a str,
    access_key: &'a str,
    /// Day, region, service and the word at the end: what stands behind the access key.
    scope: &'a str,
    date: &'a str,
    region: &'a str,
    signed_headers: &'a str,
    signature: [u8; 32],
}

impl Signatures {
    pub(crate) fn new(keys: Keys, anonymous: bool) -> Self {
        Self { keys, anonymous, signers: Cache::new(SIGNERS_MAX) }
    }

    /// Who signed a plain read. `None` says nothing.
    pub(crate) fn signer(
        &self,
        request: &Signable<'_, impl Fields>,
        now: UnixMillis,
    ) -> Option<Principal> {
        if is_presigned(request.query) {
            return self.judge_presigned(request, now);
        }
        self.judge(request, now)
    }

    /// Whether nobody signed a plain read without parameters, and nobody needs to. No signature
    /// says then which host and path are meant, so there must be no doubt.
    pub(crate) fn needs_none(&self, request: &Signable<'_, impl Fields>) -> bool {
        let named = ["authorization", "x-amz-security-token"];
        let is_clear = request.fields.count("host") == 1 && !request.path.contains('#');
        self.anonymous && is_clear && named.iter().all(|name| request.fields.count(name) == 0)
    }

    fn judge(&self, request: &Signable<'_, impl Fields>, now: UnixMillis) -> Option<Principal> {
        if !request.empty || !matches!(request.method, "GET" | "HEAD") {
            return None;
        }
        let authorization = Authorization::parse(only(request.fields, "authorization")?)?;
        let instant = only(request.fields, "x-amz-date")?;
        let skew = seconds(instant)?.abs_diff(now.0 / 1000);
        if !instant.starts_with(authorization.date) || skew > SKEW_MAX {
            return None;
        }
        let payload = only(request.fields, "x-amz-content-sha256")?;
        if !PAYLOADS.contains(&payload) {
            return None;
        }
        let canonical = canonical(request, authorization.signed_headers, payload)?;
        let text = string_to_sign(instant, authorization.scope, &canonical);
        self.verify(&authorization, text.as_bytes(), request.fields.one(TOKEN), now)
    }

    fn judge_presigned(
        &self,
        request: &Signable<'_, impl Fields>,
        now: UnixMillis,
    ) -> Option<Principal> {
        if !request.empty || !matches!(request.method, "GET" | "HEAD") {
            return None;
        }
        let [algorithm, credential, instant, expires, signed_headers, signature] =
            presigned(request.query)?;
        let (credential, signed_headers) =
            (credential.replace("%2F", "/"), signed_headers.replace("%3B", ";"));
        let authorization = Authorization::of(&credential, &signed_headers, signature)?;
        let (begun, expires) = (seconds(instant)?, expires.parse::<u64>().ok()?);
        let age = now.0 / 1000 - begun;
        let is_valid = age >= -SKEW_MAX.cast_signed()
            && (1..=EXPIRES_MAX).contains(&expires)
            && age < expires.cast_signed();
        if algorithm != ALGORITHM || !instant.starts_with(authorization.date) || !is_valid {
            return None;
        }
        let canonical = canonical(request, authorization.signed_headers, PAYLOADS[1])?;
        let text = string_to_sign(instant, authorization.scope, &canonical);
        self.verify(&authorization, text.as_bytes(), request.fields.one(TOKEN), now)
    }

    fn verify(
        &self,
        authorization: &Authorization<'_>,
        text: &[u8],
        token: Option<&str>,
        now: UnixMillis,
    ) -> Option<Principal> {
        let edition = self.keys.rights.edition();
        let known = self.signers.get(authorization.credential);
        if let Some(known) =
            known.filter(|it| it.edition == edition && it.token.as_deref() == token)
        {
            hmac::verify(&known.key, text, &authorization.signature).ok()?;
            let is_over =
                matches!(&known.principal, Principal::Holder(_, it) if it.is_expired(now));
            return (!is_over).then(|| known.principal.clone());
        }
        let pair = self.keys.pair(authorization.access_key)?;
        let key = derive(&pair, authorization);
        hmac::verify(&key, text, &authorization.signature).ok()?;
        // Kept only once it proved good: strangers can't fill the place with days and regions.
        let principal = self.keys.principal(&pair, token, now).ok()?;
        let signer =
            Signer { principal: principal.clone(), token: token.map(str::to_owned), edition, key };
        self.signers.insert(authorization.credential.to_owned(), Arc::new(signer));
        Some(principal)
    }
}

fn derive(pair: &KeyPair, authorization: &Authorization<'_>) -> hmac::Key {
    let first = signing(&[b"AWS4", pair.secret_access_key.as_bytes()].concat(), authorization.date);
    let region = signing(first.as_ref(), authorization.region);
    let service = signing(region.as_ref(), "s3");
    hmac::Key::new(HMAC_SHA256, signing(service.as_ref(), "aws4_request").as_ref())
}

impl fmt::Debug for Signatures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signatures").field("keys", &self.keys).finish_non_exhaustive()
    }
}

impl<'a> Authorization<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.strip_prefix(ALGORITHM)?.strip_prefix(' ')?.split(',');
        let mut part = |name| parts.next()?.trim_start_matches(' ').strip_prefix(name);
        let credential: &str = part("Credential=")?;
        let signed_headers = part("SignedHeaders=")?;
        let signature = part("Signature=")?;
        let sound = parts.next().is_none();
        Self::of(credential, signed_headers, signature).filter(|_| sound)
    }

    fn of(credential: &'a str, signed_headers: &'a str, signature: &str) -> Option<Self> {
        let signature = from_hex(signature)?;
        let (access_key, scope) = credential.split_once('/')?;
        let mut words = scope.split('/');
        let (date, region) = (words.next()?, words.next()?);
        let rest = (words.next()?, words.next()?, words.next());
        let sound = rest == ("s3", "aws4_request", None) && date.len() == 8 && !region.is_empty();
        sound.then_some(Self {
            credential,
            access_key,
            scope,
            date,
            region,
            signed_headers,
            signature,
        })
    }
}

/// The one value of a field that occurs once, written as it is signed: visible letters, with
/// single spaces within.
fn only<'a>(fields: &'a impl Fields, name: &str) -> Option<&'a str> {
    fields.one(name).filter(|value| value.trim() == *value && !value.contains("  "))
}

/// Whether the signature, if any, is in the query.
pub(crate) fn is_presigned(query: &str) -> bool {
    query.contains(PRESIGNED)
}

/// What a presigned URL says, where it says nothing else but the operation's name: algorithm,
/// credential, date, seconds that it is valid, signed headers, signature.
fn presigned(query: &str) -> Option<[&str; 6]> {
    const NAMES: [&str; 6] = [
        "X-Amz-Algorithm",
        "X-Amz-Credential",
        "X-Amz-Date",
        "X-Amz-Expires",
        "X-Amz-SignedHeaders",
        PRESIGNED,
    ];
    let mut found = [""; 6];
    for pair in query.split('&').filter(|pair| *pair != IDLE_QUERY) {
        let (name, value) = pair.split_once('=')?;
        let place = NAMES.iter().position(|known| *known == name)?;
        if !std::mem::replace(&mut found[place], value).is_empty() {
            return None;
        }
    }
    found.iter().all(|value| !value.is_empty()).then_some(found)
}

/// The time that `instant` (`20130524T000000Z`) says.
fn seconds(instant: &str) -> Option<i64> {
    let bytes = instant.as_bytes();
    let number = |range: std::ops::Range<usize>| {
        let digits = instant.get(range)?;
        digits.bytes().all(|digit| digit.is_ascii_digit()).then(|| digits.parse::<u16>().ok())?
    };
    if bytes.len() != 16 || bytes[8] != b'T' || bytes[15] != b'Z' {
        return None;
    }
    let small = |range| number(range).and_then(|number| u8::try_from(number).ok());
    let month = Month::try_from(small(4..6)?).ok()?;
    let date = Date::from_calendar_date(i32::from(number(0..4)?), month, small(6..8)?).ok()?;
    let time = Time::from_hms(small(9..11)?, small(11..13)?, small(13..15)?).ok()?;
    Some(UtcDateTime::new(date, time).unix_timestamp())
}

/// The canonical request. `None` where it is not plainly what was sent.
fn canonical(request: &Signable<'_, impl Fields>, signed: &str, payload: &str) -> Option<String> {
    let mut text = String::with_capacity(512);
    text.push_str(request.method);
    text.push('\n');
    text.push_str(Some(request.path).filter(|path| is_encoded(path, true))?);
    text.push('\n');
    push_query(&mut text, request.query)?;
    text.push('\n');
    let mut last = "";
    let mut own = 0;
    let mut host = false;
    for name in signed.split(';') {
        if name <= last || !name.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
            return None;
        }
        for part in [name, ":", only(request.fields, name)?, "\n"] {
            text.push_str(part);
        }
        own += usize::from(name.starts_with(OWN_PREFIX));
        host |= name == "host";
        last = name;
    }
    if !host || own != request.fields.count(OWN_PREFIX) {
        return None;
    }
    for part in ["\n", signed, "\n", payload] {
        text.push_str(part);
    }
    Some(text)
}

/// The parameters in the order of their names.
fn push_query(text: &mut String, query: &str) -> Option<()> {
    if query.is_empty() {
        return Some(());
    }
    let pairs: Option<Vec<(&str, &str)>> = query.split('&').map(|it| it.split_once('=')).collect();
    let mut pairs = pairs?;
    pairs.retain(|(name, _)| *name != PRESIGNED);
    pairs.sort_unstable();
    for (nth, (name, value)) in pairs.into_iter().enumerate() {
        if name.is_empty() || !is_encoded(name, false) || !is_encoded(value, false) {
            return None;
        }
        for part in [if nth == 0 { "" } else { "&" }, name, "=", value] {
            text.push_str(part);
        }
    }
    Some(())
}

/// Whether a text is percent-encoded exactly as it is signed: nothing that must be is not,
/// nothing that need not be is. `slashes` may stand as they are in a path.
fn is_encoded(text: &str, slashes: bool) -> bool {
    let plain = |c: u8| c.is_ascii_alphanumeric() || b"-._~".contains(&c);
    let digit = |c: u8| match c {
        b'0'..=b'9' => Some(c - b'0'),
        b'A'..=b'F' => Some(c - b'A' + 10),
        _ => None,
    };
    let mut rest = text.as_bytes();
    loop {
        rest = match rest {
            [] => return true,
            [b'%', high, low, rest @ ..] => match (digit(*high), digit(*low)) {
                (Some(high), Some(low)) => {
                    let decoded = high << 4 | low;
                    // An encoded slash of a path is signed in more than one way.
                    if plain(decoded) || (decoded == b'/' && slashes) {
                        return false;
                    }
                    rest
                }
                _ => return false,
            },
            [c, rest @ ..] if plain(*c) || (*c == b'/' && slashes) => rest,
            _ => return false,
        }
    }
}

fn string_to_sign(instant: &str, scope: &str, canonical: &str) -> String {
    let mut text = String::with_capacity(160);
    for part in [ALGORITHM, "\n", instant, "\n", scope, "\n"] {
        text.push_str(part);
    }
    for byte in digest(&SHA256, canonical.as_bytes()).as_ref() {
        for digit in [byte >> 4, byte & 15] {
            text.push(char::from(b"0123456789abcdef"[usize::from(digit)]));
        }
    }
    text
}

fn signing(key: &[u8], text: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(HMAC_SHA256, key), text.as_bytes())
}

/// Reads 64 digits in small letters.
fn from_hex(text: &str) -> Option<[u8; 32]> {
    // Without a branch: the digits of a signature can't be foreseen.
    let digit = |c: u8| (c & 15) + 9 * (c >> 6);
    let mut bytes = [0; 32];
    if text.len() != 64 || !each_is(text.as_bytes(), |c| matches!(c, b'0'..=b'9' | b'a'..=b'f')) {
        return None;
    }
    for (byte, [high, low]) in bytes.iter_mut().zip(text.as_bytes().as_chunks().0) {
        *byte = digit(*high) << 4 | digit(*low);
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue};

    use super::*;
    use crate::fields::Lines;

    /// The first example of the source ("GET Object").
    const SIGNATURE: &str = "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";

    struct Example {
        method: &'static str,
        path: &'static str,
        query: &'static str,
        headers: Vec<(&'static str, String)>,
        empty: bool,
        now: UnixMillis,
    }

    impl Example {
        fn new() -> Self {
            let authorization = format!(
                "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/\
                 aws4_request,SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,\
                 Signature={SIGNATURE}"
            );
            Self {
                method: "GET",
                path: "/test.txt",
                query: "",
                headers: vec![
                    ("host", "examplebucket.s3.amazonaws.com".into()),
                    ("range", "bytes=0-9".into()),
                    ("x-amz-content-sha256", PAYLOADS[0].into()),
                    ("x-amz-date", "20130524T000000Z".into()),
                    ("authorization", authorization),
                ],
                empty: true,
                now: UnixMillis(1_369_353_600_000),
            }
        }

        fn with(mut self, name: &'static str, value: &str) -> Self {
            self.headers.retain(|(known, _)| *known != name);
            self.headers.push((name, value.to_owned()));
            self
        }

        fn authorized(self, old: &str, new: &str) -> Self {
            let value = self.headers.iter().find(|(name, _)| *name == "authorization");
            let value = value.expect("the example has one").1.replacen(old, new, 1);
            self.with("authorization", &value)
        }

        fn is_good(&self) -> bool {
            let mut keys = Keys::new();
            let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
            keys.insert("AKIAIOSFODNN7EXAMPLE", secret.into()).expect("legal");
            keys.insert("OTHER", "another".into()).expect("legal");
            let signatures = Signatures::new(keys, false);
            let mut headers = HeaderMap::new();
            for (name, value) in &self.headers {
                headers.append(*name, HeaderValue::from_str(value).expect("legal"));
            }
            let Self { method, path, query, empty, .. } = *self;
            let request = Signable { method, path, query, fields: &headers, empty };
            let first = signatures.signer(&request, self.now).is_some();
            assert_eq!(first, signatures.signer(&request, self.now).is_some(), "with the key kept");
            let bytes: Vec<_> = self.headers.iter().map(|(name, value)| (*name, value)).collect();
            let lines: Vec<_> = bytes
                .iter()
                .map(|(name, value)| httparse::Header { name, value: value.as_bytes() })
                .collect();
            let fields = Lines(&lines);
            let request = Signable { method, path, query, fields: &fields, empty };
            assert_eq!(first, signatures.signer(&request, self.now).is_some(), "as it came in");
            let kept = signatures.signers.len();
            assert_eq!(kept, usize::from(first), "kept once it proved good");
            first
        }
    }

    #[test]
    fn the_published_example_is_good() {
        assert!(Example::new().is_good());
        let spaced = Example::new().authorized(",SignedHeaders", ", SignedHeaders");
        assert!(spaced.is_good());
        let late = Example { now: UnixMillis(1_369_353_600_000 + 899_000), ..Example::new() };
        assert!(late.is_good());
    }

    #[test]
    fn whatever_is_changed_is_not_found_good() {
        let examples = [
            Example { method: "HEAD", ..Example::new() },
            Example { method: "PUT", ..Example::new() },
            Example { path: "/test.tx", ..Example::new() },
            Example { query: "a=b", ..Example::new() },
            Example { path: "/test%2Etxt", ..Example::new() },
            Example { empty: false, ..Example::new() },
            Example { now: UnixMillis(1_369_353_600_000 + 901_000), ..Example::new() },
            Example { now: UnixMillis(1_369_353_600_000 - 901_000), ..Example::new() },
            Example::new().with("host", "examplebucket.s3.amazonaws.org"),
            Example::new().with("range", "bytes=0-8"),
            Example::new().with("range", "bytes=0-9 "),
            Example::new().with("x-amz-date", "20130524T000001Z"),
            Example::new().with("x-amz-date", "20130524T0000-1Z"),
            Example::new().with("x-amz-content-sha256", PAYLOADS[1]),
            Example::new().with("x-amz-security-token", "not signed"),
            Example::new().authorized(SIGNATURE, &SIGNATURE.replace('f', "e")),
            Example::new().authorized(SIGNATURE, &SIGNATURE.to_uppercase()),
            Example::new().authorized(SIGNATURE, &SIGNATURE[..62]),
            Example::new().authorized("AKIAIOSFODNN7EXAMPLE", "OTHER"),
            Example::new().authorized("AKIAIOSFODNN7EXAMPLE", "NOBODY"),
            Example::new().authorized("us-east-1", "us-east-2"),
            Example::new().authorized("20130524", "20130525"),
            Example::new().authorized("/s3/", "/sts/"),
            Example::new().authorized("host;range", "range;host"),
            Example::new().authorized("host;range", "range"),
            Example::new().authorized("host;range", "host"),
            Example::new().authorized("AWS4-", "AWS4X-"),
        ];
        for example in examples {
            assert!(!example.is_good(), "{} {:?}", example.path, example.headers);
        }
        let mut twice = Example::new();
        twice.headers.push(("range", "bytes=0-9".into()));
        assert!(!twice.is_good(), "a header given twice");
    }

    #[test]
    fn only_what_is_written_as_it_is_signed_is_plain() {
        for (text, slashes) in [("/a-b_c.d~e", true), ("a%20b%2B%C3%BC", false), ("", false)] {
            assert!(is_encoded(text, slashes), "{text}");
        }
        for (text, slashes) in [
            ("a/b", false),
            ("/a%2Fb", true),
            ("a%2f", false),
            ("a%41", false),
            ("a+b", false),
            ("a b", false),
            ("%", false),
            ("%4", false),
            ("ü", false),
        ] {
            assert!(!is_encoded(text, slashes), "{text}");
        }
        let mut text = String::new();
        push_query(&mut text, "prefix=a%2Fb&list-type=2&a=").expect("plain");
        assert_eq!(text, "a=&list-type=2&prefix=a%2Fb");
        assert_eq!(push_query(&mut text, "location"), None, "s3s knows how that is signed");
    }

    #[test]
    fn instants_have_one_spelling() {
        assert_eq!(seconds("20130524T000000Z"), Some(1_369_353_600));
        for wrong in ["20131324T000000Z", "20130532T000000Z", "20130524T240000Z", "20130524"] {
            assert_eq!(seconds(wrong), None, "{wrong}");
        }
    }

    /// The example of the source ("Using Query Parameters").
    #[test]
    fn presigned_urls() {
        const QUERY: &str = "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE\
            %2F20130524%2Fus-east-1%2Fs3%2Faws4_request&X-Amz-Date=20130524T000000Z\
            &X-Amz-Expires=86400&X-Amz-SignedHeaders=host&X-Amz-Signature=\
            aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";
        let is_good = |query: &'static str, later: i64, line: Option<&'static str>| {
            let mut example = Example { query, ..Example::new() };
            example.headers.truncate(1);
            example.headers.extend(line.map(|name| (name, "x".to_owned())));
            example.now.0 += later * 1000;
            example.is_good()
        };
        assert!(is_good(QUERY, 0, None) && is_good(QUERY, 86_399, None));
        assert!(is_good(QUERY, -899, None) && is_good(QUERY, 0, Some("user-agent")));
        assert!(!is_good(QUERY, 86_400, None) && !is_good(QUERY, -901, None));
        assert!(!is_good(QUERY, 0, Some("x-amz-request-payer")), "it is not signed");
        for (old, new) in
            [("86400", "86401"), ("=host", "=range"), ("aeee", "aeef"), ("&", "&a=b&")]
        {
            let query = QUERY.replacen(old, new, 1);
            assert!(!is_good(Box::leak(query.into_boxed_str()), 0, None), "{new}");
        }
    }
}
