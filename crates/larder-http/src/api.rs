// SPDX-License-Identifier: Apache-2.0
//! The `/api/v1` routes that the dashboard uses, as specified in `page/openapi.json`.

use std::{collections::HashSet, net::IpAddr, time::Duration};

use axum::{
    Extension, Json, Router,
    extract::{Request, State},
    middleware::{Next, from_fn, from_fn_with_state},
    response::Response,
    routing::{get, post},
};
use futures::StreamExt;
use http::{
    HeaderValue,
    header::{CACHE_CONTROL, CONTENT_TYPE},
};
use larder_client::{
    Caller, FrontEndKind,
    dataset::DatasetReport,
    message::{ListRequest, ListStart},
};
use larder_control::{
    ExplainResponse,
    job::{JobKind, JobOptions, JobReport},
};
use larder_core::{Error, ErrorKind, Key, Path};
use larder_jobs::{DatasetRequest, JobSpec, KeyLoad};
use larder_overview::Viewer;
use larder_snapshots::{SnapshotEvent, SnapshotInfo, SnapshotRequest};
use serde::Deserialize;
use tokio::time::timeout;

use crate::{
    HttpContext,
    audit::HttpAudit,
    auth,
    browse::browse,
    control::{cat, free, overview, set_job_state},
    extract::{Call, JsonBody, PathParam, read_body},
    problem::{ApiError, JsonReply},
    timing::waiting_for,
};

const BODY_MAX: usize = 64 << 10;
/// Timeout for receiving a request body, and for checking whether a path is a directory.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct LoadBody {
    path: String,
    /// For how long to pin the directory. Zero stands for until it is released.
    pin_seconds: Option<u64>,
}

pub(crate) fn router<S>(facts: HttpContext) -> Router<S> {
    let openapi = ([(CONTENT_TYPE, "application/json")], include_str!("page/openapi.json"));
    Router::new()
        .route("/api/v1/free", post(free))
        .route("/api/v1/jobs/order", post(set_job_state))
        .route_layer(from_fn(require_owner))
        .route("/api/v1/browse", get(browse))
        .route("/api/v1/cat", get(cat))
        .route_layer(from_fn(require_key))
        .route("/api/v1/load", post(load))
        .route("/api/v1/overview", get(overview))
        .route("/api/v1/explain", get(explain))
        .route("/api/v1/dataset", get(dataset))
        .route("/api/v1/datasets", get(datasets))
        .route("/api/v1/snapshots", get(snapshots))
        .route_layer(from_fn_with_state(facts.clone(), authenticate))
        .route("/api/v1/openapi.json", get(openapi))
        .with_state(facts)
}

async fn authenticate(
    State(facts): State<HttpContext>,
    audit: HttpAudit,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (mut head, body) = request.into_parts();
    let body = read_body(body, BODY_MAX, TIMEOUT).await;
    let body = body.ok_or_else(|| Error::invalid("request body exceeds 64 KiB or timed out"))?;
    let principal = auth::by_signature(&facts.filesystem, &head, &body)?;
    let address = head.extensions.get::<Option<IpAddr>>().copied().flatten();
    let transport = head.extensions.get().copied().unwrap_or_default();
    let mut caller = Caller { address, transport, ..Caller::new(FrontEndKind::Control, principal) };
    audit.attach(&mut caller);
    head.extensions.insert(caller);
    head.uri = auth::without_signature(&head.uri);
    let mut response = next.run(Request::from_parts(head, body.into())).await;
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

async fn require_key(
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    if matches!(Viewer::of(&caller), Viewer::Anonymous) {
        return Err(Error::denied("this request must be signed with a key").into());
    }
    Ok(next.run(request).await)
}

async fn require_owner(
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    if !Viewer::of(&caller).is_owner() {
        return Err(
            Error::denied("this request must be signed with one of Larder's own keys").into()
        );
    }
    Ok(next.run(request).await)
}

/// Returns `path`, or the directory of that name if the caller may list only that.
fn visible(caller: &Caller, path: Path) -> Result<Path, Error> {
    let viewer = Viewer::of(caller);
    let directory = format!("{path}/");
    if viewer.sees(&path.to_string()) {
        return Ok(path);
    } else if viewer.sees(&directory) {
        return Ok(Path { key: Key::new(&format!("{}/", path.key))?, ..path });
    }
    Err(Error::denied(format!("this request must be signed with a key that may list {path}")))
}

async fn explain(call: Call, PathParam(path): PathParam) -> JsonReply<ExplainResponse> {
    let path = visible(&call.caller, path)?;
    let explanation = call.context.filesystem.explain(&call.caller, &path).await?;
    let below = ListRequest {
        mount: path.mount.clone(),
        prefix: format!("{}/", path.key.as_str().trim_end_matches('/')),
        delimiter: None,
        start: ListStart::Beginning,
        max: 1,
        current: false,
        now: false,
    };
    let has_files = async {
        let listed = timeout(TIMEOUT, call.context.filesystem.list(&call.caller, below)).await;
        matches!(listed, Ok(Ok(it)) if !it.page.entries.is_empty())
    };
    // With a slash, the cached metadata is that of a directory's marker.
    let is_file = explanation.status.is_some() && !path.key.as_str().ends_with('/');
    if path.key.is_root() || (!is_file && has_files.await) {
        let message = format!("{path} is a directory; specify a file in it");
        return Err(Error::new(ErrorKind::IsADirectory, message).into());
    }
    let waiting_requests = waiting_for(&call.context.filesystem, &path, &Viewer::of(&call.caller));
    Ok(Json(ExplainResponse { explanation, waiting_requests, pins: Vec::new() }))
}

async fn dataset(call: Call, PathParam(path): PathParam) -> JsonReply<DatasetReport> {
    let path = visible(&call.caller, path)?;
    let request = DatasetRequest { path: &path, zones: &[], confirms: false };
    let mut report = call.context.jobs.dataset(&call.caller, request).await?;
    let viewer = Viewer::of(&call.caller);
    report.pins.retain(|it| viewer.sees(&it.path) || it.path.len() <= path.to_string().len());
    report.pins = report.pins.into_iter().map(|it| viewer.redact_pin(it)).collect();
    Ok(Json(report))
}

/// Lists the pinned paths, and then those of the latest loads.
async fn datasets(call: Call) -> Json<Vec<String>> {
    let jobs = &call.context.jobs;
    let viewer = Viewer::of(&call.caller);
    let mut seen = HashSet::new();
    let loads = jobs.reports().into_iter().rev().filter_map(|it| match it.job.work {
        JobKind::Load { path } if it.counters.files > 0 && !it.job.options.is_dry_run => Some(path),
        _ => None,
    });
    let paths = jobs.pins().into_iter().map(|it| it.path).chain(loads);
    let paths = paths.filter_map(|it| format!("{}/", it.trim_end_matches('/')).parse().ok());
    let paths = paths.map(|it: larder_core::Path| it.to_string());
    Json(paths.filter(|it| viewer.sees(it) && seen.insert(it.clone())).collect())
}

async fn snapshots(call: Call, PathParam(path): PathParam) -> JsonReply<Vec<SnapshotInfo>> {
    let viewer = Viewer::of(&call.caller);
    let mount = match viewer.browses(&path.mount) {
        true => path.mount,
        false => visible(&call.caller, path)?.mount,
    };
    let mut lines = call.context.snapshots()?.submit(SnapshotRequest::List(mount.clone())).boxed();
    let mut all = Vec::new();
    while let Some(event) = lines.next().await {
        match event {
            SnapshotEvent::Snapshot(about) if viewer.sees(&mount.join(&about.path)) => {
                all.push(about.without_keys());
            }
            SnapshotEvent::End(Some((kind, why))) => return Err(Error::new(kind, why).into()),
            _ => {}
        }
    }
    Ok(Json(all))
}

async fn load(call: Call, JsonBody(body): JsonBody<LoadBody>) -> JsonReply<JobReport> {
    let Call { context, audit, caller } = call;
    let LoadBody { path, pin_seconds } = body;
    let path = context.filesystem.path_of(&path).await?.to_string();
    let started = match Viewer::of(&caller) {
        Viewer::Named(identity, _) if pin_seconds.is_some() => Err(Error::denied(format!(
            "only an owner may pin; ask for `larder load --pin --as {}`",
            identity.name()
        ))),
        Viewer::Named(identity, _) => {
            let load = KeyLoad { key: identity.name(), caller: &caller, path: &path, pin_seconds };
            context.jobs.start_key_load(u32::MAX, load).await
        }
        Viewer::Owner => {
            let options = JobOptions { pin_seconds, ..JobOptions::default() };
            let spec = JobSpec { options, ..JobSpec::new(JobKind::Load { path }) };
            context.jobs.start(u32::MAX, spec).await
        }
        Viewer::Anonymous => Err(Error::denied("this request must be signed with a key")),
    };
    Ok(Json(audit.job(started?)))
}
