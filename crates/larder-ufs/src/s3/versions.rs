// SPDX-License-Identifier: Apache-2.0
//! The objects of a versioned bucket as they were at some time, from ListObjectVersions.

use std::collections::BTreeMap;

use http::{Method, StatusCode};
use larder_core::{Error, Result, UnixMillis, optional};
use larder_xml::Element;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    S3Store,
    client::{S3Call, ServerKind},
    list::{self, ListContext, PAGE_MAX, invalid_listing},
    xml,
};
use crate::ListEntry;

/// The position in a listing of versions.
#[derive(Debug, Clone, Default)]
pub(crate) struct VersionCursor {
    markers: Option<[String; 2]>,
    /// The latest eligible version or delete marker of each key.
    latest: BTreeMap<Vec<u8>, DatedVersion>,
}

/// A version or a delete marker in a listing.
#[derive(Debug, Clone)]
struct DatedVersion {
    /// When it was written, in milliseconds since the Unix epoch.
    time: i128,
    element: Element,
}

impl S3Store {
    /// Returns whether versioning is enabled.
    pub(crate) async fn is_versioned(&self) -> Result<bool> {
        let state = self.bucket_document(&[("versioning", "")], "the bucket's versioning").await?;
        Ok(state.text("Status") == Some("Enabled"))
    }

    /// Returns whether the bucket has a lifecycle rule that erases old versions below `prefix`.
    pub(crate) async fn expires_versions(&self, prefix: &str) -> Result<bool> {
        let request = self.bucket_document(&[("lifecycle", "")], "the bucket's lifecycle rules");
        let Some(rules) = optional(request.await)? else { return Ok(false) };
        // A store that ignores the parameter answers with a listing.
        if !rules.name.contains("Lifecycle") {
            return Err(Error::unsupported("the store does not report its lifecycle rules"));
        }
        let prefix = format!("{}{prefix}", self.client.endpoint.prefix());
        Ok(rules.all("Rule").any(|rule| erases_versions(rule, &prefix)))
    }

    /// Returns whether the store is known to date a multipart object by its completion.
    pub(crate) fn dates_uploads_by_completion(&self) -> bool {
        self.client.server() == ServerKind::Minio
    }

    /// Returns the next versions that were current at `at`. Their keys name the version ids.
    pub(crate) async fn versions_at(
        &self,
        prefix: &str,
        at: UnixMillis,
        mut cursor: VersionCursor,
    ) -> Result<(Vec<ListEntry>, Option<VersionCursor>)> {
        let mount_prefix = self.client.endpoint.prefix();
        let markers = cursor.markers.take();
        let prefix = &format!("{mount_prefix}{prefix}");
        let mut query = vec![("versions", ""), ("encoding-type", "url"), ("prefix", prefix)];
        let names = ["key-marker", "version-id-marker"].into_iter();
        query.extend(
            names
                .zip(markers.iter().flatten().map(String::as_str))
                .filter(|(_, marker)| !marker.is_empty()),
        );
        let what = "the versions of the bucket (s3:ListBucketVersions)";
        let root = self.bucket_document(&query, what).await?;
        let name = |element: &Element, field| {
            let text = element.bytes(field).unwrap_or_default();
            if root.text("EncodingType").is_some() { list::decode(text) } else { text.to_owned() }
        };
        for version in
            root.children.iter().filter(|it| matches!(&*it.name, "Version" | "DeleteMarker"))
        {
            let time = version
                .text("LastModified")
                .and_then(|it| OffsetDateTime::parse(it, &Rfc3339).ok());
            let time = time.ok_or_else(|| invalid_listing("a version has no time"))?;
            let key = name(version, "Key");
            let time = time.unix_timestamp_nanos() / 1_000_000;
            if time > at.0.into() && version.text("VersionId").is_none_or(|it| it == "null") {
                return Err(Error::unsupported(
                    "the bucket was changed without versioning after that time; choose a later one",
                ));
            }
            if time <= at.0.into()
                && cursor.latest.get(&key).is_none_or(|latest| latest.time < time)
            {
                cursor.latest.insert(key, DatedVersion { time, element: version.clone() });
            }
        }
        let mut complete = std::mem::take(&mut cursor.latest);
        if root.text("IsTruncated") == Some("true") {
            // The next page may have more versions of the last key.
            cursor.latest.extend(complete.pop_last());
            let key = String::from_utf8_lossy(&name(&root, "NextKeyMarker")).into_owned();
            cursor.markers =
                Some([key, root.text("NextVersionIdMarker").unwrap_or_default().to_owned()]);
            if cursor.markers == markers {
                return Err(invalid_listing("the listing of versions is stuck"));
            }
        }
        let context = ListContext { mount_prefix, prefix, skipped: &self.skipped };
        let mut entries = Vec::new();
        let elements = complete.iter().map(|(name, latest)| (name, &latest.element));
        for (name, version) in elements.filter(|(_, element)| element.name == "Version") {
            match context.key(name).and_then(|key| Ok(key.zip(Some(list::status(version)?)))) {
                Ok(Some((key, status))) => {
                    let key = key.with_version(version.text("VersionId").unwrap_or("null"))?;
                    entries.push(ListEntry { key, status, storage_class: None });
                }
                Ok(None) => {}
                Err(reason) => self.skipped.record(reason, &String::from_utf8_lossy(name)),
            }
        }
        Ok((entries, Some(cursor).filter(|it| it.markers.is_some())))
    }

    async fn bucket_document(&self, query: &[(&str, &str)], what: &str) -> Result<Element> {
        let request = async {
            let reply = self.client.send(S3Call::new(Method::GET, None).query(query)).await?;
            let http = &self.client.http;
            if reply.status() != StatusCode::OK {
                return Err(self.client.response_error(reply, what).await);
            }
            xml::parse(&http.collect(reply.into_body(), PAGE_MAX, http.read_timeout()).await?)
        };
        self.meter.count("list", request).await
    }
}

/// Returns whether a lifecycle rule can have erased versions below `prefix`. The rule's status and
/// number of days are ignored, because the store does not say what they were in the past.
fn erases_versions(rule: &Element, prefix: &str) -> bool {
    let filter = rule.child("Filter").map(|filter| filter.child("And").unwrap_or(filter));
    let scope = filter.unwrap_or(rule).text("Prefix").unwrap_or_default();
    // The elements other than `NoncurrentVersionExpiration` are MinIO's.
    let actions = ["NoncurrentVersionExpiration", "DelMarkerExpiration", "AllVersionsExpiration"];
    let erases = actions.iter().any(|name| rule.child(name).is_some())
        || rule.find_text("ExpiredObjectAllVersions").is_some_and(|value| value == "true");
    erases && (scope.starts_with(prefix) || prefix.starts_with(scope))
}
