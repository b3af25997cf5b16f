// SPDX-License-Identifier: Apache-2.0
//! Full-file checksums. Unlike a version, a checksum stays valid when the file is copied elsewhere.

use base64::prelude::{BASE64_STANDARD, Engine};
use futures::TryStreamExt;
use larder_core::{
    Attributes, Error, FileStatus, Key, MissingAttributes, RangeSpec, Result, Version,
};
use larder_ufs::{Condition, ReadOutcome, UnderStorage};
use md5::{Digest, Md5};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

/// A checksum in lowercase hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Checksum {
    /// Taken from an ETag.
    Md5(String),
    /// Computed by Larder.
    Sha256(String),
}

impl Checksum {
    /// Returns an object's ETag as a checksum, if it is the MD5 of the content.
    pub(crate) fn of_status(status: &FileStatus) -> Option<Self> {
        Self::of_etag(&status.version, status)
    }

    /// Returns `etag` as an MD5 if it looks like one and `status` shows no encryption that makes
    /// ETags opaque.
    pub(crate) fn of_etag(etag: &Version, status: &FileStatus) -> Option<Self> {
        let attributes =
            status.attributes.as_ref().filter(|it| it.missing != MissingAttributes::All)?;
        let is_opaque = attributes.passed_on.iter().any(|(name, value)| {
            name == "x-amz-server-side-encryption-customer-algorithm"
                || (name == "x-amz-server-side-encryption" && value != "AES256")
        });
        let etag = etag.as_str();
        let is_md5 = etag.len() == 32 && etag.bytes().all(|it| it.is_ascii_hexdigit());
        (is_md5 && !is_opaque).then(|| Self::Md5(etag.to_ascii_lowercase()))
    }

    /// Reads one version of a file and computes its SHA-256.
    pub(crate) async fn compute(
        store: &dyn UnderStorage,
        key: &Key,
        version: &Version,
    ) -> Result<Self> {
        let mut hash = Box::new(Context::new(&SHA256));
        read(store, key, version, |bytes| hash.update(bytes)).await?;
        Ok(Self::Sha256(hex::encode(hash.finish())))
    }

    /// Reports a SHA-256 as a store would, so that jobs and S3 clients verify what they read. The
    /// SHA-256 replaces the store's checksums, which may be checksums of parts.
    pub(crate) fn apply_to(&self, attributes: &mut Attributes) {
        let Self::Sha256(sum) = self else { return };
        let Ok(sum) = hex::decode(sum) else { return };
        attributes.passed_on.retain(|(name, _)| !name.starts_with("x-amz-checksum-"));
        attributes.passed_on.extend([
            ("x-amz-checksum-sha256".to_owned(), BASE64_STANDARD.encode(sum)),
            ("x-amz-checksum-type".to_owned(), "FULL_OBJECT".to_owned()),
        ]);
    }

    /// Returns whether two checksums are equal, or `None` if their algorithms differ.
    pub(crate) fn agrees_with(&self, other: &Self) -> Option<bool> {
        (std::mem::discriminant(self) == std::mem::discriminant(other)).then(|| self == other)
    }

    /// Returns whether a file has this checksum. Reads the file unless its ETag already matches.
    pub(crate) async fn matches(
        &self,
        store: &dyn UnderStorage,
        key: &Key,
        status: &FileStatus,
    ) -> Result<bool> {
        match self {
            _ if Self::of_status(status).as_ref() == Some(self) => Ok(true),
            Self::Sha256(_) => Ok(Self::compute(store, key, &status.version).await? == *self),
            Self::Md5(expected) => {
                let mut hash = Md5::new();
                read(store, key, &status.version, |bytes| hash.update(bytes)).await?;
                Ok(hex::encode(hash.finalize()) == *expected)
            }
        }
    }
}

async fn read(
    store: &dyn UnderStorage,
    key: &Key,
    version: &Version,
    mut consume: impl FnMut(&[u8]) + Send,
) -> Result<()> {
    let condition = Condition::Match(version.clone());
    let ReadOutcome::Content(content) = store.read(key, RangeSpec::All, &condition).await? else {
        return Err(Error::stale(format!("{key} changed while it was read")));
    };
    let mut body = content.body;
    while let Some(bytes) = body.try_next().await? {
        consume(&bytes);
    }
    Ok(())
}
