// SPDX-License-Identifier: Apache-2.0
//! Uploads large files with Put Block and Put Block List.
//!
//! Not every existing blob accepts blocks, and the request body can be read only once. So the
//! upload first sends a one-byte block as a probe. If the probe is rejected, the file is sent with
//! a single Put Blob instead, which is also atomic.
//!
//! Azure cannot abort an upload. It discards uncommitted blocks after a week, or when any writer
//! commits the blob. The commit of another upload that is in progress then fails.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{Method, request::Parts};
use larder_async_trait::async_trait;
use larder_core::{Attributes, Error, FileStatus, Random, Result};
use larder_xml::{Element, XmlWriter};

use super::{attributes::set_scope, error, store::Azure};
use crate::{
    WritePrecondition,
    adapter::{
        Commit, PartSink, Uploader,
        rest::{self, set_header},
    },
    http::{OutgoingBody, UploadSource},
};

/// Maximum size of a single Put Blob, in bytes.
const PUT_BLOB_MAX: u64 = 5_000 << 20;
/// The largest file that gets a `Content-MD5`, which Azure does not compute for blocks. MD5 cannot
/// be parallelized, and is slower than the upload.
const MD5_LENGTH_MAX: u64 = 1 << 30;
/// Length of a block id in bytes, before Base64 encoding.
const ID_LENGTH: usize = 24;
/// Minimum block id length. With shorter ids, concurrent uploads could overwrite each other's
/// blocks.
const ID_LENGTH_MIN: usize = 8;

/// An upload of one blob in blocks.
pub(super) struct BlockUpload {
    azure: Arc<Azure>,
    name: String,
    attributes: Attributes,
    /// All block ids of a blob must have the same length.
    id_length: usize,
}

impl Azure {
    /// Begins the upload of a file whose `length` may be unknown. Returns `None` if it must be sent
    /// in a single request.
    pub(super) async fn begin_blocks(
        &self,
        name: &str,
        length: Option<u64>,
        attributes: &Attributes,
    ) -> Result<Option<BlockUpload>> {
        if self.directory(name).await?.is_some() {
            return Ok(None);
        }
        // Invalid attributes must fail before the data is sent.
        self.put_request(name, "", attributes, WritePrecondition::None)?;
        let probe = || self.probe_blocks(name, length, attributes);
        let id_length = self.uploader.step(&self.uploader.flow(name), "write", probe).await?;
        Ok(id_length.map(|id_length| BlockUpload {
            azure: self.this.upgrade().expect("the adapter is in use"),
            name: name.to_owned(),
            attributes: attributes.clone(),
            id_length,
        }))
    }

    /// Returns the length of the block ids that the blob `name` accepts, if it accepts blocks.
    async fn probe_blocks(
        &self,
        name: &str,
        length: Option<u64>,
        attributes: &Attributes,
    ) -> Result<Option<usize>> {
        let mut id_length = ID_LENGTH;
        // The commit discards this block.
        let probe = |id_length| self.block_request(name, &new_id(id_length), attributes);
        let mut reply = self.exchange(probe(id_length)?, OutgoingBody::from_bytes("0")).await?;
        if error::code(&reply) == Some("InvalidBlobOrBlock")
            && let Some(found) = self.id_length(name).await.filter(|it| *it >= ID_LENGTH_MIN)
        {
            id_length = found;
            reply = self.exchange(probe(id_length)?, OutgoingBody::from_bytes("0")).await?;
        }
        match error::code(&reply) {
            Some(
                "BlobOperationNotSupported"
                | "InvalidBlobOrBlock"
                | "BlockCountExceedsLimit"
                | "BlobArchived",
            ) if length.is_none_or(|it| it <= PUT_BLOB_MAX) => Ok(None),
            _ => self.check_response(reply, name).await.map(|_| Some(id_length)),
        }
    }

    /// Returns the length of the block ids that another writer used for `name`, if Azure reports
    /// any.
    async fn id_length(&self, name: &str) -> Option<usize> {
        let url = format!("{}&comp=blocklist&blocklisttype=all", self.url(name));
        let reply = self
            .send(rest::request_head(Method::GET, &url).ok()?, OutgoingBody::empty(), name)
            .await;
        let body = self.rest.bytes(reply.ok()?).await.ok()?;
        let root = Element::parse(&body).ok()?;
        // The response has one list of committed blocks and one of uncommitted blocks. Take the
        // last id in either.
        let id = root.children.iter().flat_map(|list| &list.children).next_back()?.text("Name")?;
        Some(BASE64_STANDARD.decode(id).ok()?.len())
    }

    fn block_request(&self, name: &str, id: &str, attributes: &Attributes) -> Result<Parts> {
        let url = format!("{}&comp=block&blockid={}", self.url(name), rest::encode_component(id));
        let mut head = rest::request_head(Method::PUT, &url)?;
        set_scope(&mut head, attributes).map(|()| head)
    }
}

#[async_trait]
impl PartSink for BlockUpload {
    fn uploader(&self) -> &Uploader {
        &self.azure.uploader
    }

    fn wants_md5(&self, length: u64) -> bool {
        length <= MD5_LENGTH_MAX
    }

    async fn put_part(&self, source: &UploadSource, length: u64) -> Result<String> {
        let id = new_id(self.id_length);
        let head = self.azure.block_request(&self.name, &id, &self.attributes)?;
        self.azure.send(head, source.body(length), &self.name).await?;
        Ok(id)
    }

    async fn commit(&self, commit: Commit<'_>) -> Result<FileStatus> {
        let put = Box::pin(self.put_block_list(&commit));
        let written = self.azure.put_with_access(&self.name, &self.attributes, put).await;
        written
            .map_err(|error| rest::map_precondition_error(error, commit.precondition, &self.name))
    }
}

impl BlockUpload {
    async fn put_block_list(&self, commit: &Commit<'_>) -> Result<FileStatus> {
        let Self { azure, name, attributes, .. } = self;
        let mut head =
            azure.put_request(name, "&comp=blocklist", attributes, commit.precondition)?;
        if let Some(md5) = commit.md5 {
            set_header(&mut head, "x-ms-blob-content-md5", &BASE64_STANDARD.encode(md5))?;
        }
        let mut list = XmlWriter::document("BlockList");
        for id in &commit.parts {
            list.text("Uncommitted", id);
        }
        let list = list.finish("BlockList");
        let send = || azure.send(head.clone(), OutgoingBody::from_bytes(list.clone()), name);
        let has_blocks = |error: &Error| !error.message().contains("InvalidBlockList");
        let reply = azure.uploader.commit_step(name, commit.outage_max, has_blocks, send).await?;
        Ok(azure.written_status(name, commit.length, reply).await)
    }
}

/// Returns a random block id of `length` bytes.
fn new_id(length: usize) -> String {
    let mut id = Random::new().next().to_le_bytes().to_vec();
    id.resize(length, 0);
    BASE64_STANDARD.encode(id)
}
