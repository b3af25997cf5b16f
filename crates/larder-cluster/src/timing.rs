// SPDX-License-Identifier: Apache-2.0
//! Times the requests of peers. Heartbeats and gossip are not timed.

use std::pin::Pin;

use futures::StreamExt;
use http::{Method, Response, request::Parts};
use http_body_util::{BodyStream, Either, StreamBody};
use larder_client::{
    Filesystem,
    timed_body::{ending_of, time_reply, trace_parent},
};
use larder_core::request::{self, FrontEnd, RequestClass, RequestInfo, RequestTimer};
use larder_protocol::wire::peer::{PeerOperation, PeerRequest};

use crate::{
    response::Body,
    wire::{ASK, BATCH, PIECE, UPLOADS, WAITS},
};

/// Starts the timer of an authenticated request, unless its route is not timed.
pub(crate) fn start(filesystem: &Filesystem, head: &Parts, body: &[u8]) -> Option<RequestTimer> {
    let (class, operation) = match head.uri.path() {
        PIECE => (RequestClass::Read, "read"),
        BATCH => (RequestClass::Read, "batch"),
        UPLOADS => (RequestClass::Write, "upload"),
        ASK => classify(&serde_json::from_slice::<PeerRequest>(body).ok()?.operation),
        _ => return None,
    };
    let info = RequestInfo { front_end: FrontEnd::Peer, class, operation, requester: None };
    Some(RequestTimer::start(&filesystem.metrics().requests, info, || trace_parent(&head.headers)))
}

/// Awaits the reply to a request. The timer ends with the reply, or with its streamed body.
pub(crate) async fn run(
    timer: Option<RequestTimer>,
    reply: Pin<&mut impl Future<Output = Response<Body>>>,
) -> Response<Body> {
    let Some(mut timer) = timer else { return reply.await };
    let (mut head, body) = timer.run(reply).await.into_parts();
    let Either::Right(frames) = body else {
        head.headers.insert(WAITS, timer.enter(request::describe_waits).parse().expect("ASCII"));
        timer.finish(ending_of(head.status));
        return Response::from_parts(head, body);
    };
    let reply = Response::from_parts(head, frames);
    time_reply(timer, &Method::POST, reply, |timed| StreamBody::new(BodyStream::new(timed).boxed()))
        .map(Either::Right)
}

/// Records the path that the current request is about.
pub(crate) fn note_path(request: &PeerRequest) {
    let key = match &request.operation {
        PeerOperation::Open { key, .. } | PeerOperation::CachedVersion { key } => key.name(),
        PeerOperation::List(listing, _) => &listing.prefix,
        _ => "",
    };
    request::note_path(request.mount.as_str(), &[key]);
}

fn classify(operation: &PeerOperation) -> (RequestClass, &'static str) {
    match operation {
        PeerOperation::Open { .. } => (RequestClass::Lookup, "open"),
        PeerOperation::CachedVersion { .. } => (RequestClass::Lookup, "cached_version"),
        PeerOperation::List(..) => (RequestClass::List, "list"),
        PeerOperation::Changed(_) | PeerOperation::Expire(_) | PeerOperation::CatchUp { .. } => {
            (RequestClass::Write, "invalidate")
        }
        PeerOperation::Load { .. } | PeerOperation::LoadFirst { .. } => {
            (RequestClass::Other, "load")
        }
        PeerOperation::Announce(_) | PeerOperation::Watermark(_) => {
            (RequestClass::Other, "announce")
        }
        PeerOperation::Declare(_) | PeerOperation::Interest(_) => (RequestClass::Other, "interest"),
        PeerOperation::LockMove(_)
        | PeerOperation::UnlockMove(_)
        | PeerOperation::FindDeletion(..)
        | PeerOperation::ListMoves { .. } => (RequestClass::Other, "lock_move"),
        PeerOperation::FollowRename(_) | PeerOperation::EndRename { .. } => {
            (RequestClass::Other, "follow_rename")
        }
        PeerOperation::Free(_) => (RequestClass::Other, "free"),
        PeerOperation::CachedBytes { .. } => (RequestClass::Other, "cached_bytes"),
    }
}
