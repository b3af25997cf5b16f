// SPDX-License-Identifier: Apache-2.0
//! Resumable multipart uploads: given an upload's token, any process can send the missing parts.
//!
//! Parts are read on demand, so parts that the store already has are not read, and a failed part
//! can be read again. Failed uploads are not aborted automatically; that is up to the caller.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt, future::BoxFuture, stream::FuturesOrdered};
use http::{Method, StatusCode};
use larder_core::{
    Attributes, ByteRange, FileStatus, Key, Result, TransferProgress, body::ReadPart,
};
use larder_xml::Element;

use crate::{
    WritePrecondition,
    http::UploadSource,
    http::headers,
    layer::retry::UPLOAD_OUTAGE_MAX,
    multipart::{PART_SIZE, PartLayout},
};

use super::{
    checksums::UploadPayload,
    client::S3Call,
    parts::{ActiveUpload, UploadedPart},
    store::S3Store,
    upload::CONFLICT,
    write::{UploadTarget, with_content_type},
    xml,
};

/// Persists the token of a new upload, before any part is sent.
pub type SaveUploadToken = Arc<dyn Fn(String) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// A file whose parts can be read one by one.
pub struct ResumableFile<'a> {
    /// The file size in bytes.
    pub length: u64,
    /// The attributes to store with the object.
    pub attributes: &'a Attributes,
    /// The token of an earlier upload to resume, if any.
    pub resume_token: Option<String>,
    /// Reads a range of the file.
    pub read: ReadPart,
    /// Called with the token when a new upload is started.
    pub save_token: SaveUploadToken,
}

/// A multipart upload whose parts have all been uploaded, ready to be completed.
#[derive(Debug)]
pub struct ReadyUpload {
    upload: String,
    length: u64,
    parts: Vec<UploadedPart>,
}

/// A parsed upload token, `SIZE ID`: the part size and the store's upload id.
struct UploadToken {
    part_size: u64,
    id: String,
}

impl UploadToken {
    fn parse(name: &str) -> Option<Self> {
        let (part_size, id) = name.split_once(' ')?;
        Some(Self { part_size: part_size.parse().ok().filter(|it| *it > 0)?, id: id.to_owned() })
    }
}

impl S3Store {
    /// Uploads the parts of a file that the store does not have yet.
    pub(crate) async fn send_missing(
        &self,
        key: &Key,
        file: &ResumableFile<'_>,
    ) -> Result<ReadyUpload> {
        let name = self.client.endpoint.name_to_write(key)?;
        let what = self.client.endpoint.uri(key);
        let target = UploadTarget {
            name: &name,
            what: &what,
            query: &[],
            precondition: WritePrecondition::None,
        };
        let token = file.resume_token.as_deref().and_then(UploadToken::parse);
        let existing = match &token {
            Some(token) => self.list_parts(&target, &token.id).await?,
            None => None,
        };
        let (token, mut existing) = match (token, existing) {
            (Some(token), Some(existing)) => (token, existing),
            // Start a new upload if there is none to resume, or if the earlier one was completed or
            // aborted (possibly by a lifecycle rule).
            _ => (self.start_resumable(&target, key, file).await?, BTreeMap::new()),
        };
        let parts = PartLayout::with_part_size(file.length, token.part_size);
        let has_all = existing.len() as u64 == parts.count();
        let upload = ActiveUpload { target: &target, id: &token.id, flow: &self.part_flow(&name) };
        let buffered = if self.supports_trailers() { 0 } else { token.part_size };
        let numbered = (1_u64..).zip(parts.ranges());
        let mut parts = Vec::new();
        let mut sending = FuturesOrdered::new();
        for (number, range) in numbered {
            while !upload.flow.may_add_part(sending.len(), buffered)
                && let Some(part) = sending.next().await
            {
                parts.push(part?);
            }
            let range = ByteRange::new(range.start, range.end);
            let existing = existing.remove(&number).filter(|(length, _)| *length == range.length());
            sending.push_back(async move {
                let Some((_, sent)) = existing else {
                    return self.read_and_send(upload, number, range, &file.read).await;
                };
                TransferProgress::current().record_read(range.start..range.end);
                Ok(sent)
            });
        }
        while let Some(part) = sending.next().await {
            parts.push(part?);
        }
        drop(sending);
        if has_all {
            // The store already had every part, so the source was never read. Read one byte to
            // verify that it is unchanged.
            drop((file.read)(ByteRange::new(file.length - 1, file.length)).await?);
        }
        Ok(ReadyUpload { upload: token.id, length: file.length, parts })
    }

    /// Completes the multipart upload, creating the object.
    pub(crate) async fn complete_resumable(
        &self,
        key: &Key,
        ready: ReadyUpload,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let name = self.client.endpoint.name_to_write(key)?;
        let what = self.client.endpoint.uri(key);
        let target = UploadTarget { name: &name, what: &what, query: &[], precondition };
        let etag = self
            .complete_conditionally(&target, &ready.upload, ready.parts, UPLOAD_OUTAGE_MAX)
            .await;
        // The store still lists the parts of such an upload, but will never complete it.
        if etag.as_ref().is_err_and(|error| error.message().contains(CONFLICT)) {
            self.record_and_abort(&name, &ready.upload).await;
        }
        self.status_after_write(key, ready.length, headers::version(&etag?)).await
    }

    /// Aborts an abandoned upload, freeing its parts in the store.
    pub(crate) async fn abort_resumable(&self, key: &Key, upload: &str) -> Result<()> {
        let name = self.client.endpoint.name_to_write(key)?;
        if let Some(UploadToken { id, .. }) = UploadToken::parse(upload) {
            self.record_and_abort(&name, &id).await;
        }
        Ok(())
    }

    async fn start_resumable(
        &self,
        target: &UploadTarget<'_>,
        key: &Key,
        file: &ResumableFile<'_>,
    ) -> Result<UploadToken> {
        let headers = self.attribute_headers(&with_content_type(file.attributes, key)).await?;
        let started = self.create_multipart_upload(target, headers, true);
        let id = self.meter.count("write", started).await?;
        let part_size = PartLayout::new(file.length, PART_SIZE).size();
        let saved = (file.save_token)(format!("{part_size} {id}")).await;
        if let Err(error) = saved {
            self.record_and_abort(target.name, &id).await;
            return Err(error);
        }
        Ok(UploadToken { part_size, id })
    }

    async fn read_and_send(
        &self,
        to: ActiveUpload<'_>,
        number: u64,
        range: ByteRange,
        read: &ReadPart,
    ) -> Result<UploadedPart> {
        let send = || async move {
            let source = UploadSource::new(read(range).await?, range.length());
            // A retry can reread the part, so buffer it only if the store needs the checksum before
            // the body.
            let buffered = match self.supports_trailers() {
                true => None,
                false => self.try_buffer(&source, range.length()).await?,
            };
            let streamed = UploadPayload::Streamed(&source, range.length());
            self.put_part(to, number, buffered.as_ref().map_or(streamed, UploadPayload::Buffered))
                .await
        };
        self.send_part(to, range.length(), send).await
    }

    /// Lists the uploaded parts with their lengths. Returns `None` if the upload does not exist.
    async fn list_parts(
        &self,
        target: &UploadTarget<'_>,
        upload: &str,
    ) -> Result<Option<BTreeMap<u64, (u64, UploadedPart)>>> {
        let mut existing = BTreeMap::new();
        let mut after = "0".to_owned();
        loop {
            let query = [("part-number-marker", after.as_str()), ("uploadId", upload)];
            let call = S3Call::new(Method::GET, Some(target.name)).query(&query);
            let reply = self.request("list", call).await?;
            match reply.status() {
                StatusCode::OK => {}
                StatusCode::NOT_FOUND => return Ok(None),
                _ => return Err(self.error(&reply, target.what)),
            }
            let page = xml::parse(reply.body())?;
            let count = existing.len();
            existing.extend(page.all("Part").filter_map(parse_part));
            let next = page.text("NextPartNumberMarker").unwrap_or_default();
            if page.text("IsTruncated") != Some("true") || existing.len() == count {
                return Ok(Some(existing));
            }
            after = next.to_owned();
        }
    }
}

/// Parses a ListParts entry into part number, length and acknowledgement.
fn parse_part(element: &Element) -> Option<(u64, (u64, UploadedPart))> {
    let number = |name| element.text(name)?.trim().parse().ok();
    let etag = element.text("ETag").filter(|etag| !etag.is_empty())?.to_owned();
    let crc32 = element.text("ChecksumCRC32").map(str::to_owned);
    Some((number("PartNumber")?, (number("Size")?, UploadedPart { etag, crc32 })))
}
