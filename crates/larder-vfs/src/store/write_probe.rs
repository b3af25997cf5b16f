// SPDX-License-Identifier: Apache-2.0
//! Probes whether the store allows writes, so that a program gets the error at open instead of
//! after writing the file.
//!
//! S3 has no API for checking write permission. Instead, the probe starts a multipart upload, which
//! needs that permission, and aborts it, which leaves nothing behind. This is done for the first
//! file written to each mount. A store may allow one directory and deny another, so a later denial
//! is briefly cached for its directory.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use http::{HeaderMap, Method, StatusCode};
use larder_client::{
    Filesystem,
    write::{Effect, ForwardReply, ForwardRequest},
};
use larder_core::{Error, ErrorKind, Path, Result, TaskKind};
use larder_xml::Element;

use super::write_permissions::WritePermissionCache;
use crate::request::current_grant;

/// How long an open waits for the probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum size of a `CreateMultipartUpload` response.
const RESPONSE_MAX: usize = 64 << 10;

/// Finds out where the stores allow writes.
#[derive(Debug)]
pub(crate) struct WriteProbe {
    filesystem: Arc<Filesystem>,
    pub(crate) known: WritePermissionCache,
}

impl WriteProbe {
    pub(crate) fn new(filesystem: Arc<Filesystem>) -> Arc<Self> {
        Arc::new(Self { filesystem, known: WritePermissionCache::default() })
    }

    /// Checks that the store allows writing `file`.
    ///
    /// Fails with `Denied` if the store would reject the upload.
    pub(crate) async fn check(self: &Arc<Self>, file: &Path) -> Result<()> {
        let now = self.filesystem.clock().elapsed();
        if self.known.is_denied(file, now) {
            return Err(denied(file));
        }
        if self.known.is_probed(&file.mount) {
            return Ok(());
        }
        let this = Arc::clone(self);
        let probed = file.clone();
        let probe = TaskKind::Probe.spawn(async move { this.probe_upload(&probed).await });
        let response =
            self.filesystem.clock().timeout(PROBE_TIMEOUT, probe).await.and_then(Result::ok);
        // Any other failure is left for the actual upload to report.
        if matches!(response, Some(Ok(StatusCode::FORBIDDEN))) {
            self.known.deny(file, now);
            return Err(denied(file));
        }
        self.known.mark_probed(&file.mount);
        Ok(())
    }

    /// Caches a denial if `outcome` shows that the store rejected a write to `file`.
    pub(crate) fn record(&self, file: &Path, outcome: &Result<()>) {
        if outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::Denied) {
            let now = self.filesystem.clock().elapsed();
            self.known.deny(file, now);
        }
    }

    /// Starts and aborts a multipart upload, and returns the status code of the start.
    async fn probe_upload(self: &Arc<Self>, file: &Path) -> Result<StatusCode> {
        let reply =
            self.forward(file, Method::POST, vec![("uploads".into(), String::new())]).await?;
        let status = reply.status;
        if let Some(upload) = parse_upload_id(reply).await {
            let this = Arc::clone(self);
            let file = file.clone();
            // Abort in the background, because some stores take seconds.
            TaskKind::Probe.spawn(async move {
                let query = vec![("uploadId".into(), upload)];
                if let Err(error) = this.forward(&file, Method::DELETE, query).await {
                    tracing::debug!(
                        %file,
                        %error,
                        "failed to abort the probe's empty multipart upload"
                    );
                }
            });
        }
        Ok(status)
    }

    async fn forward(
        &self,
        file: &Path,
        method: Method,
        query: Vec<(String, String)>,
    ) -> Result<ForwardReply> {
        let filesystem = &self.filesystem;
        let prefix = filesystem.mount(&file.mount)?.bucket.map(|bucket| bucket.prefix);
        let request = ForwardRequest {
            mount: file.mount.clone(),
            name: Some(prefix.unwrap_or_default() + file.key.as_str()),
            method,
            query,
            headers: HeaderMap::new(),
            length: 0,
            body: stream::empty().boxed(),
            trailer: None,
            signer: None,
            effect: Effect::None,
        };
        filesystem.writer().forward(&current_grant(), request).await
    }
}

/// Extracts the upload id from a `CreateMultipartUpload` response.
async fn parse_upload_id(reply: ForwardReply) -> Option<String> {
    let mut response = BytesMut::new();
    let mut body = reply.body;
    while let Some(Ok::<Bytes, _>(chunk)) = body.next().await {
        response.extend_from_slice(&chunk);
        if response.len() > RESPONSE_MAX {
            return None;
        }
    }
    Element::parse_partial(&response).find_text("UploadId")
}

fn denied(file: &Path) -> Error {
    Error::denied(format!(
        "the store denied writing {file}; grant Larder's credentials permission to put objects"
    ))
}
