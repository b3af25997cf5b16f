// SPDX-License-Identifier: Apache-2.0
//! Uploads large files with Put Block and Put Block List.
//!
//! Not every existing blob accepts blocks, and the request body can be read only once. So the
//! upload first sends a one-byte block as a probe. If the probe is rejected, the file is sent with
//! a single Put Blob instead, which is also atomic.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{StreamExt, TryStreamExt};
use http::{Method, request::Parts};
use larder_core::{Attributes, Random, Result};
use larder_xml::{Element, XmlWriter};
use md5::{Digest, Md5};
use parking_lot::Mutex;

use super::{attributes::set_scope, error, store::Azure};
use crate::{
    NewFile,
    adapter::rest::{self, set_header},
    http::{OutgoingBody, UploadSource},
};

/// The default block size. It grows if the file would exceed `BLOCKS_MAX` blocks.
const BLOCK: u64 = 64 << 20;
const BLOCKS_MAX: u64 = 50_000;
/// Maximum size of a single Put Blob, in bytes.
const PUT_BLOB_MAX: u64 = 5_000 << 20;
/// Length of a block id in bytes, before Base64 encoding.
const ID_LENGTH: usize = 24;
/// Minimum block id length. With shorter ids, concurrent uploads could overwrite each other's
/// blocks.
const ID_LENGTH_MIN: usize = 8;

/// Generates the block ids of one upload. All block ids of a blob must have the same length.
pub(super) struct BlockIds {
    upload: u64,
    length: usize,
}

impl BlockIds {
    fn id(&self, number: u64) -> String {
        // A block id is the block number (two bytes suffice for `BLOCKS_MAX`) followed by the
        // random upload id.
        let mut id = [&number.to_le_bytes()[..2], &self.upload.to_le_bytes()[..]].concat();
        id.resize(self.length, 0);
        BASE64_STANDARD.encode(id)
    }
}

impl Azure {
    /// Returns block ids that the blob `name` accepts, or `None` if the file must be sent in a
    /// single request.
    pub(super) async fn block_ids(
        &self,
        name: &str,
        length: u64,
        attributes: &Attributes,
    ) -> Result<Option<BlockIds>> {
        if length <= BLOCK {
            return Ok(None);
        }
        let mut ids = BlockIds { upload: Random::new().next(), length: ID_LENGTH };
        // The real first block replaces this one.
        let probe = |ids: &BlockIds| self.block_request(name, &ids.id(0), attributes);
        let mut reply = self.exchange(probe(&ids)?, OutgoingBody::from_bytes("0")).await?;
        if error::code(&reply) == Some("InvalidBlobOrBlock")
            && let Some(length) = self.id_length(name).await.filter(|it| *it >= ID_LENGTH_MIN)
        {
            ids.length = length;
            reply = self.exchange(probe(&ids)?, OutgoingBody::from_bytes("0")).await?;
        }
        match error::code(&reply) {
            Some(
                "BlobOperationNotSupported"
                | "InvalidBlobOrBlock"
                | "BlockCountExceedsLimit"
                | "BlobArchived",
            ) if length <= PUT_BLOB_MAX => Ok(None),
            _ => self.check_response(reply, name).await.map(|_| Some(ids)),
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

    /// Uploads the blocks and returns the request that commits them. The MD5 is computed here,
    /// because Azure does not compute it for block uploads.
    pub(super) async fn put_blocks(
        &self,
        name: &str,
        file: NewFile<'_>,
        ids: &BlockIds,
    ) -> Result<(Parts, OutgoingBody)> {
        let mut head =
            self.put_request(name, "&comp=blocklist", file.attributes, file.precondition)?;
        let md5 = Arc::new(Mutex::new(Md5::new()));
        let hasher = Arc::clone(&md5);
        let body = file.body.inspect_ok(move |it| hasher.lock().update(it));
        let (source, size) = (
            UploadSource::new(body.boxed(), file.length),
            BLOCK.max(file.length.div_ceil(BLOCKS_MAX)),
        );
        let mut list = XmlWriter::document("BlockList");
        for number in 0..file.length.div_ceil(size) {
            let (id, block) = (ids.id(number), source.body(size.min(file.length - number * size)));
            self.send(self.block_request(name, &id, file.attributes)?, block, name).await?;
            list.text("Uncommitted", &id);
        }
        let md5 = md5.lock().clone().finalize();
        set_header(&mut head, "x-ms-blob-content-md5", &BASE64_STANDARD.encode(md5))?;
        Ok((head, OutgoingBody::from_bytes(list.finish("BlockList"))))
    }
}
