// SPDX-License-Identifier: Apache-2.0
//! The peer protocol for multipart uploads, and its server side on the node that holds the parts.
//!
//! That node only stores parts. The node that received the client's request authorizes it, verifies
//! its checksums, logs it, and writes the completed file to the store.
//!
//! A part is sent in chunks, one per message. This bounds memory use, and lets each byte be
//! authenticated before it is written. The receiving node keeps no state between two chunks.
//!
//! A message is one line of JSON, followed by the bytes of a chunk if it has one.

use std::{fmt::Debug, time::SystemTime};

use bytes::Bytes;
use futures::future::BoxFuture;
use larder_client::Filesystem;
use larder_core::{Attributes, Error, ErrorKind, MountName, Path, Result, Version};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    CompletedUpload, Part, Upload, Uploads,
    lease::{LeaseReply, LeaseRequest},
};

/// Maximum bytes of part data per message.
pub(crate) const CHUNK_MAX: usize = 512 << 10;
/// Maximum uploads per listing page, as in S3.
pub const UPLOADS_PAGE_MAX: usize = 1_000;

/// The other nodes of the cluster, identified by node id and never by address.
pub trait UploadPeers: Debug + Send + Sync {
    /// Returns the id of this node.
    fn local_node(&self) -> u64;

    /// Returns the ids of all other members, reachable or not.
    ///
    /// Fails with `Unavailable` if this node may have peers that it has not discovered yet.
    fn other_nodes(&self) -> Result<Vec<u64>>;

    /// Delivers a message to [`Uploads::serve`] on a node, and returns its reply.
    ///
    /// Fails with `NotFound` if that node is not a member, and with `Unavailable` if it does not
    /// respond.
    fn call(&self, node: u64, message: Bytes) -> BoxFuture<'_, Result<Bytes>>;
}

/// Selects a page of the uploads to one mount, ordered by key and id.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UploadQuery {
    /// Only keys with this prefix.
    pub prefix: String,
    /// Only keys after this one.
    pub after_key: String,
    /// If set, also includes the uploads for `after_key` itself whose id is greater than this.
    pub after_id: Option<String>,
    /// Maximum number of uploads in the page.
    pub limit: usize,
}

/// An upload in a listing.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListedUpload {
    /// The key of the destination file.
    pub key: String,
    /// The upload id.
    pub id: String,
    /// When the upload was created.
    pub begun: SystemTime,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UploadMessage {
    /// The id of the intended recipient. Another node may have taken over its address.
    pub(crate) node: u64,
    /// The store location that the mount refers to on the sender.
    pub(crate) place: String,
    pub(crate) subject: UploadSubject,
    /// A lease request, sent with [`UploadOperation::Find`] and answered with a [`LeaseReply`]. A
    /// node that does not support leases ignores this field and replies to the `Find` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<LeaseRequest>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UploadSubject {
    /// Returns a list of [`ListedUpload`].
    Listing { mount: MountName, query: UploadQuery },
    /// An operation on the upload with this id, which must be for this path.
    Upload { id: String, path: Path, operation: UploadOperation },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UploadOperation {
    /// Returns the file's version if the upload was recently completed, otherwise `null`.
    Find,
    /// Returns a list of [`Part`].
    Parts,
    /// Returns the attributes of the file.
    Attributes,
    /// Appends the message's chunk to the part `number`. `attempt` distinguishes concurrent uploads
    /// of that part, and a `tag` marks the last chunk.
    Append { number: u32, attempt: u64, offset: u64, tag: Option<String> },
    /// Removes an attempt that failed.
    Discard { attempt: u64 },
    /// Returns one chunk of a part.
    Read { number: u32, tag: String, offset: u64 },
    /// Removes the upload. `version` is the resulting file version if it was completed, or `None`
    /// if it was aborted.
    End {
        version: Option<Version>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fingerprint: Option<String>,
    },
}

/// The response to a lease request, from a node that may or may not support leases.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum LeaseAnswer {
    Supported(LeaseReply),
    /// The answer to [`UploadOperation::Find`].
    Unsupported(Option<Version>),
}

/// An error serialized in a reply.
#[derive(Debug, Serialize, Deserialize)]
struct WireError {
    kind: ErrorKind,
    message: String,
}

impl Uploads {
    /// Handles a message from another node, which the caller must have authenticated.
    pub async fn serve(&self, filesystem: &Filesystem, message: Bytes) -> Bytes {
        self.dispatch(filesystem, message).await.unwrap_or_else(|error| {
            let failure = WireError { kind: error.kind(), message: error.message().to_owned() };
            encode(&Err::<(), _>(failure), &[]).unwrap_or_default()
        })
    }

    async fn dispatch(&self, filesystem: &Filesystem, message: Bytes) -> Result<Bytes> {
        let (UploadMessage { node, place, subject, lease }, chunk) = decode(&message)?;
        if self.peers().is_none_or(|peers| peers.local_node() != node) {
            return Err(Error::unavailable(format!(
                "a different node is running at the address of node {node:016x}; start that \
                 node, or run `larder forget` if it is gone"
            )));
        }
        let is_mounted =
            |name| filesystem.mount(name).is_ok_and(|mount| mount.location_id() == place);
        match subject {
            UploadSubject::Listing { mount, query } => match is_mounted(&mount) {
                true => reply(&self.list_local(&mount, &query).await, &[]),
                false => reply(&Vec::<ListedUpload>::new(), &[]),
            },
            UploadSubject::Upload { path, .. } if !is_mounted(&path.mount) => {
                Err(Error::not_found(format!(
                    "mount '{}' is missing or refers to a different store on node {node:016x}; \
                     give all nodes the same mounts",
                    path.mount
                )))
            }
            UploadSubject::Upload { id, path, operation } => {
                if let Some(request) = lease {
                    return reply(&self.serve_peer_lease(&id, &path, &request).await?, &[]);
                }
                // Look for the upload before checking for its completion. A completion is recorded
                // before the parts are removed, so this order cannot miss both.
                let upload = self.find(&id, &path).await;
                if let (UploadOperation::Find, Some(done)) =
                    (&operation, self.completed(&id, &path))
                {
                    return reply(&Some(done.version), &[]);
                }
                let upload = upload.ok_or_else(no_such_upload)?;
                upload.check_location(&place).await?;
                self.execute(upload, operation, &chunk).await
            }
        }
    }

    async fn execute(
        &self,
        upload: Upload,
        operation: UploadOperation,
        chunk: &Bytes,
    ) -> Result<Bytes> {
        match operation {
            UploadOperation::Find => return reply(&None::<Version>, &[]),
            UploadOperation::Parts => return reply::<Vec<Part>>(&upload.parts().await?, &[]),
            UploadOperation::Attributes => {
                return reply::<Attributes>(&upload.attributes().await, &[]);
            }
            UploadOperation::Read { number, tag, offset } => {
                return reply(&(), &upload.read(number, validate_tag(&tag)?, offset).await?);
            }
            UploadOperation::Append { number, attempt, offset, tag } => {
                let mut part = upload.resume_part(number, attempt, offset).await?;
                part.write(chunk).await?;
                match tag {
                    Some(tag) => part.commit(validate_tag(&tag)?).await?,
                    None => part.suspend().await?,
                }
            }
            UploadOperation::Discard { attempt } => upload.discard_attempt(attempt).await,
            UploadOperation::End { version: Some(version), fingerprint } => {
                self.complete(upload, CompletedUpload { version, fingerprint }).await;
            }
            UploadOperation::End { version: None, .. } => self.abort_local(upload).await?,
        }
        reply(&(), &[])
    }
}

/// Sends a request, and returns the response and its chunk.
pub(crate) async fn call<T: DeserializeOwned>(
    peers: &dyn UploadPeers,
    request: &UploadMessage,
    chunk: &[u8],
) -> Result<(T, Bytes)> {
    let reply = peers.call(request.node, encode(request, chunk)?).await?;
    let (response, chunk) = decode::<Result<T, WireError>>(&reply)?;
    Ok((response.map_err(|WireError { kind, message }| Error::new(kind, message))?, chunk))
}

pub(crate) fn no_such_upload() -> Error {
    Error::not_found(
        "The specified upload does not exist. The upload ID may be invalid, or the upload may \
         have been aborted or completed.",
    )
}

/// Validates a tag, which becomes part of a file name.
fn validate_tag(tag: &str) -> Result<&str> {
    match tag.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => Ok(tag),
        false => Err(Error::invalid("the tag of a part is not hexadecimal")),
    }
}

fn reply<T: Serialize>(response: &T, chunk: &[u8]) -> Result<Bytes> {
    encode(&Ok::<_, WireError>(response), chunk)
}

fn encode(head: &impl Serialize, chunk: &[u8]) -> Result<Bytes> {
    let head = serde_json::to_vec(head).map_err(|error| {
        Error::internal("cannot encode a multipart upload message").with_source(error)
    })?;
    Ok([&head[..], b"\n", chunk].concat().into())
}

fn decode<T: DeserializeOwned>(message: &Bytes) -> Result<(T, Bytes)> {
    let end = message.iter().position(|byte| *byte == b'\n').map_or(message.len(), |at| at + 1);
    let head = serde_json::from_slice(&message[..end]).map_err(|error| {
        let message =
            "cannot decode a peer's multipart upload message; run the same release on all nodes";
        Error::unavailable(message).with_source(error)
    })?;
    Ok((head, message.slice(end..)))
}
