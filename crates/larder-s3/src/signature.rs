// SPDX-License-Identifier: Apache-2.0
//! Fast SigV4 verification for simple reads, using cached signing keys.
//!
//! Nearly all reads have the same form: no body, a signature in the header or a presigned URL, and
//! a path and query that are already canonical. A signing key is valid for a day, so this module
//! caches it, whereas s3s derives it with four HMACs on every request. For a 4 KiB object, s3s's
//! overhead, including that derivation, is a fifth of the cost of a reply.
//!
//! This verifier only accepts; it never rejects. An unknown, unusual or invalid request goes to
//! s3s, which verifies it again and produces the error. A bug here therefore cannot lock anyone
//! out; the only risk is accepting an invalid signature. [`sigv4`] implements the algorithm.

use std::sync::Arc;

use larder_client::{
    Principal,
    rights::sigv4::{self, Signature, SigningKey},
};
use larder_core::UnixMillis;
use quick_cache::sync::Cache;

use crate::{
    fields::HeaderFields,
    keys::{AccessKeys, TOKEN},
};

/// Maximum number of cached signing keys. There is one per access key, day and region.
const SIGNERS_MAX: usize = 8_192;
/// The payload hashes of a bodiless request: the hash of an empty body, or the unsigned marker.
const EMPTY_PAYLOADS: [&str; 2] =
    ["e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855", sigv4::UNSIGNED_PAYLOAD];
/// The only query parameter known to have no effect on a read. Some SDKs add it to name the
/// operation.
pub(crate) const NOOP_QUERY: &str = "x-id=GetObject";
const AMZ_PREFIX: &str = "x-amz-";
pub(crate) const EXPIRES_MAX: u64 = sigv4::EXPIRES_MAX;

/// Verifies the signatures of simple reads without s3s.
#[derive(derive_more::Debug)]
#[debug("FastVerifier({keys:?})")]
pub(crate) struct FastVerifier {
    keys: AccessKeys,
    /// Whether unsigned requests are accepted.
    anonymous: bool,
    signers: Cache<String, Arc<CachedSigner>>,
}

/// The parts of a request that are signed or that decide whether it is a simple read.
pub(crate) struct RequestParts<'a, F> {
    pub(crate) method: &'a str,
    /// The percent-encoded path, as sent.
    pub(crate) path: &'a str,
    /// The percent-encoded query, as sent; empty if there is none.
    pub(crate) query: &'a str,
    pub(crate) fields: &'a F,
    /// Whether the request has no body.
    pub(crate) empty: bool,
}

/// The cached signing key and principal for one access key, day and region.
struct CachedSigner {
    principal: Principal,
    token: Option<String>,
    /// The generation counter of the named access keys when this entry was cached, used to detect
    /// key changes.
    generation: u64,
    key: SigningKey,
}

impl FastVerifier {
    pub(crate) fn new(keys: AccessKeys, anonymous: bool) -> Self {
        Self { keys, anonymous, signers: Cache::new(SIGNERS_MAX) }
    }

    /// Returns the principal that signed a simple read. `None` does not mean that the signature is
    /// invalid, only that s3s must verify it.
    pub(crate) fn signer(
        &self,
        request: &RequestParts<'_, impl HeaderFields>,
        now: UnixMillis,
    ) -> Option<Principal> {
        let RequestParts { method, path, query, fields, empty } = *request;
        if !empty || !matches!(method, "GET" | "HEAD") {
            return None;
        }
        // s3s signs a tab as a space.
        let header = |name: &str| fields.get_unique(name).filter(|value| !value.contains('\t'));
        let request = sigv4::Request { service: "s3", method, path, query, header };
        let signature = if is_presigned(query) {
            if fields.count_prefixed("authorization") > 0 {
                return None;
            }
            request.query_signature(NOOP_QUERY, now).ok()?
        } else {
            let payload = fields
                .get_unique("x-amz-content-sha256")
                .filter(|it| EMPTY_PAYLOADS.contains(it))?;
            request.header_signature(payload, now).ok()?
        };
        let signed = signature.signed_headers().filter(|name| name.starts_with(AMZ_PREFIX));
        if signed.count() != fields.count_prefixed(AMZ_PREFIX) {
            return None;
        }
        self.verify(&signature, fields.get_unique(TOKEN), now)
    }

    /// Returns whether an unsigned read without parameters may be served anonymously. The host and
    /// path must be unambiguous, because no signature confirms how they were parsed.
    pub(crate) fn allows_anonymous(&self, request: &RequestParts<'_, impl HeaderFields>) -> bool {
        let auth_headers = ["authorization", "x-amz-security-token"];
        // Accept only plain paths. hyper rejects other request targets, or truncates them at the
        // `#`.
        let is_path = request.path.starts_with('/') && !request.path.contains(['#', '<', '>', '`']);
        let is_unambiguous = request.fields.get_unique("host").is_some() && is_path;
        self.anonymous
            && is_unambiguous
            && auth_headers.iter().all(|name| request.fields.count_prefixed(name) == 0)
    }

    fn verify(
        &self,
        signature: &Signature<'_>,
        token: Option<&str>,
        now: UnixMillis,
    ) -> Option<Principal> {
        let generation = self.keys.rights.generation();
        let cached = self.signers.get(signature.credential());
        if let Some(cached) =
            cached.filter(|it| it.generation == generation && it.token.as_deref() == token)
        {
            let is_expired =
                matches!(&cached.principal, Principal::Restricted(_, it) if it.is_expired(now));
            return (signature.is_signed_by(&cached.key) && !is_expired)
                .then(|| cached.principal.clone());
        }
        let credentials = self.keys.credentials(signature.access_key())?;
        let key = signature.signing_key(&credentials.secret_access_key);
        if !signature.is_signed_by(&key) {
            return None;
        }
        // Cache only after verification, so that unauthenticated clients cannot fill the cache with
        // arbitrary days and regions.
        let principal = self.keys.principal(&credentials, token, now).ok()?;
        let token = token.map(str::to_owned);
        let signer = CachedSigner { principal: principal.clone(), token, generation, key };
        self.signers.insert(signature.credential().to_owned(), Arc::new(signer));
        Some(principal)
    }
}

/// Returns whether the query contains a signature.
pub(crate) fn is_presigned(query: &str) -> bool {
    query.contains(sigv4::SIGNATURE_PARAMETER)
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue};

    use super::*;
    use crate::fields::RawHeaders;

    /// The signature of the "GET Object" example in Amazon's SigV4 documentation.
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
                    ("x-amz-content-sha256", EMPTY_PAYLOADS[0].into()),
                    ("x-amz-date", "20130524T000000Z".into()),
                    ("authorization", authorization),
                ],
                empty: true,
                now: UnixMillis(1_369_353_600_000),
            }
        }

        fn with(mut self, name: &'static str, value: &str) -> Self {
            self.headers.retain(|(cached, _)| *cached != name);
            self.headers.push((name, value.to_owned()));
            self
        }

        fn edit_authorization(self, old: &str, new: &str) -> Self {
            let value = self.headers.iter().find(|(name, _)| *name == "authorization");
            let value =
                value.expect("the example has an authorization header").1.replacen(old, new, 1);
            self.with("authorization", &value)
        }

        fn is_accepted(&self) -> bool {
            let mut keys = AccessKeys::new();
            let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
            keys.insert("AKIAIOSFODNN7EXAMPLE", secret.into()).expect("valid key");
            keys.insert("OTHER", "another".into()).expect("valid key");
            let verifier = FastVerifier::new(keys, false);
            let mut headers = HeaderMap::new();
            for (name, value) in &self.headers {
                headers.append(*name, HeaderValue::from_str(value).expect("valid header"));
            }
            let Self { method, path, query, empty, .. } = *self;
            let request = RequestParts { method, path, query, fields: &headers, empty };
            let first = verifier.signer(&request, self.now).is_some();
            assert_eq!(first, verifier.signer(&request, self.now).is_some(), "with a cached key");
            let bytes: Vec<_> = self.headers.iter().map(|(name, value)| (*name, value)).collect();
            let lines: Vec<_> = bytes
                .iter()
                .map(|(name, value)| httparse::Header { name, value: value.as_bytes() })
                .collect();
            let fields = RawHeaders(&lines);
            let request = RequestParts { method, path, query, fields: &fields, empty };
            assert_eq!(first, verifier.signer(&request, self.now).is_some(), "with raw headers");
            let cached = verifier.signers.len();
            assert_eq!(cached, usize::from(first), "only verified keys are cached");
            first
        }
    }

    #[test]
    fn published_example_is_accepted() {
        assert!(Example::new().is_accepted());
        let spaced = Example::new().edit_authorization(",SignedHeaders", ", SignedHeaders");
        assert!(spaced.is_accepted());
        let late = Example { now: UnixMillis(1_369_353_600_000 + 899_000), ..Example::new() };
        assert!(late.is_accepted());
    }

    #[test]
    fn tampered_requests_are_not_accepted() {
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
            Example::new().with("x-amz-content-sha256", EMPTY_PAYLOADS[1]),
            Example::new().with("x-amz-security-token", "not signed"),
            Example::new().edit_authorization(SIGNATURE, &SIGNATURE.replace('f', "e")),
            Example::new().edit_authorization(SIGNATURE, &SIGNATURE.to_uppercase()),
            Example::new().edit_authorization(SIGNATURE, &SIGNATURE[..62]),
            Example::new().edit_authorization("AKIAIOSFODNN7EXAMPLE", "OTHER"),
            Example::new().edit_authorization("AKIAIOSFODNN7EXAMPLE", "NOBODY"),
            Example::new().edit_authorization("us-east-1", "us-east-2"),
            Example::new().edit_authorization("20130524", "20130525"),
            Example::new().edit_authorization("/s3/", "/sts/"),
            Example::new().edit_authorization("host;range", "range;host"),
            Example::new().edit_authorization("host;range", "range"),
            Example::new().edit_authorization("host;range", "host"),
            Example::new().edit_authorization("AWS4-", "AWS4X-"),
        ];
        for example in examples {
            assert!(!example.is_accepted(), "{} {:?}", example.path, example.headers);
        }
        let mut twice = Example::new();
        twice.headers.push(("range", "bytes=0-9".into()));
        assert!(!twice.is_accepted(), "duplicate header");
    }

    /// Uses the "Using Query Parameters" example from Amazon's SigV4 documentation.
    #[test]
    fn presigned_urls() {
        const QUERY: &str = "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE\
            %2F20130524%2Fus-east-1%2Fs3%2Faws4_request&X-Amz-Date=20130524T000000Z\
            &X-Amz-Expires=86400&X-Amz-SignedHeaders=host&X-Amz-Signature=\
            aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";
        let is_accepted = |query: &'static str, later: i64, line: Option<&'static str>| {
            let mut example = Example { query, ..Example::new() };
            example.headers.truncate(1);
            example.headers.extend(line.map(|name| (name, "x".to_owned())));
            example.now.0 += later * 1000;
            example.is_accepted()
        };
        assert!(is_accepted(QUERY, 0, None) && is_accepted(QUERY, 86_399, None));
        assert!(is_accepted(QUERY, -899, None) && is_accepted(QUERY, 0, Some("user-agent")));
        assert!(!is_accepted(QUERY, 86_400, None) && !is_accepted(QUERY, -901, None));
        assert!(!is_accepted(QUERY, 0, Some("x-amz-request-payer")), "unsigned x-amz header");
        for (old, new) in
            [("86400", "86401"), ("=host", "=range"), ("aeee", "aeef"), ("&", "&a=b&")]
        {
            let query = QUERY.replacen(old, new, 1);
            assert!(!is_accepted(Box::leak(query.into_boxed_str()), 0, None), "{new}");
        }
    }
}
