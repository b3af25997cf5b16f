// SPDX-License-Identifier: Apache-2.0
//! ListParts and ListMultipartUploads for stores that are not S3.

use larder_client::MountRecord;
use larder_core::Result;
use larder_multipart::{ListedUpload, UPLOADS_PAGE_MAX, UploadHandle, UploadQuery, Uploads};
use larder_xml::XmlWriter;

use super::multipart::{log_and_convert, upload_error};
use crate::{
    address::Address,
    error::ErrorReply,
    list::{Encoding, format_timestamp, xml_reply},
    query::Query,
    state::{Reply, S3Call},
};

/// Parts in one page at most, as in S3.
const PARTS_PAGE_MAX: usize = 1_000;

/// An entry of ListMultipartUploads. Both kinds count towards `max-uploads`.
enum UploadListEntry {
    Upload(ListedUpload),
    CommonPrefix(String),
}

pub(super) async fn list_parts(
    upload: &UploadHandle,
    address: &Address,
    query: &Query,
) -> Result<Reply, ErrorReply> {
    let limit = integer(query, "max-parts")?.unwrap_or(PARTS_PAGE_MAX).min(PARTS_PAGE_MAX);
    let marker = integer(query, "part-number-marker")?.unwrap_or(0);
    let mut parts = upload.parts().await.map_err(upload_error)?;
    parts.retain(|part| part.number as usize > marker);
    // A crash may have left two parts with the same number; list only the later one.
    let latest = parts.chunk_by(|a, b| a.number == b.number).filter_map(<[_]>::last);
    let mut page: Vec<_> = latest.take(limit + 1).collect();
    let is_truncated = limit > 0 && page.len() > limit;
    page.truncate(limit);
    let mut document = XmlWriter::new("ListPartsResult");
    document.text("Bucket", address.bucket());
    document.text("Key", address.key());
    document.text("UploadId", query.get("uploadId").unwrap_or_default());
    document.value("PartNumberMarker", marker);
    if let Some(last) = page.last() {
        document.value("NextPartNumberMarker", last.number);
    }
    document.value("MaxParts", limit);
    document.value("IsTruncated", is_truncated);
    for part in page {
        document.open("Part");
        document.value("PartNumber", part.number);
        document.text("LastModified", &format_timestamp(part.modified));
        document.text("ETag", &format!("\"{}\"", part.tag));
        document.value("Size", part.length);
        document.close("Part");
    }
    Ok(xml_reply(document.finish("ListPartsResult")))
}

/// Handles ListMultipartUploads. Includes the uploads staged on all nodes, because a cleanup tool
/// can abort only the uploads that are listed.
pub(super) async fn list_uploads(
    uploads: &Uploads,
    record: &MountRecord,
    call: &S3Call,
) -> Result<Reply, ErrorReply> {
    let (query, keys) = (&call.query, call.keys());
    let prefix = query.get("prefix").unwrap_or_default();
    let marker = query.get("key-marker").unwrap_or_default();
    let encoding = Encoding::of(query)?;
    let shown = |key: &str| encoding.apply(&keys.to_bucket(key)).into_owned();
    let delimiter = query.get_non_empty("delimiter");
    let selection = UploadQuery {
        prefix: keys.to_mount(prefix),
        after_key: keys.to_mount(marker),
        after_id: query.get_non_empty("upload-id-marker").map(str::to_owned),
        limit: integer(query, "max-uploads")?.unwrap_or(UPLOADS_PAGE_MAX).min(UPLOADS_PAGE_MAX),
    };
    let page = entries(uploads, record, &selection, delimiter).await;
    let mut page = page.map_err(|error| log_and_convert(&error))?;
    let has_more = page.len() > selection.limit;
    page.truncate(selection.limit);
    let next = page.last().filter(|_| has_more);
    let mut document = XmlWriter::new("ListMultipartUploadsResult");
    document.text("Bucket", call.address.bucket());
    document.text("KeyMarker", &encoding.apply(marker));
    document.text("UploadIdMarker", selection.after_id.as_deref().unwrap_or_default());
    document.text("Prefix", &encoding.apply(prefix));
    if let Some(delimiter) = delimiter {
        document.text("Delimiter", &encoding.apply(delimiter));
    }
    if encoding == Encoding::Url {
        document.text("EncodingType", "url");
    }
    document.value("MaxUploads", selection.limit);
    document.value("IsTruncated", next.is_some());
    if let Some(next) = next {
        let (key, id) = match next {
            UploadListEntry::Upload(upload) => (&upload.key, upload.id.as_str()),
            UploadListEntry::CommonPrefix(prefix) => (prefix, ""),
        };
        document.text("NextKeyMarker", &shown(key));
        document.text("NextUploadIdMarker", id);
    }
    // Put all uploads before all common prefixes, because some parsers need elements of the same
    // kind to be adjacent.
    page.sort_by_key(|entry| matches!(entry, UploadListEntry::CommonPrefix(_)));
    for entry in &page {
        match entry {
            UploadListEntry::Upload(upload) => {
                document.open("Upload");
                document.text("Key", &shown(&upload.key));
                document.text("UploadId", &upload.id);
                document.text("Initiated", &format_timestamp(upload.begun));
                document.close("Upload");
            }
            UploadListEntry::CommonPrefix(prefix) => {
                document.open("CommonPrefixes");
                document.text("Prefix", &shown(prefix));
                document.close("CommonPrefixes");
            }
        }
    }
    Ok(xml_reply(document.finish("ListMultipartUploadsResult")))
}

/// Returns the entries that sort after the request's markers. A result longer than the page limit
/// indicates that another page follows.
async fn entries(
    uploads: &Uploads,
    record: &MountRecord,
    selection: &UploadQuery,
    delimiter: Option<&str>,
) -> Result<Vec<UploadListEntry>> {
    let mut cursor = UploadQuery { limit: UPLOADS_PAGE_MAX, ..selection.clone() };
    let mut entries = Vec::new();
    let mut last_prefix = selection.after_key.clone();
    loop {
        let (batch, has_more) = uploads.list(record, &cursor).await?;
        if let Some(last) = batch.last() {
            (cursor.after_key, cursor.after_id) = (last.key.clone(), Some(last.id.clone()));
        }
        for upload in batch {
            match delimiter.and_then(|it| common_prefix(&upload.key, &selection.prefix, it)) {
                None => entries.push(UploadListEntry::Upload(upload)),
                Some(prefix) if prefix > last_prefix => {
                    last_prefix.clone_from(&prefix);
                    entries.push(UploadListEntry::CommonPrefix(prefix));
                }
                Some(_) => {}
            }
        }
        if !has_more || entries.len() > selection.limit {
            return Ok(entries);
        }
    }
}

fn common_prefix(key: &str, prefix: &str, delimiter: &str) -> Option<String> {
    let (segment, _) = key.strip_prefix(prefix)?.split_once(delimiter)?;
    Some(format!("{prefix}{segment}{delimiter}"))
}

fn integer(query: &Query, name: &str) -> Result<Option<usize>, ErrorReply> {
    let parsed = query.get_non_empty(name).map(|text| {
        let message = format!("{name} must be an integer that is not negative");
        text.parse().map_err(|_| ErrorReply::argument(name, text, message))
    });
    parsed.transpose()
}
