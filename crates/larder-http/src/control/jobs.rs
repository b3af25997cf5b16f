// SPDX-License-Identifier: Apache-2.0
//! Control routes for background jobs.

use std::convert::Infallible;

use axum::{
    Json, Router,
    body::Body,
    extract::DefaultBodyLimit,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::{HeaderValue, header::CONTENT_TYPE};
use larder_client::{
    Caller, Principal,
    message::{FreeReply, FreeRequest, LeaveReport},
};
use larder_control::{
    DirectoryIdentity, FreeBody, JobBody, JobStateBody, LoadLine, PathBody, RetryBody,
    job::{JobKind, JobReport, JobState, LoadProgress},
};
use larder_core::Error;
use larder_jobs::{JobSpec, free_reply};
use serde::{Deserialize, Serialize};

use crate::{
    HttpContext,
    extract::{Call, JsonBody, Params},
    problem::{ApiError, JsonReply},
};

const NDJSON: HeaderValue = HeaderValue::from_static("application/x-ndjson");

/// Maximum number of JSON values in the request for a job, nearly all of them names of files.
const JOB_VALUES_MAX: usize = 25_000_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct JobQuery {
    id: String,
}

#[derive(Debug, Deserialize)]
struct ListQuery {
    /// Whether to list `free` and `snapshot` jobs, which clients of earlier releases can't parse.
    #[serde(default)]
    all_kinds: bool,
}

pub(super) fn router() -> Router<HttpContext> {
    Router::new()
        .route("/v1/jobs", get(list).post(start).layer(DefaultBodyLimit::max(JobBody::BYTES_MAX)))
        .route("/v1/jobs/retry", post(retry))
        .route("/v1/jobs/follow", get(follow))
        .route("/v1/jobs/files", get(files))
        .route("/v1/jobs/order", post(set_job_state))
        .route("/v1/load", post(load))
        .route("/v1/free", post(free))
        .route("/v1/leave", post(leave))
}

async fn list(call: Call, Params(query): Params<ListQuery>) -> JsonReply<Vec<JobReport>> {
    let mut reports = call.context.jobs.reports();
    if !query.all_kinds {
        reports
            .retain(|it| !matches!(it.job.work, JobKind::Free { .. } | JobKind::Snapshot { .. }));
    }
    Ok(Json(reports))
}

async fn start(
    call: Call,
    JsonBody(body): JsonBody<JobBody, JOB_VALUES_MAX>,
) -> JsonReply<JobReport> {
    let JobBody {
        work,
        seen,
        names_files,
        options,
        files,
        has_full_paths,
        trusts_history,
        is_confirmed,
    } = body;
    call.audit.set("work", work.to_string());
    if let Some(seen) = seen
        && DirectoryIdentity::from_path(&seen.path).ok().as_ref() != Some(&seen)
    {
        let message = format!("the running larder cannot access {}", seen.path.display());
        return Err(Error::unsupported(message).into());
    }
    let spec = JobSpec {
        work,
        options,
        files,
        has_full_paths,
        trusts_history,
        is_confirmed,
        reports_files: names_files,
    };
    Ok(Json(call.audit.job(call.context.jobs.start(uid(&call.caller), spec).await?)))
}

async fn retry(call: Call, JsonBody(body): JsonBody<RetryBody>) -> JsonReply<JobReport> {
    let RetryBody { id, names_files } = body;
    Ok(Json(call.audit.job(call.context.jobs.retry(uid(&call.caller), &id, names_files).await?)))
}

async fn follow(call: Call, Params(query): Params<JobQuery>) -> Result<Response, ApiError> {
    Ok(ndjson_response(call.context.jobs.follow(&query.id)?))
}

/// Streams one line per file as it is processed, until the job ends.
async fn files(call: Call, Params(query): Params<JobQuery>) -> Result<Response, ApiError> {
    let lines = call.context.jobs.files(&query.id)?.inspect(|line| {
        if let Err(error) = line {
            tracing::warn!(%error, "failed to stream the job's file report");
        }
    });
    Ok(([(CONTENT_TYPE, NDJSON)], Body::from_stream(lines)).into_response())
}

pub(crate) async fn set_job_state(
    call: Call,
    JsonBody(body): JsonBody<JobStateBody>,
) -> JsonReply<JobReport> {
    let JobStateBody { id, state } = body;
    if state == JobState::Done {
        return Err(Error::invalid("a job can't be marked as done; stop it instead").into());
    }
    Ok(Json(call.audit.job(call.context.jobs.set_state(&id, state).await?)))
}

async fn load(call: Call, JsonBody(body): JsonBody<PathBody>) -> Result<Response, ApiError> {
    let Call { context, caller, audit } = call;
    let work = JobKind::Load { path: body.path };
    let started = audit.job(context.jobs.start(uid(&caller), JobSpec::new(work)).await?);
    Ok(ndjson_response(context.jobs.follow(&started.job.id)?.map(to_load_line)))
}

fn to_load_line(report: JobReport) -> LoadLine {
    match report.why {
        Some(error) if report.state == JobState::Stopped => {
            LoadLine::Failed(Error::new(error.kind, error.why).into())
        }
        _ => LoadLine::Progress(LoadProgress::from(&report)),
    }
}

/// Evicts a file or a directory from the cache, and replies when that is complete. A directory or
/// a pinned file is left to a job.
pub(crate) async fn free(call: Call, JsonBody(body): JsonBody<FreeBody>) -> JsonReply<FreeReply> {
    let FreeBody { path, recursive, unpin } = body;
    // Require a `/mount/key` path. Other jobs also accept `file://` URIs, but eviction does not.
    let parsed = call.path(&path).await?;
    if !recursive && !unpin && call.context.jobs.pins_over(&parsed).is_empty() {
        let request = FreeRequest { path: parsed, recursive };
        return Ok(Json(call.context.filesystem.free(&call.caller, request).await?));
    }
    let spec = JobSpec::new(JobKind::Free { path, recursive, unpin });
    let started = call.audit.job(call.context.jobs.start(uid(&call.caller), spec).await?);
    Ok(Json(free_reply(call.context.jobs.wait(&started.job.id).await?)))
}

async fn leave(call: Call) -> JsonReply<LeaveReport> {
    let report = call.context.filesystem.leave(true).await?;
    if !report.done {
        call.context.jobs.leave(uid(&call.caller)).await?;
    }
    Ok(Json(report))
}

pub(super) fn uid(caller: &Caller) -> u32 {
    match caller.principal {
        Principal::User(uid) => uid,
        Principal::Anonymous | Principal::Key(_) | Principal::Restricted(..) => u32::MAX,
    }
}

/// Streams the values as newline-delimited JSON.
pub(super) fn ndjson_response<T: Serialize>(
    values: impl Stream<Item = T> + Send + 'static,
) -> Response {
    let lines = values.map(|value| {
        let mut text = serde_json::to_vec(&value).expect("these structs have only string keys");
        text.push(b'\n');
        Ok::<Bytes, Infallible>(text.into())
    });
    ([(CONTENT_TYPE, NDJSON)], Body::from_stream(lines)).into_response()
}
