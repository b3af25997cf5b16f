// SPDX-License-Identifier: Apache-2.0
//! ListObjects and ListObjectsV2. Each request returns one page of the file system's listing.
//!
//! A continuation token wraps the store's opaque token with a Larder prefix, so that foreign tokens
//! are rejected instead of being sent to the store. Mounts of a key prefix generate their own
//! tokens.

use std::{borrow::Cow, time::SystemTime};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{HeaderValue, header};
use larder_client::message::{ListEntry, ListPage, ListReply, ListRequest, ListStart};
use larder_core::MountName;
use larder_xml::XmlWriter;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use time::{
    OffsetDateTime, format_description::StaticFormatDescription, macros::format_description,
};

use crate::{
    condition,
    error::ErrorReply,
    query::Query,
    state::{CheckedRequest, Reply, S3Call, S3State},
    target::directory_of,
};

/// Maximum number of keys per page, as in S3.
const KEYS_MAX: u32 = 1_000;
/// The format version that prefixes a continuation token before base64 encoding. Increment it when
/// the token format changes.
const TOKEN_PREFIX: &str = "1:";
/// The characters that `encoding-type=url` escapes.
const URL_ESCAPED: AsciiSet =
    NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/').remove(b'*');

const TIMESTAMP_FORMAT: StaticFormatDescription =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");

/// The parameters common to ListObjects and ListObjectsV2.
struct ListParams<'a> {
    /// The directory that the bucket is.
    mount: MountName,
    prefix: &'a str,
    delimiter: Option<&'a str>,
    max: u32,
    encoding: Encoding,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Raw,
    Url,
}

/// Whether each listed key includes an `Owner` element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OwnerElement {
    Include,
    Omit,
}

/// Handles ListObjects.
pub(crate) async fn list_v1(
    state: &S3State,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    let query = &checked.call.query;
    let params = ListParams::parse(state, checked)?;
    let marker = query.get("marker").unwrap_or("");
    let reply = params.fetch_page(state, checked, params.start_after(marker)).await?;
    let page = &reply.page;
    let mut document = XmlWriter::new("ListBucketResult");
    document.text("Name", checked.call.address.bucket());
    document.text("Prefix", &params.encoding.apply(params.prefix));
    document.text("Marker", &params.encoding.apply(marker));
    if let (Some(_), Some(_), Some(last)) = (&page.next, params.delimiter, last_name(page)) {
        document.text("NextMarker", &params.encoding.apply(last));
    }
    params.write_page(&mut document, page, OwnerElement::Include);
    Ok(with_age(xml_reply(document.finish("ListBucketResult")), &reply))
}

/// Handles ListObjectsV2.
pub(crate) async fn list_v2(
    state: &S3State,
    checked: &CheckedRequest<'_>,
) -> Result<Reply, ErrorReply> {
    let query = &checked.call.query;
    let params = ListParams::parse(state, checked)?;
    let token = query.get("continuation-token");
    let after = query.get_non_empty("start-after");
    let start = match (token.filter(|token| !token.is_empty()), after) {
        (Some(token), _) => ListStart::Token(decode_token(token)?),
        (None, Some(after)) => params.start_after(after),
        (None, None) => ListStart::Beginning,
    };
    let reply = params.fetch_page(state, checked, start).await?;
    let page = &reply.page;
    let mut document = XmlWriter::new("ListBucketResult");
    document.text("Name", checked.call.address.bucket());
    document.text("Prefix", &params.encoding.apply(params.prefix));
    if let Some(after) = after {
        document.text("StartAfter", &params.encoding.apply(after));
    }
    if let Some(token) = token {
        document.text("ContinuationToken", token);
    }
    if let Some(next) = &page.next {
        let own_token = token_without_prefix(state, checked.call, page);
        document.text("NextContinuationToken", &encode_token(own_token.as_deref().unwrap_or(next)));
    }
    document.value("KeyCount", page.entries.len() + page.prefixes.len());
    let fetch_owner = query.get("fetch-owner") == Some("true");
    params.write_page(
        &mut document,
        page,
        if fetch_owner { OwnerElement::Include } else { OwnerElement::Omit },
    );
    Ok(with_age(xml_reply(document.finish("ListBucketResult")), &reply))
}

impl<'a> ListParams<'a> {
    fn parse(state: &S3State, checked: &'a CheckedRequest<'_>) -> Result<Self, ErrorReply> {
        let query = &checked.call.query;
        let bucket = checked.call.address.bucket();
        Ok(Self {
            mount: match state.filesystem.nested_mount_points() {
                Some(points) => directory_of(&points, bucket)?,
                None => state.mount_of(bucket)?,
            },
            prefix: query.get("prefix").unwrap_or(""),
            delimiter: query.get_non_empty("delimiter"),
            max: parse_max_keys(query)?,
            encoding: Encoding::of(query)?,
        })
    }

    /// Returns the start position after `name`. If `name` is a common prefix of this listing (S3
    /// returns those as markers), all keys under it are skipped.
    fn start_after(&self, name: &str) -> ListStart {
        if name.is_empty() {
            return ListStart::Beginning;
        }
        let rolled_up = self.delimiter.is_some_and(|delimiter| {
            let rest = name.strip_prefix(self.prefix).unwrap_or("");
            rest.find(delimiter).is_some_and(|at| at + delimiter.len() == rest.len())
        });
        ListStart::After(if rolled_up { format!("{name}{}", char::MAX) } else { name.to_owned() })
    }

    async fn fetch_page(
        &self,
        state: &S3State,
        checked: &CheckedRequest<'_>,
        start: ListStart,
    ) -> Result<ListReply, ErrorReply> {
        if self.max == 0 {
            return Ok(ListReply { page: Default::default(), age: Default::default() });
        }
        let request = ListRequest {
            mount: self.mount.clone(),
            prefix: self.prefix.to_owned(),
            delimiter: self.delimiter.map(str::to_owned),
            start,
            max: self.max,
            current: true,
            now: false,
        };
        let is_first = request.start == ListStart::Beginning && self.prefix.is_empty();
        let reply = state.filesystem.list_across(&checked.caller, request).await;
        let reply = reply.map_err(|error| state.bucket_error(&self.mount, &error))?;
        if is_first && reply.page.last().is_none() {
            state.check_directory_bucket(checked.call.address.bucket()).await?;
        }
        Ok(reply)
    }

    /// Writes the elements common to ListObjects and ListObjectsV2.
    fn write_page(&self, document: &mut XmlWriter, page: &ListPage, owner: OwnerElement) {
        document.value("MaxKeys", self.max);
        if let Some(delimiter) = self.delimiter {
            document.text("Delimiter", &self.encoding.apply(delimiter));
        }
        if self.encoding == Encoding::Url {
            document.text("EncodingType", "url");
        }
        document.value("IsTruncated", page.next.is_some());
        for entry in &page.entries {
            self.write_entry(document, entry, owner);
        }
        for prefix in &page.prefixes {
            document.open("CommonPrefixes");
            document.text("Prefix", &self.encoding.apply(prefix));
            document.close("CommonPrefixes");
        }
    }

    fn write_entry(&self, document: &mut XmlWriter, entry: &ListEntry, owner: OwnerElement) {
        document.open("Contents");
        document.text("Key", &self.encoding.apply(entry.key.as_str()));
        document.text("LastModified", &format_timestamp(condition::modified(&entry.status)));
        document.text("ETag", &entry.status.version.to_etag());
        document.value("Size", entry.status.length);
        if owner == OwnerElement::Include {
            write_owner(document);
        }
        document.text("StorageClass", entry.storage_class.as_deref().unwrap_or("STANDARD"));
        document.close("Contents");
    }
}

impl Encoding {
    pub(crate) fn of(query: &Query) -> Result<Self, ErrorReply> {
        match query.get_non_empty("encoding-type") {
            None => Ok(Self::Raw),
            Some("url") => Ok(Self::Url),
            Some(other) => {
                let message = "Invalid Encoding Method specified in Request";
                Err(ErrorReply::argument("encoding-type", other, message))
            }
        }
    }

    pub(crate) fn apply(self, name: &str) -> Cow<'_, str> {
        match self {
            Self::Raw => Cow::Borrowed(name),
            Self::Url => Cow::from(utf8_percent_encode(name, &URL_ESCAPED)),
        }
    }
}

/// Returns a continuation token built from the last key of `page`, for use when the store's token
/// could leak the mount's prefix. Most stores embed the full key in their tokens.
fn token_without_prefix(state: &S3State, call: &S3Call, page: &ListPage) -> Option<String> {
    let bucket = state.filesystem.mount(&MountName::new(call.mount()).ok()?).ok()?.bucket?;
    if bucket.prefix.is_empty() { None } else { larder_client::token_after(page) }
}

fn parse_max_keys(query: &Query) -> Result<u32, ErrorReply> {
    let Some(text) = query.get_non_empty("max-keys") else { return Ok(KEYS_MAX) };
    match text.parse::<i32>().map(u32::try_from) {
        Ok(Ok(max)) => Ok(max.min(KEYS_MAX)),
        _ => {
            let message = "Argument max-keys must be an integer between 0 and 2147483647";
            Err(ErrorReply::argument("max-keys", text, message))
        }
    }
}

/// Returns the last key or common prefix of a page, in byte order.
fn last_name(page: &ListPage) -> Option<&str> {
    let entry = page.entries.last().map(|entry| entry.key.as_str());
    entry.max(page.prefixes.last().map(String::as_str))
}

fn encode_token(token: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(format!("{TOKEN_PREFIX}{token}"))
}

fn decode_token(encoded: &str) -> Result<String, ErrorReply> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    let token = text.as_deref().and_then(|text| text.strip_prefix(TOKEN_PREFIX));
    token.map(str::to_owned).ok_or_else(|| {
        let message = "The continuation token provided is incorrect";
        ErrorReply::argument("continuation-token", encoded, message)
    })
}

fn with_age(mut reply: Reply, listing: &ListReply) -> Reply {
    reply.headers_mut().insert(header::AGE, HeaderValue::from(listing.age.as_secs()));
    reply
}

/// Formats a time as an ISO 8601 timestamp, as used in S3's XML documents.
pub(crate) fn format_timestamp(time: SystemTime) -> String {
    OffsetDateTime::from(time).format(TIMESTAMP_FORMAT).unwrap_or_default()
}

/// Writes the fixed `Owner` element used for all buckets and objects.
pub(crate) fn write_owner(document: &mut XmlWriter) {
    document.open("Owner");
    document.text("ID", "larder");
    document.text("DisplayName", "larder");
    document.close("Owner");
}

/// Builds a reply with an XML body.
pub(crate) fn xml_reply(document: String) -> Reply {
    let mut reply = Reply::new(s3s::Body::from(document));
    let value = http::HeaderValue::from_static("application/xml");
    reply.headers_mut().insert(header::CONTENT_TYPE, value);
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_round_trip_and_foreign_ones_are_rejected() {
        for token in ["", "1:x", "ü/ =\n"] {
            assert_eq!(decode_token(&encode_token(token)).as_deref(), Ok(token));
        }
        for foreign in ["", "abc", "!!", "MTIz"] {
            assert!(decode_token(foreign).is_err(), "{foreign}");
        }
    }

    #[test]
    fn common_prefix_marker_skips_its_keys() {
        let params = |prefix, delimiter| ListParams {
            mount: MountName::new("lake").expect("valid name"),
            prefix,
            delimiter,
            max: 1,
            encoding: Encoding::Raw,
        };
        let after = |text: &str| ListStart::After(text.into());
        assert_eq!(params("", Some("/")).start_after("a/"), after("a/\u{10ffff}"));
        assert_eq!(params("a/", Some("/")).start_after("a/b/"), after("a/b/\u{10ffff}"));
        assert_eq!(params("a/", Some("/")).start_after("a/"), after("a/"));
        assert_eq!(params("", Some("/")).start_after("a/b"), after("a/b"));
        assert_eq!(params("", None).start_after("a/"), after("a/"));
        assert_eq!(params("", None).start_after(""), ListStart::Beginning);
    }

    #[test]
    fn url_encoding_escapes_space_and_plus() {
        let encoded = Encoding::Url.apply("a b+ü/\u{1}&%");
        assert_eq!(encoded, "a%20b%2B%C3%BC/%01%26%25");
    }
}
