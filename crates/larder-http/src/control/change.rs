// SPDX-License-Identifier: Apache-2.0
//! Control routes that write, remove, copy and move files.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Json, Router,
    extract::Request,
    routing::{get, post, put},
};
use futures::{StreamExt, TryStreamExt, stream};
use http::header::CONTENT_LENGTH;
use larder_client::{
    Filesystem, Grant,
    message::StatRequest,
    write::{CopyRequest, Receipt, WriteRequest},
};
use larder_control::{CopyBody, CopyResponse, PathBody};
use larder_core::{
    Attributes, Error, FileStatus, Path, PosixMetadata, StoreKind, TransferProgress,
    link::EntryOperation, optional,
};
use parking_lot::Mutex;
use serde::Deserialize;

use super::transfers::{self, Transfers};
use crate::{
    HttpContext,
    extract::{Call, JsonBody, Params},
    problem::JsonReply,
};

/// How long to drain the remaining request body after a write has failed.
const BODY_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The query of `PUT /v1/file`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteQuery {
    path: String,
    /// The file's permissions, in octal.
    mode: Option<String>,
}

impl WriteQuery {
    fn attributes(&self) -> Result<Attributes, Error> {
        let parse = |text| {
            let mode = u16::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
            mode.ok_or_else(|| Error::invalid("invalid mode; give it in octal, such as 600"))
        };
        let permissions = self.mode.as_deref().map(parse).transpose()?;
        let mut attributes = Attributes::default();
        PosixMetadata { permissions, modified: None }.apply_to(&mut attributes);
        Ok(attributes)
    }
}

pub(super) fn router() -> Router<HttpContext> {
    Router::new()
        .route("/v1/file", put(write))
        .route("/v1/remove", post(remove))
        .route("/v1/copy", post(copy))
        .route("/v1/move", post(rename))
        .route("/v1/links", post(links))
        .route("/v1/transfer", get(transfers::report))
        .layer(Extension(Transfers::default()))
}

async fn write(
    call: Call,
    Extension(transfers): Extension<Transfers>,
    Params(query): Params<WriteQuery>,
    incoming: Request,
) -> JsonReply<FileStatus> {
    let path = call.path(&query.path).await?;
    let attributes = query.attributes()?;
    let length = incoming.headers().get(CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    let length =
        length.ok_or_else(|| Error::invalid("Content-Length header is missing or invalid"))?;
    let broken = |error| {
        Error::unavailable("upload was interrupted before the end of the file").with_source(error)
    };
    let incoming = Arc::new(Mutex::new(incoming.into_body().into_data_stream().map_err(broken)));
    // Each reader continues where the previous one stopped.
    let rest = || {
        let incoming = Arc::clone(&incoming);
        stream::poll_fn(move |context| incoming.lock().poll_next_unpin(context))
    };
    let write = async {
        let record = TransferProgress::current().chunk_recorder(0);
        let body = rest().inspect_ok(record).boxed();
        let path = path.clone();
        let request =
            WriteRequest { path, length, body, attributes, only_if: None, is_bulk: false };
        call.context.filesystem.write(&Grant::deferred(call.caller), request).await
    };
    let written = transfers.run(&path, Box::pin(write)).await;
    if written.is_err() {
        // Drain the body: a client that is still sending when the connection closes never sees the
        // error.
        let _ = tokio::time::timeout(BODY_DRAIN_TIMEOUT, rest().count()).await;
    }
    Ok(Json(written?))
}

async fn remove(call: Call, JsonBody(body): JsonBody<PathBody>) -> JsonReply<()> {
    let path = call.path(&body.path).await?;
    Ok(Json(call.context.filesystem.remove(&Grant::deferred(call.caller), path).await?))
}

async fn rename(
    call: Call,
    Extension(transfers): Extension<Transfers>,
    JsonBody(body): JsonBody<CopyBody>,
) -> JsonReply<CopyResponse> {
    let from = call.path(&body.from).await?;
    let to = call.path(&body.to).await?;
    let grant = Grant::deferred(call.caller);
    if loses_link(&call.context.filesystem, &grant, &from, &to).await {
        return Err(Error::invalid(format!(
            "{from} is a symbolic link, and would become a file; move it on the FUSE mount, or \
             move its directory with --recursive"
        ))
        .into());
    }
    let transfer = call.context.filesystem.move_to(&grant, from, to.clone());
    let Receipt { copy, dropped, .. } = transfers.run(&to, Box::pin(transfer)).await?;
    Ok(Json((copy, dropped).into()))
}

/// Returns whether `from` is a symbolic link whose copy at `to` would be none. The move itself
/// reports a source that can't be looked up.
async fn loses_link(filesystem: &Filesystem, grant: &Grant, from: &Path, to: &Path) -> bool {
    if filesystem.kind(&from.mount) == StoreKind::Directory {
        return is_local_link(filesystem, grant, from).await.unwrap_or(false);
    }
    let stat = StatRequest::with_user_metadata(from.clone());
    filesystem.kind(&to.mount) != StoreKind::Objects
        && filesystem.stat(grant, stat).await.is_ok_and(|it| it.status.is_link())
}

/// Returns those of the paths that are symbolic links of a directory store. The S3 front end
/// follows such links, so its clients can't see them.
async fn links(call: Call, JsonBody(paths): JsonBody<Vec<String>>) -> JsonReply<Vec<String>> {
    let filesystem = &call.context.filesystem;
    let grant = Grant::deferred(call.caller);
    let mut links = Vec::new();
    for text in paths {
        if is_local_link(filesystem, &grant, &filesystem.path_of(&text).await?).await? {
            links.push(text);
        }
    }
    Ok(Json(links))
}

async fn is_local_link(filesystem: &Filesystem, grant: &Grant, path: &Path) -> Result<bool, Error> {
    if filesystem.kind(&path.mount) != StoreKind::Directory || path.key.is_root() {
        return Ok(false);
    }
    let found = filesystem.writer().by_name(grant, path.clone(), EntryOperation::ReadLink).await;
    Ok(optional(found)?.is_some_and(|links| !links.is_empty()))
}

async fn copy(
    call: Call,
    Extension(transfers): Extension<Transfers>,
    JsonBody(body): JsonBody<CopyBody>,
) -> JsonReply<CopyResponse> {
    let from = call.path(&body.from).await?;
    let to = call.path(&body.to).await?;
    let grant = Grant::deferred(call.caller);
    let transfer = call.context.filesystem.copy_file(&grant, CopyRequest::new(from, to.clone()));
    let Receipt { copy, dropped, .. } = transfers.run(&to, Box::pin(transfer)).await?;
    Ok(Json((copy, dropped).into()))
}
