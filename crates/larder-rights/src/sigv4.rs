// SPDX-License-Identifier: Apache-2.0
//! Verifies AWS Signature Version 4, for the S3 fast path and for the HTTP API.
//!
//! It accepts only requests that are already in canonical form: path and query encoded exactly as
//! they are signed, and each signed header sent once. Every accepted request is therefore
//! unambiguous. The S3 front end passes all other requests to s3s, which also verifies streamed
//! bodies and forms.
//!
//! Source: AWS General Reference, Signature Version 4, "Authenticating Requests: Using the
//! Authorization Header" and "Using Query Parameters".

use std::borrow::Cow;

use larder_core::UnixMillis;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use ring::{
    digest::{SHA256, digest},
    hmac::{self, HMAC_SHA256},
};
use time::{Date, Month, Time, UtcDateTime};

/// The scheme of the `Authorization` header.
pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The placeholder hash for a body that the signature does not cover.
pub const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";
/// The parameter that holds the signature of a presigned URL.
pub const SIGNATURE_PARAMETER: &str = "X-Amz-Signature";
/// The maximum lifetime of a presigned URL in seconds: one week, as in S3.
pub const EXPIRES_MAX: u64 = 604_800;
/// The maximum clock skew between client and server in seconds, as in S3.
const SKEW_MAX: u64 = 15 * 60;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The parts of a request that a signature covers, and the service that it must be signed for.
#[derive(Debug)]
pub struct Request<'a, H> {
    /// The service in the credential scope, such as `s3`.
    pub service: &'a str,
    /// The HTTP method.
    pub method: &'a str,
    /// The path, percent-encoded.
    pub path: &'a str,
    /// The query, percent-encoded; empty if there is none.
    pub query: &'a str,
    /// Looks up a header by its lowercase name; `None` unless it was sent exactly once.
    pub header: H,
}

/// A well-formed, unexpired signature that has yet to be verified with a key.
#[derive(Debug)]
pub struct Signature<'a> {
    /// The access key and the scope.
    credential: Cow<'a, str>,
    signed_headers: Cow<'a, str>,
    string_to_sign: String,
    value: [u8; 32],
}

/// A signing key, derived from a secret for one date, region and service.
#[derive(Debug)]
pub struct SigningKey(hmac::Key);

/// Why a signature is rejected before any key is looked up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The signature can't be parsed or is for another service, or the request is not in canonical
    /// form.
    Malformed,
    /// The signature has expired, or its date is missing or too far from the current time.
    Expired,
}

/// The fields of an `Authorization` header or a presigned URL.
struct RawSignature<'a> {
    credential: Cow<'a, str>,
    signed_headers: Cow<'a, str>,
    instant: &'a str,
    signature: &'a str,
}

impl<'a, H: Fn(&str) -> Option<&'a str>> Request<'a, H> {
    /// Reads the signature in the `Authorization` header. `payload` is the SHA-256 of the body in
    /// hexadecimal, or [`UNSIGNED_PAYLOAD`].
    ///
    /// # Errors
    /// A [`Rejection`] if no key could make the request valid.
    pub fn header_signature(
        &self,
        payload: &str,
        now: UnixMillis,
    ) -> Result<Signature<'a>, Rejection> {
        let fields = self.canonical_header("authorization").and_then(authorization_fields);
        let [credential, signed_headers, signature] = fields.ok_or(Rejection::Malformed)?;
        let is_current =
            |it: &&str| seconds(it).is_some_and(|it| it.abs_diff(now.0 / 1000) <= SKEW_MAX);
        let instant = self.canonical_header("x-amz-date").filter(is_current);
        let instant = instant.ok_or(Rejection::Expired)?;
        let credential = credential.into();
        let signed_headers = signed_headers.into();
        let unparsed = RawSignature { credential, signed_headers, instant, signature };
        self.signature(unparsed, payload).ok_or(Rejection::Malformed)
    }

    /// Reads the signature of a presigned URL. `harmless` is the only query parameter allowed
    /// besides those of the signature, and is given as `name=value`.
    ///
    /// # Errors
    /// A [`Rejection`] if no key could make the request valid.
    pub fn query_signature(
        &self,
        harmless: &str,
        now: UnixMillis,
    ) -> Result<Signature<'a>, Rejection> {
        let fields = query_fields(self.query, harmless).filter(|it| it[0] == ALGORITHM);
        let [_, credential, instant, expires, signed_headers, signature] =
            fields.ok_or(Rejection::Malformed)?;
        let expires = expires.parse().ok().filter(|it| (1..=EXPIRES_MAX).contains(it));
        let (signed_at, expires) = seconds(instant).zip(expires).ok_or(Rejection::Malformed)?;
        if !(-SKEW_MAX.cast_signed()..expires.cast_signed()).contains(&(now.0 / 1000 - signed_at)) {
            return Err(Rejection::Expired);
        }
        let credential: Cow<'_, str> = credential.replace("%2F", "/").into();
        // The scope is signed in decoded form.
        if credential.contains('%') {
            return Err(Rejection::Malformed);
        }
        let signed_headers = signed_headers.replace("%3B", ";").into();
        let unparsed = RawSignature { credential, signed_headers, instant, signature };
        self.signature(unparsed, UNSIGNED_PAYLOAD).ok_or(Rejection::Malformed)
    }

    fn signature(&self, unparsed: RawSignature<'a>, payload: &str) -> Option<Signature<'a>> {
        let RawSignature { credential, signed_headers, instant, signature } = unparsed;
        let (_, scope) = credential.split_once('/')?;
        let mut words = scope.split('/');
        let date = words.next()?;
        let region = words.next()?;
        let rest = (words.next()?, words.next()?, words.next());
        if rest != (self.service, "aws4_request", None)
            || instant.get(..8) != Some(date)
            || region.is_empty()
        {
            return None;
        }
        let string_to_sign =
            string_to_sign(instant, scope, &self.canonical(&signed_headers, payload)?);
        Some(Signature { credential, signed_headers, string_to_sign, value: from_hex(signature)? })
    }

    /// Builds the canonical request. Returns `None` if the request was not sent in canonical form,
    /// or if the `Host` header is not signed.
    fn canonical(&self, signed_headers: &str, payload: &str) -> Option<String> {
        let mut text = String::with_capacity(512);
        text.push_str(self.method);
        text.push('\n');
        text.push_str(Some(self.path).filter(|path| is_encoded(path, true))?);
        text.push('\n');
        push_query(&mut text, self.query)?;
        text.push('\n');
        let mut last = "";
        let mut has_host = false;
        for name in signed_headers.split(';') {
            let is_legal = |c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
            // Reject a signed `authorization` header, because s3s leaves it out of the canonical
            // request and would compute a different signature.
            if name <= last || !name.bytes().all(is_legal) || name == "authorization" {
                return None;
            }
            for part in [name, ":", self.canonical_header(name)?, "\n"] {
                text.push_str(part);
            }
            has_host |= name == "host";
            last = name;
        }
        for part in ["\n", signed_headers, "\n", payload] {
            text.push_str(part);
        }
        has_host.then_some(text)
    }

    /// The value of a header, if it has no white space that signing would remove.
    fn canonical_header(&self, name: &str) -> Option<&'a str> {
        (self.header)(name).filter(|value| value.trim() == *value && !value.contains("  "))
    }
}

impl Signature<'_> {
    /// The access key and the scope. Signatures with equal credentials share a [`SigningKey`].
    pub fn credential(&self) -> &str {
        &self.credential
    }

    /// The access key that claims to have signed.
    pub fn access_key(&self) -> &str {
        self.credential.split('/').next().unwrap_or_default()
    }

    /// The lowercase names of the headers that the signature covers.
    pub fn signed_headers(&self) -> impl Iterator<Item = &str> {
        self.signed_headers.split(';')
    }

    /// Derives the key for this signature's scope, which takes four HMACs.
    pub fn signing_key(&self, secret: &str) -> SigningKey {
        let first = [b"AWS4", secret.as_bytes()].concat();
        let scope = self.credential.split('/').skip(1);
        let key = scope.fold(first, |key, word| signing(&key, word).as_ref().to_vec());
        SigningKey(hmac::Key::new(HMAC_SHA256, &key))
    }

    /// Whether `key` made this signature. Compares in constant time.
    pub fn is_signed_by(&self, key: &SigningKey) -> bool {
        hmac::verify(&key.0, self.string_to_sign.as_bytes(), &self.value).is_ok()
    }
}

/// Returns the SHA-256 of a body in hexadecimal, as used in a canonical request.
pub fn payload_hash(body: &[u8]) -> String {
    let mut text = String::with_capacity(64);
    push_sha256(&mut text, body);
    text
}

/// Converts a query to its canonical encoding, for servers that have no fallback verifier.
pub fn normalize_query(query: &str) -> String {
    let encode = |text: &str| {
        let bytes: Vec<u8> = percent_decode_str(&text.replace('+', " ")).collect();
        percent_encode(&bytes, RESERVED).to_string()
    };
    let pairs = query.split_terminator('&').map(|it| it.split_once('=').unwrap_or((it, "")));
    let pairs = pairs.map(|(name, value)| format!("{}={}", encode(name), encode(value)));
    pairs.collect::<Vec<_>>().join("&")
}

/// The credential, signed headers and signature of an `Authorization` header.
fn authorization_fields(header: &str) -> Option<[&str; 3]> {
    let mut parts = header.strip_prefix(ALGORITHM)?.strip_prefix(' ')?.split(',');
    let mut part = |name| parts.next()?.trim_start_matches(' ').strip_prefix(name);
    let fields = [part("Credential=")?, part("SignedHeaders=")?, part("Signature=")?];
    parts.next().is_none().then_some(fields)
}

/// The algorithm, credential, date, lifetime, signed headers and signature of a presigned URL.
fn query_fields<'a>(query: &'a str, harmless: &str) -> Option<[&'a str; 6]> {
    const NAMES: [&str; 6] = [
        "X-Amz-Algorithm",
        "X-Amz-Credential",
        "X-Amz-Date",
        "X-Amz-Expires",
        "X-Amz-SignedHeaders",
        SIGNATURE_PARAMETER,
    ];
    let mut found = [""; 6];
    for pair in query.split('&').filter(|pair| *pair != harmless) {
        let (name, value) = pair.split_once('=')?;
        let index = NAMES.iter().position(|known| *known == name)?;
        if value.is_empty() || !std::mem::replace(&mut found[index], value).is_empty() {
            return None;
        }
    }
    found.iter().all(|value| !value.is_empty()).then_some(found)
}

/// Parses a timestamp such as `20130524T000000Z` into Unix seconds.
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

/// Appends the query parameters, sorted by name.
fn push_query(text: &mut String, query: &str) -> Option<()> {
    if query.is_empty() {
        return Some(());
    }
    let pairs: Option<Vec<(&str, &str)>> = query.split('&').map(|it| it.split_once('=')).collect();
    let mut pairs = pairs?;
    pairs.retain(|(name, _)| *name != SIGNATURE_PARAMETER);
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

/// Returns whether `text` is canonically percent-encoded, meaning that all reserved characters and
/// no others are escaped. Set `slashes` for a path, where `/` must not be escaped.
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
                    // Reject an encoded slash in a path, because clients disagree on how to sign
                    // it.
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
    push_sha256(&mut text, canonical.as_bytes());
    text
}

fn push_sha256(text: &mut String, bytes: &[u8]) {
    for byte in digest(&SHA256, bytes).as_ref() {
        for digit in [byte >> 4, byte & 15] {
            text.push(char::from(b"0123456789abcdef"[usize::from(digit)]));
        }
    }
}

fn signing(key: &[u8], text: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(HMAC_SHA256, key), text.as_bytes())
}

/// Decodes 64 lowercase hexadecimal digits.
fn from_hex(text: &str) -> Option<[u8; 32]> {
    // Branchless, because the digits of a signature defeat branch prediction.
    let digit = |c: u8| (c & 15) + 9 * (c >> 6);
    let mut bytes = [0; 32];
    let is_hex = text.bytes().fold(true, |all, c| all & matches!(c, b'0'..=b'9' | b'a'..=b'f'));
    if text.len() != 64 || !is_hex {
        return None;
    }
    for (byte, [high, low]) in bytes.iter_mut().zip(text.as_bytes().as_chunks().0) {
        *byte = digit(*high) << 4 | digit(*low);
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_encoding_is_accepted() {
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
        push_query(&mut text, "prefix=a%2Fb&list-type=2&a=").expect("the query is canonical");
        assert_eq!(text, "a=&list-type=2&prefix=a%2Fb");
        assert_eq!(
            push_query(&mut text, "location"),
            None,
            "a parameter without a value is left to s3s"
        );
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        assert_eq!(seconds("20130524T000000Z"), Some(1_369_353_600));
        for wrong in ["20131324T000000Z", "20130532T000000Z", "20130524T240000Z", "20130524"] {
            assert_eq!(seconds(wrong), None, "{wrong}");
        }
    }

    /// `get-vanilla-query-order-key-case` of Amazon's test suite for Signature Version 4.
    #[test]
    fn a_signature_is_valid_for_one_service_time_and_secret() {
        const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 \
            Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, \
            SignedHeaders=host;x-amz-date, \
            Signature=b97d918cfa904a5beff61c982a1b6f458b799221646efd99d3219ec94cdf2500";
        let verify = |service, query, seconds_later: i64, secret| {
            let header = |name: &str| match name {
                "authorization" => Some(AUTHORIZATION),
                "host" => Some("example.amazonaws.com"),
                "x-amz-date" => Some("20150830T123600Z"),
                _ => None,
            };
            let query = normalize_query(query);
            let request = Request { service, method: "GET", path: "/", query: &query, header };
            let now = UnixMillis((1_440_938_160 + seconds_later) * 1000);
            let signature = request.header_signature(&payload_hash(b""), now)?;
            Ok(signature.is_signed_by(&signature.signing_key(secret)))
        };
        let query = "Param2=value2&Param1=%76alue1";
        let secret = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
        assert_eq!(verify("service", query, 0, secret), Ok(true));
        assert_eq!(verify("service", query, 0, "another"), Ok(false));
        assert_eq!(verify("service", "Param1=value1", 0, secret), Ok(false));
        assert_eq!(verify("s3", query, 0, secret), Err(Rejection::Malformed));
        assert_eq!(verify("service", query, 901, secret), Err(Rejection::Expired));
    }
}
