// SPDX-License-Identifier: Apache-2.0
//! GetObject and HeadObject.

use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode,
    header::{CONTENT_RANGE, IF_MATCH, IF_NONE_MATCH, RANGE},
};
use hyper::body::Incoming;
use larder_core::{ByteRange, Error, FileStatus, Key, RangeSpec, Result, Version};

use crate::{
    Condition, PartInfo, ReadOutcome,
    capabilities::MissingCapability,
    http::{RangeRead, headers},
};

use super::{client::S3Call, head, store::S3Store};

/// Maximum number of bytes drained from an unneeded error body, so that the connection can be
/// reused.
const DRAIN_MAX: usize = 16 * 1024;
const PARTS_COUNT: HeaderName = HeaderName::from_static("x-amz-mp-parts-count");

impl S3Store {
    /// Fetches an object's metadata with HEAD.
    pub(super) async fn head(&self, key: &Key) -> Result<FileStatus> {
        let name = self.client.endpoint.name_to_find(key)?;
        let query = version_query(key);
        let call = || {
            let mut call = S3Call::new(Method::HEAD, Some(&name)).query(query.as_slice());
            head::request_checksums(&mut call.headers);
            call
        };
        let reply = self.request_object("stat", &name, call).await?;
        let what = self.client.endpoint.uri(key);
        if reply.status() != StatusCode::OK {
            return Err(self.object_error(reply, &what).await);
        }
        let length = head::content_length(reply.headers(), &what)?;
        let status = head::status(reply.headers(), length, &what)?;
        match key.name().ends_with('/') {
            true => Box::pin(self.with_listed_version(key, status, reply.headers())).await,
            false => Ok(status),
        }
    }

    /// Fetches the metadata and byte range of one part of a multipart object, using HEAD.
    pub(super) async fn head_part(
        &self,
        key: &Key,
        number: u32,
    ) -> Result<Option<(FileStatus, PartInfo)>> {
        let what = self.client.endpoint.uri(key);
        if !(1..=10_000).contains(&number) {
            return Err(Error::invalid(format!("{number} is not a part number; use 1 to 10,000")));
        }
        let name = self.client.endpoint.name_to_find(key)?;
        let text = number.to_string();
        let query = [&[("partNumber", text.as_str())], version_query(key).as_slice()].concat();
        let call = |method| S3Call::new(method, Some(&name)).query(&query);
        let mut reply = self.request_object("stat", &name, || call(Method::HEAD)).await?;
        let count: Option<u32> = headers::number(reply.headers(), &PARTS_COUNT);
        if reply.status() == StatusCode::OK
            && count > Some(1)
            && !reply.headers().contains_key(CONTENT_RANGE)
        {
            // SeaweedFS omits the part's range on HEAD, so repeat the request as a GET and leave
            // its body unread.
            reply = self.meter.count("read", self.client.send(call(Method::GET))).await?;
        }
        match reply.status() {
            StatusCode::PARTIAL_CONTENT if head::length(reply.headers()) == Some(0) => {
                // Ignore the range reported for part 1 of an empty object, since no range is valid
                // there.
                if number == 1 {
                    return Ok(None);
                }
            }
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => {}
            // SeaweedFS rejects part 1 of objects that it stores inline. Every object has a first
            // part, so this is not an error.
            StatusCode::BAD_REQUEST if number == 1 => return Ok(None),
            StatusCode::RANGE_NOT_SATISFIABLE => {
                return Err(Error::invalid(format!("{what} has no part {number}")));
            }
            _ => return Err(self.object_error(reply, &what).await),
        }
        // A store that ignores part numbers returns no range.
        let Some((range, total)) = headers::content_range(reply.headers())? else {
            return Ok(None);
        };
        if count.is_none() && range != ByteRange::new(0, total) {
            return Ok(None);
        }
        let status = head::without_checksums(head::status(reply.headers(), total, &what)?);
        Ok(Some((status, PartInfo { range, count })))
    }

    /// Reads a range with GET. If the store's 304 responses omit `Last-Modified`, revalidation uses
    /// HEAD first; otherwise metadata-only changes would never be noticed.
    pub(super) async fn get(
        &self,
        key: &Key,
        span: RangeSpec,
        condition: &Condition,
    ) -> Result<ReadOutcome> {
        if key.name().ends_with('/') {
            let status = Box::pin(self.head(key)).await?;
            if status.length == 0 {
                let what = self.client.endpoint.uri(key);
                return RangeRead { span, condition, what: &what }.outcome_for_empty_file(status);
            }
        }
        let Condition::NoneMatch(version) = condition else {
            return self.get_once(key, span, condition).await;
        };
        if self.capabilities.is_missing(MissingCapability::ConfirmedDates) {
            let status = self.head(key).await?;
            if status.version == *version {
                return Ok(ReadOutcome::Unchanged { modified: Some(status.modified) });
            }
            return self.meter.count("read", Box::pin(self.get_once(key, span, condition))).await;
        }
        let outcome = self.get_once(key, span, condition).await?;
        if matches!(outcome, ReadOutcome::Unchanged { modified: None }) {
            self.capabilities.mark_missing(MissingCapability::ConfirmedDates);
        }
        Ok(outcome)
    }

    async fn get_once(
        &self,
        key: &Key,
        span: RangeSpec,
        condition: &Condition,
    ) -> Result<ReadOutcome> {
        let name = self.client.endpoint.name_to_find(key)?;
        let what = self.client.endpoint.uri(key);
        let request = RangeRead { span, condition, what: &what };
        let Ok(range) = request.range() else {
            return request.outcome_without_body(self.head(key).await?);
        };
        let mut headers = HeaderMap::new();
        match range {
            Some(range) => drop(headers.insert(RANGE, range)),
            None => head::request_checksums(&mut headers),
        }
        // Weak ETags never satisfy `If-Match` (RFC 9110 §13.1.1), so they are compared locally
        // below.
        match condition {
            // Send no `If-Match`: the version id already pins the version, and SeaweedFS would
            // compare the ETag with the latest version's ETag.
            Condition::Match(_) if key.version_id().is_some() => {}
            Condition::Match(version) if !version.as_str().starts_with("W/") => {
                headers.insert(IF_MATCH, header_value(&version.to_etag())?);
            }
            Condition::NoneMatch(version) => {
                headers.insert(IF_NONE_MATCH, header_value(&version.to_etag())?);
            }
            Condition::Match(_) | Condition::None => {}
        }
        let query = version_query(key);
        let call = || S3Call {
            headers: headers.clone(),
            query: query.as_slice(),
            ..S3Call::new(Method::GET, Some(&name))
        };
        let reply = self.request_object("read", &name, call).await?;
        match (reply.status(), condition) {
            (StatusCode::OK, _) => self.content(reply, &request),
            // Ignore the bogus range that MinIO and Garage report for an empty object.
            (StatusCode::PARTIAL_CONTENT, _)
                if is_suffix_of_empty_object(span, reply.headers()) =>
            {
                let status = head::status(reply.headers(), 0, &what)?;
                request.outcome_without_body(head::without_checksums(status))
            }
            (StatusCode::PARTIAL_CONTENT, _) if span != RangeSpec::All => {
                self.content(reply, &request)
            }
            (StatusCode::NOT_MODIFIED, Condition::NoneMatch(_)) => {
                Ok(ReadOutcome::Unchanged { modified: headers::modified(reply.headers()) })
            }
            (StatusCode::RANGE_NOT_SATISFIABLE, _) if span != RangeSpec::All => {
                self.drain(reply).await;
                let status = self.meter.count("stat", self.head(key)).await?;
                if span.resolve(status.length).is_some() {
                    // The object grew between the two requests.
                    return Err(Error::unavailable(format!(
                        "{what} changed while it was being read"
                    )));
                }
                request.outcome_without_body(status)
            }
            _ => Err(self.object_error(reply, &what).await),
        }
    }

    /// Converts an error response for an object. If the bucket is missing, the object is reported
    /// as unavailable rather than deleted.
    async fn object_error(&self, reply: Response<Incoming>, what: &str) -> Error {
        let response = self.client.read_error_response(reply).await;
        let is_bucket_missing = match response.is_bucket_missing() {
            Some(is_missing) => Ok(is_missing),
            None if self.client.is_bucket_seen() => Ok(false),
            None => {
                let call = self.client.send(S3Call::new(Method::HEAD, None));
                let reply = self.meter.count("stat", call).await;
                reply.map(|reply| reply.status() == StatusCode::NOT_FOUND)
            }
        };
        match is_bucket_missing {
            Ok(true) => Error::unavailable(self.client.endpoint.missing_bucket_message()),
            Ok(false) => response.into_error(what, &self.client.endpoint),
            Err(error) => error,
        }
    }

    /// Converts a 200 or 206 response into a read outcome.
    fn content(&self, reply: Response<Incoming>, request: &RangeRead<'_>) -> Result<ReadOutcome> {
        let reply = request.parse_response(reply)?;
        let headers = &reply.head.headers;
        let what = request.what;
        let status = match reply.part {
            Some((_, total)) => head::without_checksums(head::status(headers, total, what)?),
            None => head::status(headers, head::content_length(headers, what)?, what)?,
        };
        request.outcome(&self.client.http, reply, status)
    }

    async fn drain(&self, reply: Response<Incoming>) {
        let http = &self.client.http;
        // Ignore the result: the body is read only so that the connection can be reused.
        let _ = http.collect(reply.into_body(), DRAIN_MAX, http.read_timeout()).await;
    }
}

fn is_suffix_of_empty_object(span: RangeSpec, headers: &HeaderMap) -> bool {
    let range = headers::text(headers, &CONTENT_RANGE);
    matches!(span, RangeSpec::Last(_))
        && head::length(headers) == Some(0)
        && range.is_none_or(|range| range.ends_with("/0"))
}

/// Returns the `versionId` query parameter, if the key refers to a specific version.
fn version_query(key: &Key) -> Option<(&str, &str)> {
    key.version_id().map(|id| ("versionId", id))
}

fn header_value(text: &str) -> Result<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|error| {
        let version = Version::new(text);
        Error::invalid(format!("{version:?} is not a valid header value")).with_source(error)
    })
}
