// SPDX-License-Identifier: Apache-2.0
//! Avoids decompressive transcoding of gzip-encoded objects.
//!
//! Google Cloud Storage and Cloudflare R2 decompress objects with `Content-Encoding: gzip` on the
//! fly, and then report no length. With `Accept-Encoding: gzip` they return the stored bytes.
//! Larder cannot always send that header, because R2 then compresses other objects and omits their
//! length. So when a response has no length, Larder repeats the request with the header added or
//! removed, and remembers which variant worked.

use std::collections::HashSet;

use http::{Method, Response, StatusCode};
use hyper::body::Incoming;
use larder_core::{FileId, Result};
use parking_lot::Mutex;

use super::{
    client::S3Call,
    head::{self, CHECKSUM_MODE},
    store::S3Store,
};
use crate::capabilities::MissingCapability;

/// Maximum number of objects remembered as needing `Accept-Encoding: gzip`. On overflow the set is
/// cleared, which costs one extra request per object.
const REMEMBERED_MAX: usize = 65_536;

/// Tracks which objects need `Accept-Encoding: gzip`.
#[derive(Debug, Default)]
pub(super) struct GzipHints(Mutex<GzipHintsState>);

#[derive(Debug, Default)]
struct GzipHintsState {
    /// Objects that needed the header.
    objects: HashSet<FileId>,
    default_policy: GzipPolicy,
}

/// Whether the first request for an untracked object sends `Accept-Encoding: gzip`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum GzipPolicy {
    /// Omit the header; no object has needed it so far.
    #[default]
    Plain,
    /// Send the header; it has been needed and has never caused a problem.
    Gzip,
    /// Omit the header; it has caused the store to drop the length of an uncompressed object.
    Mixed,
}

impl GzipHints {
    /// Returns whether to send `Accept-Encoding: gzip` for the object `name`.
    fn should_accept_gzip(&self, name: &str) -> bool {
        let state = self.0.lock();
        state.default_policy == GzipPolicy::Gzip || state.objects.contains(&FileId::of_uri(name))
    }

    /// Records which request variant returned the stored bytes of `name`: with `Accept-Encoding:
    /// gzip` if `accepted`, otherwise without.
    fn record(&self, name: &str, accepted: bool) {
        let mut state = self.0.lock();
        let object = FileId::of_uri(name);
        if !accepted {
            state.objects.remove(&object);
            state.default_policy = GzipPolicy::Mixed;
            return;
        }
        if state.objects.len() >= REMEMBERED_MAX {
            state.objects.clear();
        }
        state.objects.insert(object);
        if state.default_policy == GzipPolicy::Plain {
            state.default_policy = GzipPolicy::Gzip;
        }
    }
}

impl S3Store {
    /// Sends a request for the object `name`, retrying if needed to get the bytes as stored. Extra
    /// requests are metered as `operation`.
    pub(super) async fn request_object<'a>(
        &self,
        operation: &'static str,
        name: &str,
        call: impl Fn() -> S3Call<'a>,
    ) -> Result<Response<Incoming>> {
        let accepts_gzip = self.gzip_hints.should_accept_gzip(name);
        let call = || {
            let mut call = call();
            if self.capabilities.is_missing(MissingCapability::ResponseChecksums) {
                call.headers.remove(CHECKSUM_MODE);
            }
            call
        };
        let reply = self.client.send(S3Call { accepts_gzip, ..call() }).await?;
        let reply = self
            .retry_without_checksum_mode(operation, reply, S3Call { accepts_gzip, ..call() })
            .await?;
        if is_as_stored(&reply) {
            return Ok(reply);
        }
        // The body was transcoded. Dropping it also closes the connection.
        drop(reply);
        let other = self.client.send(S3Call { accepts_gzip: !accepts_gzip, ..call() });
        let reply = self.meter.count(operation, other).await?;
        if reply.status() == StatusCode::OK && is_as_stored(&reply) {
            self.gzip_hints.record(name, !accepts_gzip);
        }
        Ok(reply)
    }

    /// Retries without `x-amz-checksum-mode` if the store rejected that header. The store's error
    /// message shows whether it did, except for HEAD responses, which have no body.
    async fn retry_without_checksum_mode(
        &self,
        operation: &'static str,
        response: Response<Incoming>,
        mut call: S3Call<'_>,
    ) -> Result<Response<Incoming>> {
        let is_suspect = response.status() == StatusCode::BAD_REQUEST;
        if !is_suspect || call.headers.remove(CHECKSUM_MODE).is_none() {
            return Ok(response);
        }
        if call.method != Method::HEAD {
            let response = self.client.read_error_response(response).await;
            if !response.mentions(CHECKSUM_MODE.as_str()) {
                let name = call.name.unwrap_or_default();
                return Err(response.into_error(name, &self.client.endpoint));
            }
            self.capabilities.mark_missing(MissingCapability::ResponseChecksums);
            return self.meter.count(operation, self.client.send(call)).await;
        }
        let reply = self.meter.count(operation, self.client.send(call)).await?;
        if reply.status() == StatusCode::BAD_REQUEST {
            return Ok(response);
        }
        self.capabilities.mark_missing(MissingCapability::ResponseChecksums);
        Ok(reply)
    }
}

/// Returns whether a response carries the stored bytes unmodified, or is not a 200.
fn is_as_stored(reply: &Response<Incoming>) -> bool {
    let headers = reply.headers();
    reply.status() != StatusCode::OK
        || (head::length(headers).is_some() && !head::is_decompressed(headers))
}
