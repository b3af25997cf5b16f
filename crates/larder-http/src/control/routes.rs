// SPDX-License-Identifier: Apache-2.0
//! The control API's router and basic routes. Each parses the request, makes one file system call
//! and returns the result.

use std::time::Duration;

use axum::{
    Json, Router,
    body::Body,
    response::Response,
    routing::{get, post},
};
use futures::StreamExt;
use http::{
    HeaderValue, StatusCode,
    header::{
        CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
        X_CONTENT_TYPE_OPTIONS,
    },
};
use larder_client::filesystem::BarrierKind;
use larder_client::{
    ReadOptions,
    message::{CacheRequest, DiskReport, ListPage, ListRequest, ListStart, StatRequest},
};
use larder_control::{BenchBody, ExplainResponse, StatResponse, StatusDocument};
use larder_core::{ByteRange, Error, RangeSpec};
use larder_overview::{Overview, Viewer};
use serde::Deserialize;

use super::{admin, change, idle, jobs, rights, snapshots};
use crate::{
    HttpContext,
    extract::{Call, JsonBody, Params, PathParam},
    problem::{ApiError, JsonReply},
    status::status_document,
    timing::waiting_for,
};

/// Maximum number of entries in a listing page, as in S3.
const LIST_MAX: u32 = 1_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SinceQuery {
    seconds: Option<u64>,
    /// The id or address of the only node to include.
    node: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CatQuery {
    path: String,
    offset: Option<u64>,
    length: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ListQuery {
    path: String,
    delimiter: Option<String>,
    token: Option<String>,
    max: Option<u32>,
    /// Whether to bypass the cache and query the store.
    now: Option<bool>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct FlushBody {
    /// A file or a directory. The default is all that this node has queued.
    path: Option<String>,
    /// Whether to leave out what other nodes have queued at that path.
    #[serde(default)]
    only_this_node: bool,
    /// Whether the caller ends the server next, and then reports the lost changes itself.
    #[serde(default)]
    before_stop: bool,
}

pub(super) fn router(context: HttpContext) -> Router {
    Router::new()
        .route("/v1/status", get(status))
        .route("/v1/overview", get(overview))
        .route("/v1/idle", get(idle::wait))
        .route("/v1/resolve", get(async |PathParam(path)| Json(path)))
        .route("/v1/list", get(list))
        .route("/v1/stat", get(stat))
        .route("/v1/cat", get(cat))
        .route("/v1/explain", get(explain))
        .route("/v1/cache", post(cache))
        .route("/v1/flush", post(flush))
        .route("/v1/bench", post(bench))
        .route("/v1/bundle", post(bundle))
        .route("/v1/snapshots", post(snapshots::handle_request))
        .merge(admin::router(context.admin.clone()))
        .merge(change::router())
        .merge(super::datasets::router())
        .merge(jobs::router())
        .merge(rights::router())
        .fallback(async || ApiError::from(Error::not_found("unknown control API route")))
        .method_not_allowed_fallback(async || {
            let error = ApiError::from(Error::invalid("this route does not take this method"));
            (StatusCode::METHOD_NOT_ALLOWED, error)
        })
        .with_state(context)
}

async fn status(call: Call) -> JsonReply<StatusDocument> {
    Ok(Json(status_document(&call.context).await?))
}

pub(crate) async fn overview(call: Call, Params(query): Params<SinceQuery>) -> JsonReply<Overview> {
    let SinceQuery { seconds, node } = query;
    let since = Duration::from_secs(seconds.unwrap_or(24 * 3_600));
    let jobs = call.context.jobs.reports();
    let viewer = Viewer::of(&call.caller);
    let overview = call.context.observer.overview(since, node.as_deref(), jobs, &viewer).await?;
    let pins = call.context.jobs.pins();
    Ok(Json(overview.with_pins(pins, call.context.filesystem.rights(), &viewer)))
}

async fn list(call: Call, Params(query): Params<ListQuery>) -> JsonReply<ListPage> {
    let path = call.path(&query.path).await?;
    let request = ListRequest {
        mount: path.mount,
        prefix: path.key.to_string(),
        delimiter: query.delimiter.filter(|delimiter| !delimiter.is_empty()),
        start: query.token.map_or(ListStart::Beginning, ListStart::Token),
        max: query.max.unwrap_or(LIST_MAX).clamp(1, LIST_MAX),
        current: false,
        now: query.now.unwrap_or(false),
    };
    let reply = call.context.filesystem.list_across(&call.caller, request).await?;
    Ok(Json((*reply.page).clone()))
}

async fn stat(call: Call, PathParam(path): PathParam) -> JsonReply<StatResponse> {
    let Call { context, caller, .. } = call;
    let shown = path.to_string();
    let reply = context.filesystem.stat(&caller, StatRequest::with_attributes(path)).await?;
    let status = reply.status;
    let age = reply.age;
    let outcome = reply.outcome;
    Ok(Json(StatResponse { path: shown, status, age, outcome }))
}

pub(crate) async fn cat(call: Call, Params(query): Params<CatQuery>) -> Result<Response, ApiError> {
    let path = call.path(&query.path).await?;
    let span = match (query.offset.unwrap_or(0), query.length) {
        (0, None) => RangeSpec::All,
        (start, None) => RangeSpec::From(start),
        (start, Some(length)) => {
            RangeSpec::Range(ByteRange::new(start, start.saturating_add(length)))
        }
    };
    let options = ReadOptions { span, ..ReadOptions::default() };
    let stream = call.context.filesystem.read(&call.caller, &path, options).await?;
    let length = stream.head.range.map_or(0, ByteRange::length);
    // An error while streaming aborts the connection, so the client gets fewer bytes than
    // announced. The headers are already sent, so the cause can only be logged.
    let body = stream.into_stream().inspect(move |piece| {
        if let Err(error) = piece {
            tracing::warn!(%path, %error, "read failed while streaming the response");
        }
    });
    let mut response = Response::new(Body::from_stream(body));
    response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
    // A browser must save the file, and never show or run it.
    for (name, value) in [
        (CONTENT_TYPE, "application/octet-stream"),
        (CONTENT_DISPOSITION, "attachment"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CONTENT_SECURITY_POLICY, "sandbox"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    Ok(response)
}

async fn explain(call: Call, PathParam(path): PathParam) -> JsonReply<ExplainResponse> {
    let explanation = call.context.filesystem.explain(&call.caller, &path).await?;
    let waiting_requests = waiting_for(&call.context.filesystem, &path, &Viewer::of(&call.caller));
    let pins = call.context.jobs.pins_over(&path);
    Ok(Json(ExplainResponse { explanation, waiting_requests, pins }))
}

async fn bench(call: Call, JsonBody(body): JsonBody<BenchBody>) -> Result<Response, ApiError> {
    let admin = call.context.admin.wait().await?;
    Ok(jobs::ndjson_response(admin.bench(call.caller, &body)?))
}

async fn bundle(call: Call) -> Result<Response, ApiError> {
    Ok(jobs::ndjson_response(call.context.admin.wait().await?.bundle().await?))
}

async fn cache(call: Call, JsonBody(body): JsonBody<CacheRequest>) -> JsonReply<Vec<DiskReport>> {
    Ok(Json(call.context.filesystem.cache(body).await?))
}

async fn flush(call: Call, JsonBody(body): JsonBody<FlushBody>) -> JsonReply<()> {
    let filesystem = &call.context.filesystem;
    let Some(path) = body.path else {
        let kind = if body.before_stop { BarrierKind::Stop } else { BarrierKind::Flush };
        return Ok(Json(filesystem.flush_node(kind).await?));
    };
    let path = call.path(&path).await?;
    match body.only_this_node {
        true => filesystem.flush_on_node(&path).await?,
        false => filesystem.flush(&path).await?,
    }
    Ok(Json(()))
}
