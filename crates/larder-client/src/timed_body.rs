// SPDX-License-Identifier: Apache-2.0
//! HTTP bodies that extend a request's timing to its transfer, for the front ends that use hyper.
//!
//! hyper asks for the next part of a reply only when it can send it. The time between two such
//! polls is therefore spent waiting for the client.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, Response, StatusCode,
    header::{CONNECTION, CONTENT_LENGTH},
};
use http_body::{Body, Frame, SizeHint};
use larder_core::request::{self, Activity, Ending, RequestTimer, TraceContext, Wait, WaitGuard};

type FramePoll<E> = Poll<Option<Result<Frame<Bytes>, E>>>;

/// A reply body that ends its request's timer with its last byte.
#[derive(Debug)]
pub struct TimedReply<B> {
    body: B,
    client: Option<WaitGuard>,
    timer: Option<RequestTimer>,
    ending: Ending,
    /// The announced bytes that are still to come. hyper does not poll beyond them.
    remaining: Option<u64>,
}

/// A request body that records the time spent waiting for the client to send it.
#[derive(Debug)]
pub struct TimedUpload<B> {
    body: B,
    /// `None` if the body is empty.
    activity: Option<Activity>,
    client: Option<WaitGuard>,
    end: UploadEnd,
}

/// Tells whether a request body has been read to its end. An empty body has no flag.
#[derive(Debug, Clone)]
pub struct UploadEnd(Option<Arc<AtomicBool>>);

/// Returns the span that the client sent, unless the header is malformed or repeated.
pub fn trace_parent(headers: &HeaderMap) -> Option<TraceContext> {
    let mut values = headers.get_all(TraceContext::HEADER).iter();
    TraceContext::parse(values.next().filter(|_| values.next().is_none())?.as_bytes())
}

/// Returns how a request ends whose reply has this status.
pub fn ending_of(status: StatusCode) -> Ending {
    match status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED {
        true => Ending::Failed,
        false => Ending::Answered,
    }
}

/// Ends `timer` once `reply` is sent. `wrap` converts the timed body back to the reply's type.
pub fn time_reply<B: Body>(
    timer: RequestTimer,
    method: &Method,
    reply: Response<B>,
    wrap: impl FnOnce(TimedReply<B>) -> B,
) -> Response<B> {
    let ending = ending_of(reply.status());
    let length = reply.headers().get(CONTENT_LENGTH);
    let remaining = length.and_then(|length| length.to_str().ok()?.parse().ok());
    let is_bodiless = matches!(reply.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    if method == Method::HEAD || is_bodiless || remaining == Some(0) || reply.body().is_end_stream()
    {
        timer.finish(ending);
        return reply;
    }
    reply.map(|body| {
        let remaining = remaining.or(body.size_hint().exact());
        wrap(TimedReply { body, client: None, timer: Some(timer), ending, remaining })
    })
}

impl<B: Body<Data = Bytes> + Unpin> Body for TimedReply<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> FramePoll<B::Error> {
        let Self { body, client, timer, ending, remaining } = self.get_mut();
        let Some(running) = timer else { return Pin::new(body).poll_frame(context) };
        *client = None;
        let frame = ready!(running.poll(|| Pin::new(&mut *body).poll_frame(context)));
        match &frame {
            Some(Ok(frame)) => {
                let length = length_of(frame);
                running.enter(|| request::count_bytes(length));
                *remaining = remaining.map(|remaining| remaining.saturating_sub(length));
            }
            Some(Err(_)) => *ending = Ending::Failed,
            None => {}
        }
        if matches!(frame, Some(Ok(_))) && *remaining != Some(0) && !body.is_end_stream() {
            *client = Some(running.activity().wait(Wait::Client));
        } else if let Some(timer) = timer.take() {
            timer.finish(*ending);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B: Body> TimedUpload<B> {
    /// Wraps the body of the request that `timer` times. Any task may read it.
    pub fn new(body: B, timer: &mut RequestTimer) -> Self {
        let activity = (!body.is_end_stream()).then(|| timer.activity());
        let end = UploadEnd(activity.as_ref().map(|_| Arc::default()));
        Self { body, activity, client: None, end }
    }

    /// Returns a handle that outlives the body.
    pub fn end(&self) -> UploadEnd {
        self.end.clone()
    }
}

impl UploadEnd {
    /// Adds `Connection: close` to a reply that is ready before its request's body was read. hyper
    /// closes such a connection without saying so, and the client's next request on it would fail.
    pub fn close_if_unread(&self, reply: &mut HeaderMap) {
        if self.0.as_ref().is_some_and(|is_read| !is_read.load(Ordering::Relaxed)) {
            reply.insert(CONNECTION, HeaderValue::from_static("close"));
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for TimedUpload<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> FramePoll<B::Error> {
        let Self { body, activity, client, end } = self.get_mut();
        let poll = Pin::new(&mut *body).poll_frame(context);
        let Some(activity) = activity else { return poll };
        match &poll {
            Poll::Pending => _ = client.get_or_insert_with(|| activity.wait(Wait::Client)),
            Poll::Ready(frame) => {
                *client = None;
                frame.iter().flatten().for_each(|frame| activity.count_bytes(length_of(frame)));
                if frame.is_none() || body.is_end_stream() {
                    end.0.iter().for_each(|is_read| is_read.store(true, Ordering::Relaxed));
                }
            }
        }
        poll
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

fn length_of(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |bytes| bytes.len() as u64)
}
