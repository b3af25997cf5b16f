// SPDX-License-Identifier: Apache-2.0
//! Parses the `x-amz-copy-source` header.

use http::{HeaderMap, HeaderName};
use larder_core::{Path, path::KEY_LENGTH_MAX};
use percent_encoding::percent_decode_str;
use s3s::dto::CopySource;

use crate::{error::ErrorReply, state::S3State};

pub(crate) const COPY_SOURCE: HeaderName = HeaderName::from_static("x-amz-copy-source");

/// Parses the source of a copy, as named by the client. Its bucket is a directory, whose name need
/// not follow the rules for buckets.
pub(crate) fn copy_source(headers: &HeaderMap) -> Result<CopySource, ErrorReply> {
    headers.get(&COPY_SOURCE).and_then(|it| parse(it.to_str().ok()?)).ok_or_else(invalid_source)
}

fn parse(header: &str) -> Option<CopySource> {
    let decode = |text| percent_decode_str(text).decode_utf8().ok();
    let (path, version_id) = match header.split_once("?versionId=") {
        Some((path, id)) => (decode(path)?, Some(decode(id)?.into())),
        None => (decode(header)?, None),
    };
    let path = path.strip_prefix('/').unwrap_or(&path);
    if path.starts_with("arn:") {
        return CopySource::parse(header).ok();
    }
    let (bucket, key) = path.split_once('/')?;
    (!bucket.is_empty() && key.len() <= KEY_LENGTH_MAX).then(|| CopySource::Bucket {
        bucket: bucket.into(),
        key: key.into(),
        version_id,
    })
}

/// Returns the source bucket of a copy request, if it has one.
pub(crate) fn source_bucket(headers: &HeaderMap) -> Option<Box<str>> {
    match parse(headers.get(&COPY_SOURCE)?.to_str().ok()?)? {
        CopySource::Bucket { bucket, .. } => Some(bucket),
        _ => None,
    }
}

/// Returns the mount and the key of a copy's source.
pub(crate) fn source_path(state: &S3State, bucket: &str, key: &str) -> Result<Path, ErrorReply> {
    let path = state.path_of(bucket, key).map_err(|_| invalid_source())?;
    // To the store, the empty key would be its bucket.
    if path.key.is_root() && !key.is_empty() { Err(invalid_source()) } else { Ok(path) }
}

pub(crate) fn invalid_source() -> ErrorReply {
    let message = "Copy Source must mention the source bucket and key: sourcebucket/sourcekey";
    ErrorReply::bad_request("InvalidArgument", message)
}
