// SPDX-License-Identifier: Apache-2.0
//! Serves unary gRPC calls over HTTP/2.

use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use futures::stream;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body_util::StreamBody;
use hyper::{
    body::{Body, Frame, Incoming},
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use larder_core::TaskKind;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::net::UnixStream;

use super::{
    framing::{self, CONTENT_TYPE, FrameError, STATUS},
    service::NodeService,
};
use crate::status::{Code, Status};

/// Maximum size of a request. Kubernetes limits its objects to about this much.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// Maximum length of an error message. Clients limit the size of trailers.
const MESSAGE_CHARS_MAX: usize = 1_000;
/// The characters that are escaped in `grpc-message`.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Serves one connection.
pub(super) async fn serve(stream: UnixStream, service: Arc<NodeService>) {
    let answer = service_fn(move |request| {
        // A task of its own, so that a call is completed even if the client gives up.
        let call = TaskKind::Request.spawn(call(request, Arc::clone(&service)));
        async move {
            let panicked = |_| Err(Code::Internal.because("the call panicked; see the log"));
            Ok::<_, Infallible>(respond(call.await.unwrap_or_else(panicked)))
        }
    });
    let builder = http2::Builder::new(TokioExecutor::new());
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), answer).await {
        tracing::debug!(target: "larder::csi::grpc", %error, "a gRPC connection failed");
    }
}

async fn call(request: Request<Incoming>, service: Arc<NodeService>) -> Result<Vec<u8>, Status> {
    let (head, body) = request.into_parts();
    let message = framing::decode(body, REQUEST_BYTES_MAX).await;
    let message = message.map_err(|error| match error {
        FrameError::Unreadable(why) => {
            Code::InvalidArgument.because(format!("unreadable request: {why}"))
        }
        FrameError::Compressed => Code::Unimplemented.because("compression is not supported"),
        FrameError::Malformed => {
            Code::InvalidArgument.because("the request is not one gRPC message")
        }
    })?;
    service.call(head.uri.path(), message).await
}

fn respond(
    result: Result<Vec<u8>, Status>,
) -> Response<impl Body<Data = Bytes, Error = Infallible>> {
    let mut frames = Vec::new();
    let mut trailers = HeaderMap::new();
    match result {
        Ok(message) => {
            frames.push(Frame::data(framing::encode(&message)));
            trailers.insert(STATUS, HeaderValue::from(0));
        }
        Err(Status { code, message }) => {
            let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
            let message = utf8_percent_encode(message.trim(), ESCAPED).to_string();
            trailers.insert(STATUS, HeaderValue::from(code as u16));
            trailers.insert("grpc-message", message.try_into().expect("printable ASCII"));
        }
    }
    frames.push(Frame::trailers(trailers));
    let mut response = Response::new(StreamBody::new(stream::iter(frames.into_iter().map(Ok))));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    response
}
