// SPDX-License-Identifier: Apache-2.0
//! The request context: the values of IAM condition keys, as supplied by a front end.
//!
//! The context does not include the time. An [`crate::Identity`] reads the clock for each decision,
//! so a context retained for a long transfer can't go stale.

use std::{net::IpAddr, sync::Arc};

/// The request headers that a condition can test, each as the key `s3:NAME`.
pub(crate) const HEADERS: [&str; 12] = [
    "x-amz-acl",
    "x-amz-grant-full-control",
    "x-amz-grant-read",
    "x-amz-grant-read-acp",
    "x-amz-grant-write",
    "x-amz-grant-write-acp",
    "x-amz-metadata-directive",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
];

/// The properties of a request that policy conditions can test. The default has no address or
/// headers, and an insecure transport.
#[derive(Debug, Clone, Default)]
pub struct RequestContext {
    /// The peer's address, if the request came over a network: `aws:SourceIp`.
    pub address: Option<IpAddr>,
    /// The request's transport: `aws:SecureTransport`.
    pub transport: Transport,
    /// The headers of an S3 write: `s3:x-amz-acl` and the like.
    pub headers: RequestHeaders,
}

/// How a request reached Larder.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Transport {
    /// Over a network, without TLS.
    #[default]
    Plain,
    /// Over TLS that Larder terminates.
    Tls,
    /// Through the local kernel, as with the FUSE mount.
    Local,
}

/// The values of the headers that conditions can test. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct RequestHeaders {
    values: Option<Arc<[Interpretation]>>,
    tags: RequestTags,
    continues_upload: bool,
    is_hypothetical: bool,
}

/// A condition key whose value a front end derives from the request. Unlike a header of
/// [`RequestHeaders::collect`], it never carries over to the later steps of a multipart upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKey {
    /// `s3:if-match`: the ETag that a write or a removal depends on.
    IfMatch,
    /// `s3:if-none-match`: `*` if a write replaces nothing.
    IfNoneMatch,
    /// `s3:ObjectCreationOperation`: `false` before the last step of a multipart upload. It is
    /// true for a write that does not set it.
    ObjectCreation,
    /// `s3:x-amz-copy-source`, decoded, as `MOUNT/KEY`.
    CopySource,
    /// `s3:max-keys` of a listing.
    MaxKeys,
}

/// The tags that a request gives to an object.
#[derive(Debug, Clone, Default)]
pub enum RequestTags {
    /// The request sets no tags.
    #[default]
    Absent,
    /// The names and values.
    Known(Arc<[(String, String)]>),
    /// Stores could disagree on which tags the request sets.
    Ambiguous,
}

/// A header name and one value that a store might act on. `None` means that the store might ignore
/// the header.
type Interpretation = (&'static str, Option<String>);

impl Transport {
    /// Returns the transport of a listener, depending on whether it uses TLS.
    pub fn for_listener(has_tls: bool) -> Self {
        if has_tls { Self::Tls } else { Self::Plain }
    }
}

impl RequestKey {
    const ALL: [Self; 5] =
        [Self::IfMatch, Self::IfNoneMatch, Self::ObjectCreation, Self::CopySource, Self::MaxKeys];

    /// Parses a name in lower case, without `s3:`.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::IfMatch => "if-match",
            Self::IfNoneMatch => "if-none-match",
            Self::ObjectCreation => "objectcreationoperation",
            Self::CopySource => "x-amz-copy-source",
            Self::MaxKeys => "max-keys",
        }
    }
}

impl RequestHeaders {
    /// Collects the values that conditions can test from a request's headers and query parameters.
    ///
    /// Stores interpret these values differently. They may ignore query parameters or empty values,
    /// use either of two duplicates, or ignore case. Every possible interpretation is therefore
    /// recorded, and a policy must allow all of them.
    pub fn collect<'a>(
        headers: impl Iterator<Item = (&'a str, &'a [u8])>,
        parameters: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let known = |name: &str| HEADERS.into_iter().find(|it| it.eq_ignore_ascii_case(name));
        let mut values = Vec::new();
        for (name, value) in headers.filter_map(|(name, value)| Some((known(name)?, value))) {
            values.extend(interpretations(name, &String::from_utf8_lossy(value)));
        }
        for (name, value) in parameters.filter_map(|(name, value)| Some((known(name)?, value))) {
            if values.iter().all(|(other, _)| *other != name) {
                values.push((name, None));
            }
            values.extend(interpretations(name, value));
        }
        Self { values: (!values.is_empty()).then(|| values.into()), ..Self::default() }
    }

    /// Stands for whichever headers a policy asks for, to find out what a caller could do.
    pub(crate) fn hypothetical() -> Self {
        Self { is_hypothetical: true, ..Self::default() }
    }

    /// Adds one interpretation of a key. `None` means that a store might ignore what was sent.
    #[must_use]
    pub fn with(self, key: RequestKey, value: Option<&str>) -> Self {
        let known = self.values.as_deref().unwrap_or_default().iter().cloned();
        let values = known.chain([(key.name(), value.map(str::to_owned))]).collect();
        Self { values: Some(values), ..self }
    }

    /// Sets the tags of the request.
    #[must_use]
    pub fn with_tags(self, tags: RequestTags) -> Self {
        Self { tags, ..self }
    }

    pub(crate) fn tags(&self) -> &RequestTags {
        &self.tags
    }

    pub(crate) fn is_hypothetical(&self) -> bool {
        self.is_hypothetical
    }

    /// Marks the request as a later step of a multipart upload: a part upload or the completion.
    /// Any headers that the request omits were already authorized when the upload was created.
    #[must_use]
    pub fn continuing_upload(self) -> Self {
        Self { continues_upload: true, ..self }
    }

    /// Returns whether absent headers were already authorized by an earlier request.
    pub fn continues_upload(&self) -> bool {
        self.continues_upload
    }

    /// Returns every interpretation of a header; empty if the request lacks the header.
    pub fn values(&self, name: &str) -> impl Iterator<Item = Option<&str>> {
        let all = self.values.as_deref().unwrap_or_default().iter();
        all.filter(move |(other, _)| *other == name).map(|(_, value)| value.as_deref())
    }
}

/// Returns a value both as sent and as a lenient store would normalize it.
fn interpretations(name: &'static str, sent: &str) -> [Interpretation; 2] {
    let value = sent.trim();
    let canonical = match name {
        "x-amz-acl" => value.to_ascii_lowercase(),
        "x-amz-storage-class" | "x-amz-metadata-directive" => value.to_ascii_uppercase(),
        _ if value.eq_ignore_ascii_case("AES256") => value.to_ascii_uppercase(),
        "x-amz-server-side-encryption" => value.to_ascii_lowercase(),
        _ => value.to_owned(),
    };
    [(name, Some(sent.to_owned())), (name, Some(canonical).filter(|it| !it.is_empty()))]
}
