// SPDX-License-Identifier: Apache-2.0
//! Routes multipart upload requests to the node that holds the parts, so that a client can send
//! each request to any node.
//!
//! In a cluster, an upload id starts with the id of the node that created the upload. Ids from an
//! earlier release, or from before the node joined, have no such prefix, so all members are
//! queried.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_client::{MountRecord, write::ByteStream};
use larder_core::{Attributes, Error, ErrorKind, Path, Random, Result, TaskKind};
use serde::de::DeserializeOwned;

use crate::{
    CompletedUpload, ListedUpload, NewPart, Part, Upload, UploadPeers, UploadQuery, Uploads,
    lease::{LeaseReply, LeaseRequest},
    protocol::{
        CHUNK_MAX, LeaseAnswer, UploadMessage, UploadOperation, UploadSubject, call, no_such_upload,
    },
};

/// Hexadecimal digits in an upload id: the node id, followed by the random part.
const NODE_DIGITS: usize = 16;
const RANDOM_DIGITS: usize = 32;
/// Maximum number of nodes queried concurrently.
const FAN_OUT_MAX: usize = 16;

/// The state of a multipart upload.
#[derive(Debug)]
pub enum UploadState {
    /// The upload accepts parts.
    Open(UploadHandle),
    /// The upload was recently completed as this version.
    Completed(CompletedUpload),
}

/// An open upload, on this node or another.
#[derive(Debug, Clone)]
pub struct UploadHandle(UploadLocation);

#[derive(Debug, Clone)]
enum UploadLocation {
    Local(Upload),
    Remote(Arc<RemoteUpload>),
}

#[derive(Debug)]
struct RemoteUpload {
    peers: Arc<dyn UploadPeers>,
    node: u64,
    store_location: String,
    id: String,
    path: Path,
}

/// A part that is being received. It is discarded if dropped before [`PartWriter::commit`].
#[derive(Debug)]
pub struct PartWriter<'a>(PartDestination<'a>);

#[derive(Debug)]
enum PartDestination<'a> {
    Local(NewPart<'a>),
    Remote(RemotePart),
}

#[derive(Debug)]
struct RemotePart {
    upload: Arc<RemoteUpload>,
    number: u32,
    attempt: u64,
    /// The number of bytes of this part that the upload's owner has received.
    offset: u64,
    buffer: Vec<u8>,
    needs_discard: bool,
}

impl Uploads {
    /// Finds the upload with this id and path on any node.
    ///
    /// Fails with `NotFound` if there is no such upload or its node has left the cluster;
    /// `Unavailable` if its node does not respond.
    pub async fn locate(&self, mount: &MountRecord, id: &str, path: &Path) -> Result<UploadState> {
        // Look for the upload before checking for its completion. A completion is recorded before
        // the parts are removed, so this order cannot miss both.
        let local = self.find(id, path).await;
        if let Some(completed) = self.completed(id, path) {
            return Ok(UploadState::Completed(completed));
        }
        if let Some(upload) = local {
            upload.check_location(&mount.location_id()).await?;
            return Ok(UploadState::Open(UploadHandle(UploadLocation::Local(upload))));
        }
        let peers = self.peers().ok_or_else(no_such_upload)?;
        let find = |node| {
            let peers = Arc::clone(peers);
            let id = id.to_owned();
            let path = path.clone();
            RemoteUpload { peers, node, store_location: mount.location_id(), id, path }.find()
        };
        if let Some(node) = node_of(id).filter(|node| *node != peers.local_node()) {
            return find(node).await;
        }
        if !(mount.is_shared && is_hexadecimal(id, RANDOM_DIGITS)) {
            return Err(no_such_upload());
        }
        let mut responses =
            stream::iter(peers.other_nodes()?).map(find).buffer_unordered(FAN_OUT_MAX);
        let mut failure = no_such_upload();
        while let Some(response) = responses.next().await {
            match response {
                Ok(state) => return Ok(state),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Returns a page of a mount's uploads, and whether more follow. For a shared mount, it covers
    /// all nodes.
    ///
    /// Fails with `Unavailable` if a member does not respond.
    pub async fn list(
        &self,
        mount: &MountRecord,
        query: &UploadQuery,
    ) -> Result<(Vec<ListedUpload>, bool)> {
        let mut page = self.list_local(&mount.name, query).await;
        if let Some(peers) = self.peers().filter(|_| mount.is_shared) {
            let list_on = |node| async move {
                let subject =
                    UploadSubject::Listing { mount: mount.name.clone(), query: query.clone() };
                let request =
                    UploadMessage { node, place: mount.location_id(), subject, lease: None };
                call::<Vec<ListedUpload>>(&**peers, &request, &[]).await
            };
            let mut responses =
                stream::iter(peers.other_nodes()?).map(list_on).buffer_unordered(FAN_OUT_MAX);
            while let Some(response) = responses.next().await {
                match response {
                    Ok((uploads, _)) => page.extend(uploads),
                    // The node has left the cluster, and its uploads are gone.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(error.context("cannot list the uploads of all nodes")),
                }
                page.sort();
                page.truncate(query.limit + 1);
            }
        }
        let is_truncated = page.len() > query.limit;
        page.truncate(query.limit);
        Ok((page, is_truncated))
    }

    /// Aborts an upload.
    ///
    /// Fails with `AlreadyExists` while the upload is being completed; `Unavailable` if its node
    /// does not respond.
    pub async fn abort(&self, upload: UploadHandle) -> Result<()> {
        match upload.0 {
            UploadLocation::Local(upload) => self.abort_local(upload).await,
            UploadLocation::Remote(upload) => {
                // Check the local lease table too, because this node grants the lease itself if the
                // upload's owner does not support leases.
                self.leases.begin_abort(&upload.id)?;
                let end = UploadOperation::End { version: None, fingerprint: None };
                let result = upload.send_request(end).await;
                self.leases.remove(&upload.id);
                result
            }
        }
    }

    /// Records the outcome of a completion, and removes the parts.
    pub(crate) async fn finish(&self, upload: &UploadHandle, done: CompletedUpload) -> Result<()> {
        match &upload.0 {
            UploadLocation::Local(upload) => self.complete(upload.clone(), done).await,
            UploadLocation::Remote(upload) => {
                self.record_completion(&upload.id, &upload.path, done.clone());
                let CompletedUpload { version, fingerprint } = done;
                let end = UploadOperation::End { version: Some(version), fingerprint };
                upload.send_request::<()>(end).await?;
            }
        }
        Ok(())
    }

    /// Sends a lease request to the node that stores the upload's parts. If that node does not
    /// support leases, this node grants the lease itself. Such a lease excludes only the requests
    /// that reach this node.
    pub(crate) async fn request_lease(
        &self,
        upload: &UploadHandle,
        request: LeaseRequest,
    ) -> Result<LeaseReply> {
        match &upload.0 {
            UploadLocation::Local(upload) => {
                self.serve_lease(&upload.id, &upload.path, &request).await
            }
            UploadLocation::Remote(upload) => {
                if let Some(reply) = upload.lease(request.clone()).await? {
                    return Ok(reply);
                }
                let reply = self.leases.apply(&upload.id, &request);
                Ok(self.completed(&upload.id, &upload.path).map_or(reply, LeaseReply::Completed))
            }
        }
    }
}

impl UploadHandle {
    pub(crate) fn path(&self) -> &Path {
        match &self.0 {
            UploadLocation::Local(upload) => &upload.path,
            UploadLocation::Remote(upload) => &upload.path,
        }
    }

    /// Starts writing a part.
    pub async fn part(&self, number: u32) -> Result<PartWriter<'_>> {
        Ok(PartWriter(match &self.0 {
            UploadLocation::Local(upload) => PartDestination::Local(upload.part(number).await?),
            UploadLocation::Remote(upload) => PartDestination::Remote(RemotePart {
                upload: Arc::clone(upload),
                number,
                attempt: Random::new().next(),
                offset: 0,
                buffer: Vec::new(),
                needs_discard: false,
            }),
        }))
    }

    /// Returns the upload's parts, ordered by number.
    pub async fn parts(&self) -> Result<Vec<Part>> {
        match &self.0 {
            UploadLocation::Local(upload) => upload.parts().await,
            UploadLocation::Remote(upload) => upload.send_request(UploadOperation::Parts).await,
        }
    }

    /// Returns the attributes for the completed file.
    pub async fn attributes(&self) -> Result<Attributes> {
        match &self.0 {
            UploadLocation::Local(upload) => Ok(upload.attributes().await),
            UploadLocation::Remote(upload) => {
                upload.send_request(UploadOperation::Attributes).await
            }
        }
    }

    /// Streams the concatenated data of `parts`.
    pub fn joined(&self, parts: Vec<Part>) -> ByteStream {
        let upload = match &self.0 {
            UploadLocation::Local(upload) => return upload.joined(&parts),
            UploadLocation::Remote(upload) => Arc::clone(upload),
        };
        let chunks = parts.into_iter().flat_map(|part| {
            (0..part.length).step_by(CHUNK_MAX).map(move |offset| (part.clone(), offset))
        });
        let read = move |(part, offset)| Arc::clone(&upload).read(part, offset);
        stream::iter(chunks).then(read).boxed()
    }
}

impl PartWriter<'_> {
    /// Appends bytes.
    pub async fn write(&mut self, bytes: &Bytes) -> Result<()> {
        match &mut self.0 {
            PartDestination::Local(part) => part.write(bytes).await,
            PartDestination::Remote(part) => part.write(bytes).await,
        }
    }

    /// Makes the part durable, replacing any earlier part with the same number.
    pub async fn commit(self, tag: &str) -> Result<()> {
        match self.0 {
            PartDestination::Local(part) => part.commit(tag).await,
            PartDestination::Remote(mut part) => {
                part.send(Some(tag.to_owned())).await?;
                part.needs_discard = false;
                Ok(())
            }
        }
    }
}

impl RemoteUpload {
    async fn find(self) -> Result<UploadState> {
        Ok(match self.lease(LeaseRequest::Inspect).await? {
            Some(LeaseReply::Completed(completed)) => UploadState::Completed(completed),
            _ => UploadState::Open(UploadHandle(UploadLocation::Remote(Arc::new(self)))),
        })
    }

    /// Sends a lease request to the upload's owner. Returns `None` if the upload is open and the
    /// owner does not support leases.
    async fn lease(&self, lease: LeaseRequest) -> Result<Option<LeaseReply>> {
        let request = UploadMessage { lease: Some(lease), ..self.request(UploadOperation::Find) };
        let (answer, _) = call(&*self.peers, &request, &[]).await?;
        Ok(match answer {
            LeaseAnswer::Supported(reply) => Some(reply),
            LeaseAnswer::Unsupported(version) => version.map(|version| {
                LeaseReply::Completed(CompletedUpload { version, fingerprint: None })
            }),
        })
    }

    async fn read(self: Arc<Self>, part: Part, offset: u64) -> Result<Bytes> {
        let operation = UploadOperation::Read { number: part.number, tag: part.tag, offset };
        // The caller writing the file would mistake `NotFound` for an error from the store.
        let unreadable = |error: Error| Error::unavailable(error.message()).with_source(error);
        let ((), chunk) = self.exchange(operation, &[]).await.map_err(unreadable)?;
        if chunk.len() as u64 != (part.length - offset).min(CHUNK_MAX as u64) {
            let number = part.number;
            return Err(Error::unavailable(format!("part {number} has changed; send it again")));
        }
        Ok(chunk)
    }

    async fn send_request<T: DeserializeOwned>(&self, operation: UploadOperation) -> Result<T> {
        let (reply, _) = self.exchange(operation, &[]).await?;
        Ok(reply)
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        operation: UploadOperation,
        chunk: &[u8],
    ) -> Result<(T, Bytes)> {
        call(&*self.peers, &self.request(operation), chunk).await
    }

    fn request(&self, operation: UploadOperation) -> UploadMessage {
        let subject =
            UploadSubject::Upload { id: self.id.clone(), path: self.path.clone(), operation };
        UploadMessage { node: self.node, place: self.store_location.clone(), subject, lease: None }
    }
}

impl RemotePart {
    async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            if self.buffer.len() == CHUNK_MAX {
                self.send(None).await?;
            }
            let (taken, rest) = bytes.split_at(bytes.len().min(CHUNK_MAX - self.buffer.len()));
            self.buffer.extend_from_slice(taken);
            bytes = rest;
        }
        Ok(())
    }

    async fn send(&mut self, tag: Option<String>) -> Result<()> {
        self.needs_discard = true;
        let number = self.number;
        let attempt = self.attempt;
        let offset = self.offset;
        let operation = UploadOperation::Append { number, attempt, offset, tag };
        self.upload.exchange::<()>(operation, &self.buffer).await?;
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

impl Drop for RemotePart {
    fn drop(&mut self) {
        if self.needs_discard
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let upload = Arc::clone(&self.upload);
            let attempt = self.attempt;
            // Discard the incomplete part in the background. If that fails, its file is removed
            // later along with the upload.
            TaskKind::Maintenance.spawn_on(&runtime, async move {
                upload.send_request::<()>(UploadOperation::Discard { attempt }).await
            });
        }
    }
}

/// Returns the node id encoded in an upload id, if any.
fn node_of(id: &str) -> Option<u64> {
    let digits = is_hexadecimal(id, NODE_DIGITS + RANDOM_DIGITS).then(|| &id[..NODE_DIGITS])?;
    u64::from_str_radix(digits, 16).ok()
}

fn is_hexadecimal(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
