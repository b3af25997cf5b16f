// SPDX-License-Identifier: Apache-2.0
//! Mount URIs: parsing, canonical form, and redaction of secrets.

use std::{fmt, path::PathBuf};

use larder_core::{Error, Result, StoreKind, path::KEY_LENGTH_MAX};

use crate::{environment::Environment, remote::RemoteLocation, settings::StoreConfig};

/// A parsed mount URI.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MountUri {
    /// The prefix is empty or ends in a slash.
    S3 {
        bucket: String,
        prefix: String,
    },
    Local {
        directory: PathBuf,
    },
    Remote(RemoteLocation),
}

/// Describes a mount's store, as derived from its settings.
#[derive(Debug)]
pub struct StoreDescription {
    /// The kind of store.
    pub kind: StoreKind,
    /// The store's endpoint; `None` for Amazon S3 and local directories.
    pub endpoint: Option<String>,
    /// Whether the mount refers to a commit or a snapshot, which never changes.
    pub is_immutable: bool,
}

/// Describes the store that `config` refers to.
///
/// Fails with `Invalid` if the URI or the endpoint is invalid.
pub fn describe(config: &StoreConfig, environment: &Environment) -> Result<StoreDescription> {
    let (kind, endpoint, is_immutable) = match MountUri::parse(&config.uri)? {
        MountUri::S3 { .. } => {
            (StoreKind::Objects, config.s3.completed_from(environment).endpoint, false)
        }
        MountUri::Local { .. } => (StoreKind::Directory, None, false),
        MountUri::Remote(it) => {
            (it.kind(), Some(it.endpoint(config, environment)?), it.is_immutable())
        }
    };
    Ok(StoreDescription { kind, endpoint, is_immutable })
}

/// Returns the canonical form of a mount URI. Two URIs have the same canonical form exactly if they
/// refer to the same location.
///
/// Fails with `Invalid` if `uri` is not a valid mount URI.
pub fn canonical(uri: &str) -> Result<String> {
    MountUri::parse(uri).map(|location| location.to_string())
}

/// The URI that mounts every bucket of a store.
pub const ALL_BUCKETS: &str = "s3://";

/// Returns the URI of an entire bucket.
pub fn bucket_uri(name: &str) -> String {
    MountUri::S3 { bucket: name.to_owned(), prefix: String::new() }.to_string()
}

/// Returns whether `uri` refers to a store that is accessed through the S3 API.
pub fn is_s3(uri: &str) -> bool {
    without_s3_scheme(uri).is_some()
}

/// Hadoop's scheme names the same location.
fn without_s3_scheme(uri: &str) -> Option<&str> {
    uri.strip_prefix("s3://").or_else(|| uri.strip_prefix("s3a://"))
}

/// Returns the bucket and key prefix of an S3 URI.
pub fn bucket_and_prefix(uri: &str) -> Option<(String, String)> {
    match MountUri::parse(uri).ok()? {
        MountUri::S3 { bucket, prefix } => Some((bucket, prefix)),
        MountUri::Local { .. } | MountUri::Remote(_) => None,
    }
}

/// Redacts the part of a URL before `@` if it could be an access key or a password. Everything up
/// to the last `@` is redacted, because a secret may contain slashes.
pub fn redact_credentials(address: &str) -> String {
    let (scheme, rest) = match address.split_once("://") {
        Some((scheme, rest)) => (format!("{scheme}://"), rest),
        None => (String::new(), address),
    };
    let authority = rest.split('/').next().unwrap_or_default();
    match rest.rsplit_once('@') {
        Some((_, redacted)) if authority.contains([':', '@']) => format!("{scheme}…@{redacted}"),
        _ => address.to_owned(),
    }
}

impl MountUri {
    pub(crate) fn parse(uri: &str) -> Result<Self> {
        if let Some(rest) = without_s3_scheme(uri) {
            return Self::parse_s3(uri, rest);
        }
        if let Some(rest) = uri.strip_prefix("file://") {
            return Self::parse_file(uri, rest);
        }
        if let Some(remote) = RemoteLocation::parse(uri) {
            return remote.map(Self::Remote);
        }
        let redacted = redact_credentials(uri);
        Err(Error::invalid(format!(
            "invalid store URI '{redacted}'; expected s3://bucket, s3://bucket/prefix, \
             file:///directory, or a gs, az, hdfs, webhdfs, hf or https URI"
        )))
    }

    fn parse_s3(uri: &str, rest: &str) -> Result<Self> {
        let redacted = redact_credentials(uri);
        if redacted != uri {
            return Err(Error::invalid(format!(
                "'{redacted}' must not contain credentials; put them in a file and set \
                 credentials_file"
            )));
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.starts_with("arn:") {
            return Err(Error::invalid(format!(
                "'{uri}' has an ARN; name a bucket, or an access point by its alias"
            )));
        }
        let legal = |c: u8| c.is_ascii_alphanumeric() || b".-_".contains(&c);
        let starts_well = bucket.starts_with(|c: char| c.is_ascii_alphanumeric());
        if bucket.len() < 3 || bucket.len() > 255 || !starts_well || !bucket.bytes().all(legal) {
            return Err(Error::invalid(format!(
                "invalid bucket name in '{uri}'; expected 3 to 255 letters, digits, '.', '-' or \
                 '_', starting with a letter or digit"
            )));
        }
        let mut prefix = prefix.to_owned();
        if !prefix.is_empty() && !prefix.ends_with('/') {
            prefix.push('/');
        }
        if prefix.len() >= KEY_LENGTH_MAX || prefix.contains('\0') {
            return Err(Error::invalid(format!(
                "the prefix of '{uri}' is too long or contains a NUL byte"
            )));
        }
        Ok(Self::S3 { bucket: bucket.to_owned(), prefix })
    }

    fn parse_file(uri: &str, rest: &str) -> Result<Self> {
        if !rest.starts_with('/') {
            let redacted = redact_credentials(uri);
            return Err(Error::invalid(format!(
                "'{redacted}' must be an absolute path with three slashes: file:///directory"
            )));
        }
        let segments = rest.split('/').filter(|segment| !matches!(*segment, "" | "."));
        let mut directory = PathBuf::from("/");
        for segment in segments {
            if segment == ".." || segment.contains('\0') {
                return Err(Error::invalid(format!("'{uri}' must not contain '..' or NUL")));
            }
            directory.push(segment);
        }
        Ok(Self::Local { directory })
    }
}

/// Formats the canonical URI, without a redundant trailing slash.
impl fmt::Display for MountUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, prefix } => match prefix.strip_suffix('/') {
                None => write!(f, "s3://{bucket}"),
                Some(short) if short.is_empty() || short.ends_with('/') => {
                    write!(f, "s3://{bucket}/{prefix}")
                }
                Some(short) => write!(f, "s3://{bucket}/{short}"),
            },
            Self::Remote(remote) => remote.fmt(f),
            Self::Local { directory } => write!(f, "file://{}", directory.display()),
        }
    }
}

/// Strips matching quotes from a key in a credentials file.
pub fn unquoted(key: &str) -> &str {
    ['"', '\''].into_iter().find_map(|it| key.strip_prefix(it)?.strip_suffix(it)).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_are_parsed() {
        let s3 = |bucket: &str, prefix: &str| MountUri::S3 {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        };
        let local = |directory: &str| MountUri::Local { directory: directory.into() };
        assert_eq!(MountUri::parse("s3://lake").expect("legal"), s3("lake", ""));
        assert_eq!(MountUri::parse("s3://lake/").expect("legal"), s3("lake", ""));
        assert_eq!(MountUri::parse("s3://lake/a b//c").expect("legal"), s3("lake", "a b//c/"));
        assert_eq!(MountUri::parse("file:///a//b/./c/").expect("legal"), local("/a/b/c"));
        assert_eq!(MountUri::parse("file:///").expect("legal"), local("/"));
        let arn = MountUri::parse("s3://arn:aws:s3:eu-west-1:123456789012:accesspoint/a");
        assert!(arn.is_err_and(|error| error.to_string().contains("by its alias")));
        for wrong in ["", "lake", "s3://", "s3://a?b", "file://x/y", "file:///a/../b", "ftp://b"] {
            assert!(MountUri::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn canonical_form_is_idempotent() {
        for (uri, expected) in [
            ("s3://lake/", "s3://lake"),
            ("s3://lake/p/", "s3://lake/p"),
            ("s3://lake/p//", "s3://lake/p//"),
            ("s3://lake//", "s3://lake//"),
            ("s3://lake/a b//c", "s3://lake/a b//c"),
            ("file:///a//b/./c/", "file:///a/b/c"),
            ("file:///", "file:///"),
        ] {
            assert_eq!(canonical(uri).expect("legal"), expected);
            assert_eq!(canonical(expected).expect("legal"), expected);
        }
    }

    #[test]
    fn possible_secrets_are_redacted() {
        for (address, redacted) in [
            ("s3://KEY:hunter2@lake", "s3://…@lake"),
            ("s3://KEY:hun/ter2@lake/p", "s3://…@lake/p"),
            ("s3://hunter2@lake", "s3://…@lake"),
            ("KEY:hunter2@lake", "…@lake"),
            ("http://u:hunter2@host:1/x", "http://…@host:1/x"),
            ("s3://lake/a@b", "s3://lake/a@b"),
            ("file:///srv/a:b@c", "file:///srv/a:b@c"),
            ("127.0.0.1:9710", "127.0.0.1:9710"),
        ] {
            assert_eq!(redact_credentials(address), redacted);
        }
        for wrong in ["s3://K:hunter2@lake", "http://K:hunter2@lake", "file://K:hunter2@lake/x"] {
            let error = MountUri::parse(wrong).expect_err("a secret");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
