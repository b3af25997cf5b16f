// SPDX-License-Identifier: Apache-2.0
//! Extracts the bucket and the raw key from a request.
//!
//! The path is percent-decoded once and never normalised, so `a//b`, `/a`, `a/` and `..` reach the
//! file system unchanged. s3s applies the same rules when it verifies signatures and rejects
//! unimplemented operations.

use std::{cmp::Reverse, sync::Arc};

use percent_encoding::percent_decode_str;
use s3s::{
    S3Result,
    host::{S3Host, VirtualHost},
    validation::NameValidation,
};

/// The first path segment of the batch API. It is not a valid name for a mount.
pub(crate) const BATCH_BUCKET: &str = "_larder";

/// The target of a request. Names are as sent by the client and not yet validated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    /// The service itself, without a bucket.
    Root,
    /// A bucket.
    Bucket(String),
    /// An object.
    Object { bucket: String, key: String },
}

impl Address {
    /// Parses the percent-encoded path and the host. Returns `None` if the path is not UTF-8.
    pub(crate) fn parse(path: &str, host: Option<&str>, domains: &Domains) -> Option<Self> {
        let path = percent_decode_str(path).decode_utf8().ok()?;
        let path = path.strip_prefix('/')?;
        if let Some(bucket) = host.and_then(|host| domains.bucket(host)) {
            return Some(Self::new(bucket, path));
        }
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        Some(if path.is_empty() { Self::Root } else { Self::new(bucket, key) })
    }

    fn new(bucket: &str, key: &str) -> Self {
        let bucket = bucket.to_owned();
        if key.is_empty() {
            return Self::Bucket(bucket);
        }
        Self::Object { bucket, key: key.to_owned() }
    }

    pub(crate) fn bucket(&self) -> &str {
        match self {
            Self::Root => "",
            Self::Bucket(bucket) | Self::Object { bucket, .. } => bucket,
        }
    }

    pub(crate) fn key(&self) -> &str {
        match self {
            Self::Root | Self::Bucket(_) => "",
            Self::Object { key, .. } => key,
        }
    }
}

/// The base domains for virtual-host addressing. All other host names use path style, so the server
/// stays reachable by its IP address.
///
/// Some SDKs prepend the bucket to any host name, including `localhost` and this machine's name.
/// For those two host names, a subdomain counts as a bucket only if a mount has that name.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Domains({configured:?}, {local:?})")]
pub(crate) struct Domains {
    configured: Vec<String>,
    local: Vec<String>,
    is_mounted: Option<IsMounted>,
}

/// Returns whether a mount with the given name exists.
type IsMounted = Arc<dyn Fn(&str) -> bool + Send + Sync>;

impl Domains {
    pub(crate) fn new(domains: &[String]) -> Self {
        let bare = domains.iter().map(|domain| domain.trim_matches('.').to_owned());
        let mut domains: Vec<String> = bare.collect();
        // Domains may be nested, so try the longest first.
        domains.sort_by_key(|domain| Reverse(domain.len()));
        Self { configured: domains, local: Vec::new(), is_mounted: None }
    }

    /// Adds this machine's host names, under which only existing mounts count as buckets.
    pub(crate) fn with_local_names(
        self,
        local: Vec<String>,
        is_mounted: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { local, is_mounted: Some(Arc::new(is_mounted)), ..self }
    }

    /// Extracts the bucket from a `Host` header, which may include a port.
    fn bucket<'host>(&self, host: &'host str) -> Option<&'host str> {
        let host = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|c| c.is_ascii_digit()) => name,
            _ => host,
        };
        let before = |domains: &[String]| domains.iter().find_map(|domain| subdomain(host, domain));
        if let Some(prefix) = before(&self.configured) {
            return prefix.strip_suffix('.').filter(|bucket| !bucket.is_empty());
        }
        let bucket = before(&self.local)?.strip_suffix('.')?;
        let is_mounted = self.is_mounted.as_ref()?;
        is_mounted(bucket).then_some(bucket)
    }
}

/// Returns the part of `host` before `domain`, including the dot; empty if the two are equal.
fn subdomain<'host>(host: &'host str, domain: &str) -> Option<&'host str> {
    let split = host.len().checked_sub(domain.len())?;
    let (prefix, suffix) = host.split_at_checked(split)?;
    let ends = prefix.is_empty() || prefix.ends_with('.');
    (ends && suffix.eq_ignore_ascii_case(domain)).then_some(prefix)
}

impl S3Host for Domains {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        let virtual_host = VirtualHost::new(host);
        Ok(match self.bucket(host) {
            Some(bucket) => virtual_host.with_bucket(bucket),
            None => virtual_host,
        })
    }
}

/// Accepts the names for which its function returns `true` as bucket names.
pub(crate) struct BucketNameValidator<F>(pub(crate) F);

impl<F: Fn(&str) -> bool + Send + Sync + 'static> NameValidation for BucketNameValidator<F> {
    fn validate_bucket_name(&self, name: &str) -> bool {
        self.0(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: &str, path: &str) -> Address {
        let domains = Domains::new(&["s3.example.com".into()]);
        Address::parse(path, Some(host), &domains).expect("UTF-8")
    }

    fn object(bucket: &str, key: &str) -> Address {
        Address::Object { bucket: bucket.into(), key: key.into() }
    }

    #[test]
    fn longest_base_domain_wins() {
        let domains = Domains::new(&["example.com".into(), "s3.example.com".into()]);
        let of = |host| Address::parse("/x/k", Some(host), &domains).expect("UTF-8");
        assert_eq!(of("lake.s3.example.com"), object("lake", "x/k"));
        assert_eq!(of("lake.example.com:9710"), object("lake", "x/k"));
        assert_eq!(of("s3.example.com"), object("x", "k"));
    }

    #[test]
    fn only_mounts_are_buckets_under_local_names() {
        let local = vec!["localhost".to_owned(), "node-a".to_owned()];
        let domains = Domains::new(&[]).with_local_names(local, |name| name == "lake");
        let of = |host| Address::parse("/x/k", Some(host), &domains).expect("UTF-8");
        for host in ["lake.localhost:9710", "lake.LOCALHOST", "lake.node-a"] {
            assert_eq!(of(host), object("lake", "x/k"), "{host}");
        }
        for host in ["localhost:9710", "larder.localhost", "node-a:9710", "lake.node-b", "lake"] {
            assert_eq!(of(host), object("x", "k"), "{host}");
        }
    }

    #[test]
    fn keys_are_not_normalised() {
        let host = "127.0.0.1:9710";
        assert_eq!(address(host, "/"), Address::Root);
        assert_eq!(address(host, "/lake"), Address::Bucket("lake".into()));
        assert_eq!(address(host, "/lake/"), Address::Bucket("lake".into()));
        for (path, key) in [
            ("/lake/a//b", "a//b"),
            ("/lake/a/", "a/"),
            ("/lake//a", "/a"),
            ("/lake/a+b%20%2525%20%C3%BC%3F%23", "a+b %25 ü?#"),
            ("/lake/..", ".."),
            ("/lake/x%2Fy", "x/y"),
        ] {
            assert_eq!(address(host, path), object("lake", key), "{path}");
        }
    }

    #[test]
    fn only_base_domains_name_buckets() {
        assert_eq!(address("lake.s3.example.com:9710", "/a/b"), object("lake", "a/b"));
        assert_eq!(address("lake.S3.Example.COM", "//a"), object("lake", "/a"));
        assert_eq!(address("my.lake.s3.example.com", "/"), Address::Bucket("my.lake".into()));
        for host in ["s3.example.com", ".s3.example.com", "localhost:9710", "other.example.com"] {
            assert_eq!(address(host, "/lake/a"), object("lake", "a"), "{host}");
        }
    }
}
