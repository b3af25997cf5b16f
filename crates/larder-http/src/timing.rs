// SPDX-License-Identifier: Apache-2.0
//! Middleware that times the requests of both listeners, and the list of waiting requests as a
//! viewer may see it.

use std::{net::IpAddr, pin::pin, sync::Arc};

use axum::{
    Router,
    body::Body,
    extract::{MatchedPath, Request, State},
    middleware::{Next, from_fn_with_state},
    response::Response,
};
use http::request::Parts;
use larder_client::{
    Filesystem,
    timed_body::{TimedUpload, time_reply, trace_parent},
};
use larder_control::{WaitingRequest, WaitingRequests};
use larder_core::{
    Path,
    request::{FrontEnd, RequestClass, RequestInfo, RequestTimer, RequestTracker, Requester},
};
use larder_overview::Viewer;

use crate::hub::HubRoute;

/// The maximum number of waiting requests that are listed individually.
const LISTED_MAX: usize = 100;

/// Times the requests to the routes of `router`.
pub(crate) fn with_timing(router: Router, filesystem: &Filesystem) -> Router {
    router.layer(from_fn_with_state(Arc::clone(&filesystem.metrics().requests), time_request))
}

/// Returns the requests that are waiting on this node.
pub(crate) fn waiting_requests(filesystem: &Filesystem) -> WaitingRequests {
    list_waiting(filesystem, |_| true)
}

/// Returns the waiting requests for `path` and the names below it that `viewer` may list. Only an
/// owner learns who sent them.
pub(crate) fn waiting_for(
    filesystem: &Filesystem,
    path: &Path,
    viewer: &Viewer,
) -> WaitingRequests {
    let path = path.to_string();
    let directory = format!("{}/", path.trim_end_matches('/'));
    let mut waiting = list_waiting(filesystem, |requested| {
        (requested == path || requested.starts_with(&directory)) && viewer.sees(requested)
    });
    if !viewer.is_owner() {
        waiting.oldest.iter_mut().for_each(WaitingRequest::hide_origin);
    }
    waiting
}

fn list_waiting(filesystem: &Filesystem, is_wanted: impl Fn(&str) -> bool) -> WaitingRequests {
    let tracker = &filesystem.metrics().requests;
    let mut reports = tracker.waiting();
    reports.retain(|(_, report)| is_wanted(&report.path));
    let oldest = reports.iter().take(LISTED_MAX);
    let oldest = oldest.map(|(_, report)| WaitingRequest::new(report, tracker.slow_threshold()));
    WaitingRequests { count: reports.len() as u64, oldest: oldest.collect() }
}

async fn time_request(
    State(tracker): State<Arc<RequestTracker>>,
    request: Request,
    next: Next,
) -> Response {
    let (head, body) = request.into_parts();
    let (class, operation) = classify(&head);
    let requester = head.extensions.get::<Option<IpAddr>>().copied().flatten();
    let requester = requester.map(Requester::Address);
    let info = RequestInfo { front_end: FrontEnd::Http, class, operation, requester };
    let mut timer = RequestTimer::start(&tracker, info, || trace_parent(&head.headers));
    let method = head.method.clone();
    let body = TimedUpload::new(body, &mut timer);
    let end = body.end();
    let mut response = timer.run(pin!(next.run(Request::from_parts(head, Body::new(body))))).await;
    end.close_if_unread(response.headers_mut());
    time_reply(timer, &method, response, Body::new)
}

fn classify(head: &Parts) -> (RequestClass, &'static str) {
    match head.extensions.get::<MatchedPath>().map(MatchedPath::as_str) {
        Some("/v1/cat") => (RequestClass::Read, "cat"),
        Some("/v1/list") => (RequestClass::List, "list"),
        Some("/v1/stat") => (RequestClass::Lookup, "stat"),
        Some("/v1/file") => (RequestClass::Write, "put"),
        Some("/v1/remove") => (RequestClass::Write, "remove"),
        Some("/v1/copy") => (RequestClass::Write, "copy"),
        Some("/v1/move") => (RequestClass::Write, "move"),
        Some(_) => (RequestClass::Other, "api"),
        None => {
            HubRoute::parse(head).map_or((RequestClass::Other, "other"), |it| it.classify(head))
        }
    }
}
