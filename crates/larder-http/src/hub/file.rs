// SPDX-License-Identifier: Apache-2.0
//! Serves file content at `/resolve/`.

use std::sync::Arc;

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use http::{Method, StatusCode, request::Parts};
use larder_client::{Caller, Filesystem, ReadOptions};
use larder_core::{Path, RangeSpec, Result, Version};
use larder_ufs::hub::records::Commit;

/// The largest file that `huggingface_hub` downloads over plain HTTP. The client refuses the
/// download if HEAD reports a larger size, because the hub's CDN would not serve such a file.
///
/// For larger files, Larder sends a non-numeric `X-Linked-Size`, which the client prefers to
/// `Content-Length`. The client then takes the size from the GET response, and verifies the
/// download against that size.
const CLIENT_SIZE_MAX: u64 = 50_000_000_000;

/// Serves a file, or a range of it. Returns `None` if the commit has no such file.
pub(super) async fn serve_file(
    filesystem: &Arc<Filesystem>,
    caller: &Caller,
    request: &Parts,
    commit: &Commit,
    path: &Path,
    options: ReadOptions,
) -> Result<Option<Response>> {
    let Some(file) = commit.file(path.key.name()) else { return Ok(None) };
    let span =
        request.headers.get("range").and_then(|it| RangeSpec::from_header(it.to_str().ok()?));
    let Some(range) = span.unwrap_or_default().resolve(file.size) else {
        return Ok(Some(StatusCode::RANGE_NOT_SATISFIABLE.into_response()));
    };
    let version = Version::new(file.version());
    let headers = [
        ("etag", version.to_etag()),
        ("accept-ranges", "bytes".into()),
        ("content-length", range.length().to_string()),
        ("content-type", "application/octet-stream".into()),
    ];
    let part = span.filter(|_| !range.is_empty()).map(|_| {
        [("content-range", format!("bytes {}-{}/{}", range.start, range.end - 1, file.size))]
    });
    let no_size = (file.size > CLIENT_SIZE_MAX && checks_size(request))
        .then_some([("x-linked-size", "unknown")]);
    let body = if request.method == Method::HEAD || range.is_empty() {
        Body::empty()
    } else {
        let options = ReadOptions { span: span.unwrap_or_default(), ..options };
        Body::from_stream(filesystem.read(caller, path, options).await?.into_stream())
    };
    Ok(Some(
        (
            if part.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK },
            headers,
            part,
            no_size,
            body,
        )
            .into_response(),
    ))
}

/// Returns whether this is a HEAD request from `huggingface_hub` 1.0 or later. Earlier versions
/// need a numeric size in the response, and not all of them enforce `CLIENT_SIZE_MAX`.
fn checks_size(request: &Parts) -> bool {
    let version = super::user_agent(request).split_once("hf_hub/").map(|(_, rest)| rest);
    request.method == Method::HEAD && version.is_some_and(|it| !it.starts_with("0."))
}
