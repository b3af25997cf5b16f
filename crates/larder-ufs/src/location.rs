// SPDX-License-Identifier: Apache-2.0
//! The URI of a mount: the place it names, its one spelling, and what of it may be shown.

use std::{fmt, path::PathBuf};

use larder_core::{Error, Result, StoreKind, path::KEY_LENGTH_MAX};

use crate::{environment::Environment, remote::Remote, settings::StoreConfig};

/// A parsed mount URI.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// The prefix is empty or ends in a slash.
    S3 {
        bucket: String,
        prefix: String,
    },
    Local {
        directory: PathBuf,
    },
    Remote(Remote),
}

/// What the settings of a mount say about its store.
#[derive(Debug)]
pub struct About {
    /// Its kind.
    pub kind: StoreKind,
    /// Where it answers, unless that is at Amazon or here.
    pub endpoint: Option<String>,
    /// Whether it is a commit or a snapshot.
    pub is_immutable: bool,
}

/// Reads them.
///
/// # Errors
/// `Invalid` when they name no place.
pub fn about(config: &StoreConfig, environment: &Environment) -> Result<About> {
    let (kind, endpoint, is_immutable) = match Location::parse(&config.uri)? {
        Location::S3 { .. } => {
            (StoreKind::Objects, config.s3.completed_from(environment).endpoint, false)
        }
        Location::Local { .. } => (StoreKind::Directory, None, false),
        Location::Remote(it) => {
            (it.kind(), Some(it.endpoint(config, environment)?), it.is_immutable())
        }
    };
    Ok(About { kind, endpoint, is_immutable })
}

/// The one spelling of a mount URI: equal for two that name the same place, else different.
///
/// # Errors
/// `Invalid` when it names none.
pub fn canonical(uri: &str) -> Result<String> {
    Location::parse(uri).map(|location| location.to_string())
}

/// The URI that stands for each bucket of a store.
pub const EACH_BUCKET: &str = "s3://";

/// The URI of a whole bucket.
#[must_use]
pub fn of_bucket(name: &str) -> String {
    Location::S3 { bucket: name.to_owned(), prefix: String::new() }.to_string()
}

/// Whether a URI is of a store that is asked at an endpoint, by S3.
#[must_use]
pub fn speaks_s3(uri: &str) -> bool {
    uri.starts_with(EACH_BUCKET)
}

/// The bucket that a URI names, and what stands before every key there.
#[must_use]
pub fn bucket_and_prefix(uri: &str) -> Option<(String, String)> {
    match Location::parse(uri).ok()? {
        Location::S3 { bucket, prefix } => Some((bucket, prefix)),
        Location::Local { .. } | Location::Remote(_) => None,
    }
}

/// An address as it may be shown: without what stands before an `@`, where that may be a key or a
/// password. A secret may hold slashes, so it need not end with the authority.
#[must_use]
pub fn without_secret(address: &str) -> String {
    let (scheme, rest) = match address.split_once("://") {
        Some((scheme, rest)) => (format!("{scheme}://"), rest),
        None => (String::new(), address),
    };
    let authority = rest.split('/').next().unwrap_or_default();
    match rest.rsplit_once('@') {
        Some((_, shown)) if authority.contains([':', '@']) => format!("{scheme}…@{shown}"),
        _ => address.to_owned(),
    }
}

impl Location {
    pub(crate) fn parse(uri: &str) -> Result<Self> {
        if let Some(rest) = uri.strip_prefix("s3://") {
            return Self::parse_s3(uri, rest);
        }
        if let Some(rest) = uri.strip_prefix("file://") {
            return Self::parse_file(uri, rest);
        }
        if let Some(remote) = Remote::parse(uri) {
            return remote.map(Self::Remote);
        }
        let shown = without_secret(uri);
        Err(Error::invalid(format!(
            "'{shown}' is not a store; write s3://bucket, s3://bucket/prefix, file:///directory, \
             or a URI of gs, az, hdfs, webhdfs, hf or https"
        )))
    }

    fn parse_s3(uri: &str, rest: &str) -> Result<Self> {
        let shown = without_secret(uri);
        if shown != uri {
            return Err(Error::invalid(format!(
                "'{shown}' must not hold keys; put them into a credentials file and name it with \
                 credentials_file"
            )));
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let legal = |c: u8| c.is_ascii_alphanumeric() || b".-_".contains(&c);
        let starts_well = bucket.starts_with(|c: char| c.is_ascii_alphanumeric());
        if bucket.len() < 3 || bucket.len() > 255 || !starts_well || !bucket.bytes().all(legal) {
            return Err(Error::invalid(format!(
                "'{uri}' does not name a bucket; a bucket has 3 to 63 of a-z, 0-9, '.' and '-'"
            )));
        }
        let mut prefix = prefix.to_owned();
        if !prefix.is_empty() && !prefix.ends_with('/') {
            prefix.push('/');
        }
        if prefix.len() >= KEY_LENGTH_MAX || prefix.contains('\0') {
            return Err(Error::invalid(format!("the prefix of '{uri}' can't be part of a key")));
        }
        Ok(Self::S3 { bucket: bucket.to_owned(), prefix })
    }

    fn parse_file(uri: &str, rest: &str) -> Result<Self> {
        if !rest.starts_with('/') {
            let shown = without_secret(uri);
            return Err(Error::invalid(format!(
                "'{shown}' must name an absolute directory with three slashes: file:///directory"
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

/// Without the slash at the end that changes nothing.
impl fmt::Display for Location {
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

/// A key of a credentials file, without the quotes that people put around it.
#[must_use]
pub fn unquoted(key: &str) -> &str {
    ['"', '\''].into_iter().find_map(|it| key.strip_prefix(it)?.strip_suffix(it)).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_become_places() {
        let s3 = |bucket: &str, prefix: &str| Location::S3 {
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        };
        let local = |directory: &str| Location::Local { directory: directory.into() };
        assert_eq!(Location::parse("s3://lake").expect("legal"), s3("lake", ""));
        assert_eq!(Location::parse("s3://lake/").expect("legal"), s3("lake", ""));
        assert_eq!(Location::parse("s3://lake/a b//c").expect("legal"), s3("lake", "a b//c/"));
        assert_eq!(Location::parse("file:///a//b/./c/").expect("legal"), local("/a/b/c"));
        assert_eq!(Location::parse("file:///").expect("legal"), local("/"));
        for wrong in ["", "lake", "s3://", "s3://a?b", "file://x/y", "file:///a/../b", "ftp://b"] {
            assert!(Location::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_place_has_one_spelling_and_keeps_it() {
        for (uri, spelled) in [
            ("s3://lake/", "s3://lake"),
            ("s3://lake/p/", "s3://lake/p"),
            ("s3://lake/p//", "s3://lake/p//"),
            ("s3://lake//", "s3://lake//"),
            ("s3://lake/a b//c", "s3://lake/a b//c"),
            ("file:///a//b/./c/", "file:///a/b/c"),
            ("file:///", "file:///"),
        ] {
            assert_eq!(canonical(uri).expect("legal"), spelled);
            assert_eq!(canonical(spelled).expect("legal"), spelled);
        }
    }

    #[test]
    fn what_may_be_a_secret_is_not_shown() {
        for (address, shown) in [
            ("s3://KEY:hunter2@lake", "s3://…@lake"),
            ("s3://KEY:hun/ter2@lake/p", "s3://…@lake/p"),
            ("s3://hunter2@lake", "s3://…@lake"),
            ("KEY:hunter2@lake", "…@lake"),
            ("http://u:hunter2@host:1/x", "http://…@host:1/x"),
            ("s3://lake/a@b", "s3://lake/a@b"),
            ("file:///srv/a:b@c", "file:///srv/a:b@c"),
            ("127.0.0.1:9710", "127.0.0.1:9710"),
        ] {
            assert_eq!(without_secret(address), shown);
        }
        for wrong in ["s3://K:hunter2@lake", "http://K:hunter2@lake", "file://K:hunter2@lake/x"] {
            let error = Location::parse(wrong).expect_err("a secret");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
