// SPDX-License-Identifier: Apache-2.0
//! ListObjectsV2, one page per call.
//!
//! Keys are requested URL-encoded, because XML cannot represent every character; unencoded
//! responses are accepted too. Timestamps are truncated to seconds, so that they match those from
//! HEAD. The directory marker of the mount's own prefix is omitted, since an empty key is not a
//! file. Other entries that cannot be represented are skipped and recorded.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{Method, StatusCode};
use larder_core::{Error, ErrorKind, FileStatus, Key, Result, UnixMillis, Version};
use larder_xml::Element;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, percent_encode};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{
    ListEntry, ListPage, ListRequest, ListStart,
    capabilities::MissingCapability,
    http::headers::{self, sanitize},
    skipped::{SkipReason, SkippedNames},
};

use super::{
    client::{S3Call, ServerKind},
    order::{MINIO_TAG, tree_order},
    store::S3Store,
    xml,
};

/// Maximum size of a listing response in bytes: twice the size of 1,000 fully percent-encoded keys
/// of 1,024 bytes each.
pub(super) const PAGE_MAX: usize = 8 << 20;
/// Maximum length of a storage class name, in characters.
const CLASS_MAX: usize = 64;
/// Maximum number of consecutive empty listing pages. A page is empty if it covers only a directory
/// marker or deleted keys.
const EMPTY_PAGES_MAX: u32 = 1_000;

impl S3Store {
    /// Returns the next non-empty page (or the last page), in the store's native order.
    pub(super) async fn list_native(&self, request: &ListRequest) -> Result<ListPage> {
        let mut page = self.list_once(request).await?;
        for _ in 0..EMPTY_PAGES_MAX {
            if !page.entries.is_empty() || !page.prefixes.is_empty() {
                break;
            }
            let Some(token) = page.next else { break };
            let request = ListRequest { start: ListStart::Token(token), ..request.clone() };
            page = self.meter.count("list", self.list_once(&request)).await?;
        }
        Ok(page)
    }

    async fn list_once(&self, request: &ListRequest) -> Result<ListPage> {
        let endpoint = &self.client.endpoint;
        let prefix = format!("{}{}", endpoint.prefix(), request.prefix);
        let max = request.max.clamp(1, 1000).to_string();
        let after;
        let mut query = vec![("list-type", "2"), ("encoding-type", "url"), ("max-keys", &max)];
        if !prefix.is_empty() {
            query.push(("prefix", &prefix));
        }
        if let Some(delimiter) = request.delimiter.as_deref().filter(|text| !text.is_empty()) {
            query.push(("delimiter", delimiter));
        }
        match &request.start {
            ListStart::Beginning => {}
            // Every key with the prefix follows this one, but Garage would list none.
            ListStart::After(key) if *key < request.prefix => {}
            ListStart::After(key) => {
                after = format!("{}{key}", endpoint.prefix());
                query.push(("start-after", &after));
            }
            ListStart::Token(token) => query.push(("continuation-token", token)),
        }
        let reply = match self.client.send(S3Call::new(Method::GET, None).query(&query)).await {
            // No key in this store can have the prefix, so the request was not sent.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(ListPage::default()),
            reply => reply?,
        };
        let what = format!("s3://{}/{prefix}", endpoint.bucket);
        if reply.status() != StatusCode::OK {
            return Err(self.client.response_error(reply, &what).await);
        }
        let http = &self.client.http;
        let document = http.collect(reply.into_body(), PAGE_MAX, http.read_timeout()).await?;
        let mount_prefix = endpoint.prefix();
        let skipped = &self.skipped;
        let mut page =
            parse_page(&document, &ListContext { mount_prefix, prefix: &prefix, skipped })
                .map_err(|error| error.context(format!("listing {what}")))?;
        // A proxy may have replaced the `Server` header, and `order` has to recognise MinIO.
        if page.next.as_deref().and_then(minio_token_name).is_some() {
            self.client.set_server(ServerKind::Minio);
        }
        // Asked for the first key alone, MinIO looks up the prefix as a key. If that exists, it
        // calls the listing complete, whatever follows.
        if self.client.server() == ServerKind::Minio
            && request.max <= 1
            && page.next.is_none()
            && !query.iter().any(|(name, _)| matches!(*name, "start-after" | "continuation-token"))
            && has_key(&document, &page, &request.prefix)
        {
            page.next = Some(STANDARD.encode([&prefix, MINIO_TAG].concat()));
        }
        let keys = || page.entries.iter().map(|entry| entry.key.as_str());
        if !keys().is_sorted() && !keys().is_sorted_by(|one, next| tree_order(one, next).is_le()) {
            self.capabilities.mark_missing(MissingCapability::KeyOrder);
        }
        if page.next.is_some() && same_token(&request.start, page.next.as_deref()) {
            return Err(Error::unavailable(format!(
                "the listing of {what} is stuck: the store returned the same token twice"
            )));
        }
        Ok(page)
    }
}

/// Returns whether the one entry of a page is `key`. The marker of the mount's root, whose key is
/// empty, is only in the page's `document`.
fn has_key(document: &[u8], page: &ListPage, key: &str) -> bool {
    match page.entries.first() {
        Some(entry) => entry.key.as_str() == key,
        None => {
            key.is_empty() && xml::parse(document).is_ok_and(|it| it.child("Contents").is_some())
        }
    }
}

/// Returns the full name after which `token` continues, if MinIO has issued it.
pub(super) fn minio_token_name(token: &str) -> Option<String> {
    let decoded = STANDARD.decode(token).ok()?;
    Some(String::from_utf8_lossy(&decoded).rsplit_once("[minio_cache:")?.0.to_owned())
}

fn same_token(start: &ListStart, next: Option<&str>) -> bool {
    matches!(start, ListStart::Token(token) if Some(token.as_str()) == next)
}

/// The request context needed to parse a listing page.
pub(crate) struct ListContext<'a> {
    /// The mount's prefix, which is stripped from each key.
    pub(crate) mount_prefix: &'a str,
    /// The requested prefix, including the mount's prefix.
    pub(crate) prefix: &'a str,
    pub(crate) skipped: &'a SkippedNames,
}

/// Parses a listing page, skipping entries that cannot be represented.
pub(crate) fn parse_page(document: &[u8], context: &ListContext<'_>) -> Result<ListPage> {
    let root = xml::parse(document)?;
    if root.name != "ListBucketResult" {
        return Err(invalid_listing("not a ListBucketResult document"));
    }
    let encoded = root.text("EncodingType").is_some_and(|kind| kind.eq_ignore_ascii_case("url"));
    let name = |element: &Element, name: &str| {
        let text = element.bytes(name).unwrap_or_default();
        if encoded { decode(text) } else { text.to_owned() }
    };
    let mut page = ListPage::default();
    let mut last_skip = None;
    let mut skip = |reason: SkipReason, name: &[u8]| {
        context.skipped.record(reason, &display_name(name));
        last_skip = Some(reason);
    };
    for object in root.all("Contents") {
        let name = name(object, "Key");
        let entry = context.key(&name).and_then(|key| {
            // An empty key is the directory marker of the mount root.
            let Some(key) = key else { return Ok(None) };
            let class = object.text("StorageClass").map(str::trim);
            let class = class.filter(|class| !matches!(*class, "" | "STANDARD"));
            let storage_class = class.map(|class| sanitize(class, CLASS_MAX));
            Ok(Some(ListEntry { key, status: status(object)?, storage_class }))
        });
        match entry {
            Ok(entry) => page.entries.extend(entry),
            Err(reason) => skip(reason, &name),
        }
    }
    for group in root.all("CommonPrefixes") {
        let name = name(group, "Prefix");
        match context.key(&name) {
            Ok(prefix) => page.prefixes.extend(prefix.map(String::from)),
            Err(reason) => skip(reason, &name),
        }
    }
    if last_skip == Some(SkipReason::PrefixMismatch) && page == ListPage::default() {
        return Err(invalid_listing("all keys are outside of the requested prefix"));
    }
    let token = root.text("NextContinuationToken").filter(|token| !token.is_empty());
    let is_truncated = |text: &str| text.trim().eq_ignore_ascii_case("true");
    if root.text("IsTruncated").map_or(token.is_some(), is_truncated) {
        let token = token.ok_or_else(|| {
            invalid_listing("the listing is truncated but has no continuation token")
        })?;
        page.next = Some(token.to_owned());
    }
    Ok(page)
}

impl ListContext<'_> {
    /// Converts a full object key to a key relative to the mount. Returns `None` for the mount
    /// root.
    pub(super) fn key(&self, name: &[u8]) -> Result<Option<Key>, SkipReason> {
        if !name.starts_with(self.prefix.as_bytes()) {
            return Err(SkipReason::PrefixMismatch);
        }
        let relative =
            name.strip_prefix(self.mount_prefix.as_bytes()).ok_or(SkipReason::PrefixMismatch)?;
        let relative = std::str::from_utf8(relative).map_err(|_| SkipReason::NotUtf8)?;
        if relative.contains('\0') {
            return Err(SkipReason::ContainsNul);
        }
        let key = Key::new(relative).map_err(|_| SkipReason::TooLong)?;
        Ok((!key.is_root()).then_some(key))
    }
}

pub(super) fn status(object: &Element) -> Result<FileStatus, SkipReason> {
    let length = object.text("Size").and_then(|size| size.trim().parse().ok());
    Ok(FileStatus {
        length: length.ok_or(SkipReason::NoLength)?,
        version: version(object)?,
        modified: object.text("LastModified").and_then(date).unwrap_or_default(),
        attributes: None,
        execute_bits: 0,
    })
}

/// Parses the ETag of a listed object. Some stores occasionally omit it from listings but return it
/// on HEAD.
fn version(object: &Element) -> Result<Version, SkipReason> {
    match object.text("ETag").map(str::trim) {
        None | Some("" | "\"\"") => Ok(Version::unknown()),
        Some(etag) => headers::version(etag).ok_or(SkipReason::NoVersion),
    }
}

/// Parses an RFC 3339 timestamp, truncated to seconds to match HTTP headers.
pub(super) fn date(text: &str) -> Option<UnixMillis> {
    let seconds = OffsetDateTime::parse(text.trim(), &Rfc3339).ok()?.unix_timestamp();
    Some(UnixMillis(seconds.checked_mul(1000)?))
}

/// Decodes S3's `encoding-type=url`, in which `+` is a space.
pub(super) fn decode(text: &[u8]) -> Vec<u8> {
    let spaced: Vec<u8> = text.iter().map(|c| if *c == b'+' { b' ' } else { *c }).collect();
    percent_decode(&spaced).collect()
}

/// Formats a key for display, percent-encoding invalid UTF-8: `caf%E9`.
fn display_name(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(percent_encode(chunk.invalid(), NON_ALPHANUMERIC));
    }
    text
}

pub(super) fn invalid_listing(what: &str) -> Error {
    Error::unavailable(format!("invalid response from the store: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "p/";

    fn page(inner: &str) -> Result<ListPage> {
        parse(inner.as_bytes(), &SkippedNames::default())
    }

    fn parse(inner: &[u8], skipped: &SkippedNames) -> Result<ListPage> {
        let document = [b"<ListBucketResult>", inner, b"</ListBucketResult>"].concat();
        parse_page(&document, &ListContext { mount_prefix: PREFIX, prefix: PREFIX, skipped })
    }

    const ENTRY: &str = "<Contents><Key>p/a%2Bb+%25+%C3%BC</Key><Size>5</Size>\
        <ETag>&quot;x&quot;</ETag><LastModified>1970-01-01T00:00:02.750Z</LastModified>\
        <StorageClass>GLACIER</StorageClass></Contents>";

    #[test]
    fn a_page_is_read_with_and_without_encoding() {
        let encoded = format!(
            "<EncodingType>url</EncodingType>{ENTRY}<CommonPrefixes><Prefix>p/d%2F</Prefix>\
             </CommonPrefixes><IsTruncated>true</IsTruncated>\
             <NextContinuationToken> opaque+</NextContinuationToken>"
        );
        let page = page(&encoded).expect("a page");
        assert_eq!(page.entries[0].key.as_str(), "a+b % ü");
        assert_eq!(page.entries[0].status.version.as_str(), "x");
        assert_eq!(page.entries[0].status.modified, UnixMillis(2000));
        assert_eq!(page.entries[0].storage_class.as_deref(), Some("GLACIER"));
        assert_eq!(page.prefixes, ["d/"]);
        assert_eq!(page.next.as_deref(), Some(" opaque+"));
        let raw = super::tests::page(ENTRY).expect("a page");
        assert_eq!(raw.entries[0].key.as_str(), "a%2Bb+%25+%C3%BC");
    }

    #[test]
    fn invalid_listings_are_rejected() {
        let outside = ENTRY.replace("p/", "q/");
        let tokenless = "<IsTruncated>true</IsTruncated>";
        for inner in [outside.as_str(), tokenless, "<Cont"] {
            assert!(page(inner).is_err(), "{inner}");
        }
        let marker = ENTRY.replace("a%2Bb+%25+%C3%BC", "");
        assert_eq!(page(&marker).expect("a page"), ListPage::default());
    }

    #[test]
    fn a_token_continues_a_listing_unless_that_is_said_to_be_complete() {
        for (flag, next) in [
            ("", Some("t")),
            ("<IsTruncated>True</IsTruncated>", Some("t")),
            ("<IsTruncated>false</IsTruncated>", None),
        ] {
            let page = page(&format!("{flag}<NextContinuationToken>t</NextContinuationToken>"));
            assert_eq!(page.expect("a page").next.as_deref(), next, "{flag}");
        }
    }

    /// Returns XML for an entry with this key (encoded or raw), followed by a valid entry.
    fn with_valid_entry(encoding: &str, key: &[u8]) -> Vec<u8> {
        let odd = ENTRY.split("a%2Bb+%25+%C3%BC").collect::<Vec<_>>();
        let good = ENTRY.replace("a%2Bb+%25+%C3%BC", "good");
        [encoding.as_bytes(), odd[0].as_bytes(), key, odd[1].as_bytes(), good.as_bytes()].concat()
    }

    #[test]
    fn keys_with_special_characters_are_listed() {
        let url = "<EncodingType>url</EncodingType>";
        for (encoding, key, shown) in [
            (url, &b"a%01%0D%7F%EF%BF%BFb"[..], "a\u{1}\r\u{7f}\u{ffff}b"),
            ("", b"a&#x1;&#13;&#xffff;b", "a\u{1}\r\u{ffff}b"),
            ("", b"a\x01\x0b\xef\xbf\xbfb", "a\u{1}\u{b}\u{ffff}b"),
            ("", b"Net & Works", "Net & Works"),
        ] {
            let skipped = SkippedNames::default();
            let page = parse(&with_valid_entry(encoding, key), &skipped).expect("a page");
            let keys: Vec<_> = page.entries.iter().map(|entry| entry.key.as_str()).collect();
            assert_eq!(keys, [shown, "good"]);
            assert_eq!(skipped.report(), []);
        }
    }

    #[test]
    fn entry_without_etag_is_listed() {
        for tag in ["<ETag>&quot;&quot;</ETag>", "<ETag></ETag>", "<ETag/>", ""] {
            let page = page(&ENTRY.replace("<ETag>&quot;x&quot;</ETag>", tag)).expect("a page");
            assert!(!page.entries[0].status.version.is_known(), "{tag}");
            assert_eq!(page.entries[0].status.length, 5);
        }
    }

    #[test]
    fn invalid_entries_are_skipped_and_counted() {
        let url = "<EncodingType>url</EncodingType>";
        let long = "k".repeat(1025);
        let entry = |from: &str, to: &str| ENTRY.replace(from, to).into_bytes();
        let good = with_valid_entry("", b"other");
        for (odd, reason, example) in [
            (with_valid_entry(url, b"caf%E9"), SkipReason::NotUtf8, "p/caf%E9"),
            (with_valid_entry("", b"caf\xe9"), SkipReason::NotUtf8, "p/caf%E9"),
            (with_valid_entry(url, b"a%00"), SkipReason::ContainsNul, "p/a\0"),
            (with_valid_entry("", b"a&#0;"), SkipReason::ContainsNul, "p/a\0"),
            (with_valid_entry("", long.as_bytes()), SkipReason::TooLong, "p/kkk"),
            (entry("p/", "q/"), SkipReason::PrefixMismatch, "q/a%2Bb"),
            (entry("Key>", "Name>"), SkipReason::PrefixMismatch, ""),
            (entry("<Size>5</Size>", "<Size>-5</Size>"), SkipReason::NoLength, "p/a%2Bb"),
            (entry("<Size>5</Size>", ""), SkipReason::NoLength, "p/a%2Bb"),
            (entry("&quot;x&quot;", "a&#10;b"), SkipReason::NoVersion, "p/a%2Bb"),
            (
                b"<CommonPrefixes><Prefix>p/\xe9/</Prefix></CommonPrefixes>".to_vec(),
                SkipReason::NotUtf8,
                "p/%E9/",
            ),
        ] {
            let skipped = SkippedNames::default();
            let page = parse(&[&*odd, &*good].concat(), &skipped).expect("a page");
            assert!(page.entries.iter().any(|entry| entry.key.as_str() == "good"), "{reason:?}");
            let report = skipped.report();
            assert_eq!(
                report.iter().map(|r| (r.reason, r.names)).collect::<Vec<_>>(),
                [(reason, 1)]
            );
            assert!(report[0].example.starts_with(example), "{}", report[0].example);
        }
    }
}
