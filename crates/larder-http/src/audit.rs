// SPDX-License-Identifier: Apache-2.0
//! Access-log middleware. It wraps both routers, so that no route can bypass the log.
//!
//! Requests with a method that may change state, such as POST, are always logged. Read-only
//! requests are logged only if they are denied. The log line includes the JSON request body, with
//! all strings redacted except those of allow-listed fields. Handlers add extra fields, such as the
//! id of a new job, through [`HttpAudit`].

use std::{convert::Infallible, net::IpAddr, sync::Arc};

use axum::{
    Router,
    body::Body,
    extract::{FromRequestParts, MatchedPath, Query, Request, State},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use futures::TryStreamExt;
use http::{StatusCode, header::USER_AGENT, request::Parts};
use larder_client::{
    Caller, Filesystem,
    access::{self, AccessLog, AccessLogEntry, FinalStatus},
};
use larder_control::job::JobReport;
use larder_core::{Error, Path, TaskKind, request::inherit};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;

use crate::problem::{ApiError, LoggedError};

/// Maximum size of a request body that is logged.
const BODY_MAX: usize = 16 << 10;
/// Body fields whose string values are logged. Any other field could contain a secret.
const LOGGED_FIELDS: [&str; 24] = [
    "access_key_id",
    "backup_dir",
    "change",
    "columns",
    "course",
    "diff",
    "directory",
    "exclude",
    "files",
    "from",
    "id",
    "include",
    "list",
    "name",
    "nodes",
    "path",
    "policy",
    "removal",
    "remove",
    "show",
    "snapshot",
    "to",
    "verb",
    "verify",
];

/// A request's access-log entry, if the log is enabled. The line is written when the last clone is
/// dropped.
#[derive(Debug, Clone, Default)]
pub(crate) struct HttpAudit(pub(crate) Option<Arc<AccessLogEntry>>);

#[derive(Deserialize)]
struct PathParameter {
    path: String,
}

impl HttpAudit {
    /// Adds a field to the log line.
    pub(crate) fn set(&self, name: &'static str, value: impl Into<Value>) {
        if let Some(entry) = &self.0 {
            entry.set(name, value);
        }
    }

    /// Records the job that the request started or modified.
    pub(crate) fn job(&self, report: JobReport) -> JobReport {
        self.set("job", &*report.job.id);
        self.set("work", report.job.work.to_string());
        report
    }

    /// Records a failure that the reply's status code does not show.
    pub(crate) fn fail(&self, error: &Error) {
        self.0.iter().for_each(|entry| entry.fail(error));
    }

    /// Sets the outcome of work that continues after the response headers are sent.
    pub(crate) fn set_outcome(&self, status: FinalStatus) {
        self.0.iter().for_each(|entry| entry.set_outcome(status));
    }

    /// Records the requester, and makes calls on behalf of `caller` report to this entry.
    pub(crate) fn attach(&self, caller: &mut Caller) {
        self.0.iter().for_each(|entry| entry.signed_by(&caller.principal));
        caller.entry.clone_from(&self.0);
    }
}

impl<S: Sync> FromRequestParts<S> for HttpAudit {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.get().cloned().unwrap_or_default())
    }
}

/// Adds access logging to the routes of `router`. Logged operation names start with `prefix`.
pub(crate) fn with_access_log(
    router: Router,
    filesystem: &Filesystem,
    prefix: &'static str,
) -> Router {
    match filesystem.authorizer().access_log() {
        Some(log) => router.layer(from_fn_with_state((Arc::clone(log), prefix), log_request)),
        None => router,
    }
}

async fn log_request(
    State((log, prefix)): State<(Arc<AccessLog>, &'static str)>,
    request: Request,
    next: Next,
) -> Response {
    let (mut head, body) = request.into_parts();
    let Some(entry) = new_entry(&log, prefix, &head) else {
        return next.run(Request::from_parts(head, body)).await;
    };
    let audit = HttpAudit(Some(Arc::clone(&entry)));
    head.extensions.get_mut().into_iter().for_each(|caller| audit.attach(caller));
    head.extensions.insert(audit);
    if head.method.is_safe() {
        let guard = DiscardGuard(Some(&entry));
        let response = next.run(Request::from_parts(head, body)).await;
        if response.status() == StatusCode::FORBIDDEN {
            guard.cancel();
            record_response(&entry, &response);
        }
        return response;
    }
    // The body of a PUT is file content, which is never logged.
    let limit = if head.method == http::Method::PUT { 0 } else { BODY_MAX + 1 };
    let captured = Arc::new(Mutex::new(Vec::new()));
    let capture = Arc::clone(&captured);
    let body = Body::from_stream(body.into_data_stream().inspect_ok(move |bytes| {
        let mut captured = capture.lock();
        let remaining = limit - captured.len();
        captured.extend_from_slice(&bytes[..bytes.len().min(remaining)]);
    }));
    // Run in a separate task, so that the outcome is logged even if the client disconnects.
    let handler = TaskKind::Request.spawn(inherit(async move {
        let response = next.run(Request::from_parts(head, body)).await;
        record_body(&entry, &captured.lock());
        record_response(&entry, &response);
        response
    }));
    let abandoned = |error| Error::internal("request handler was aborted").with_source(error);
    handler.await.map_err(|error| ApiError::from(abandoned(error))).into_response()
}

/// Discards the log entry of a read-only request on drop, unless `cancel` was called. The file
/// system calls that such a request makes are logged separately.
struct DiscardGuard<'a>(Option<&'a AccessLogEntry>);

impl DiscardGuard<'_> {
    fn cancel(mut self) {
        self.0 = None;
    }
}

impl Drop for DiscardGuard<'_> {
    fn drop(&mut self) {
        self.0.into_iter().for_each(AccessLogEntry::discard);
    }
}

/// Creates the log entry for a request. Returns `None` if the request matches no route.
fn new_entry(log: &Arc<AccessLog>, prefix: &str, head: &Parts) -> Option<Arc<AccessLogEntry>> {
    let route = head.extensions.get::<MatchedPath>()?.as_str();
    let name = route.rsplit("v1/").next()?.trim_start_matches('/').replace('/', "_");
    let path = Query::<PathParameter>::try_from_uri(&head.uri).ok().map(|query| query.0.path);
    // Log only the `path` query parameter, because any other might be a token.
    let query =
        path.as_ref().map(|it| format!("?path={}", utf8_percent_encode(it, NON_ALPHANUMERIC)));
    let request = access::LoggedRequest {
        operation: &format!("{prefix}.{}.{}", head.method, name.to_uppercase()),
        method: head.method.as_str(),
        target: &format!("{route}{}", query.unwrap_or_default()),
        user_agent: head.headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()),
        address: head.extensions.get::<Option<IpAddr>>().copied().flatten(),
        ..access::LoggedRequest::default()
    };
    let entry = Arc::new(AccessLogEntry::new(log, &request));
    path.into_iter().for_each(|path| record_object(&entry, &path));
    Some(entry)
}

fn record_object(entry: &AccessLogEntry, path: &str) {
    if let Ok(Path { mount, key }) = path.parse() {
        entry.set_object(mount.as_str(), key.as_str());
    }
}

fn record_body(entry: &AccessLogEntry, body: &[u8]) {
    let parsed = (body.len() <= BODY_MAX).then(|| serde_json::from_slice::<Value>(body).ok());
    let Some(mut body) = parsed.flatten() else { return };
    if let Some(path) = body["path"].as_str().or(body["to"].as_str()) {
        record_object(entry, path);
    }
    body["from"].as_str().into_iter().for_each(|source| entry.set("source", source));
    redact(&mut body, "");
    entry.set("request", body);
}

fn record_response(entry: &AccessLogEntry, response: &Response) {
    entry.replied(response.status().as_u16());
    if let Some(LoggedError(kind, message)) = response.extensions().get() {
        entry.fail(&Error::new(*kind, message));
    }
}

/// Replaces every string with `-` unless its field is in [`LOGGED_FIELDS`].
fn redact(value: &mut Value, field: &str) {
    match value {
        Value::String(text) if !LOGGED_FIELDS.contains(&field) => "-".clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| redact(item, field)),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| redact(value, name)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_strings_of_known_fields_are_logged() {
        let pair = |secret| json!({ "access_key_id": "K", "secret_access_key": secret });
        let mut body = json!([{ "name": "a", "pair": pair("s"), "new": ["s"], "keep_s": 1 }, "s"]);
        redact(&mut body, "");
        assert_eq!(
            body,
            json!([{ "name": "a", "pair": pair("-"), "new": ["-"], "keep_s": 1 }, "-"])
        );
    }
}
