// SPDX-License-Identifier: Apache-2.0
//! Tests the client against a socket that returns canned responses.

use larder_core::{Error, ErrorKind};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixListener,
    task::JoinHandle,
};

use crate::{ControlClient, ControlError, Problem, socket_path};

/// Starts a server that sends `reply` and closes. Returns a client for it, and a task that yields
/// the request head.
async fn mock_server(reply: String) -> (ControlClient, JoinHandle<String>) {
    let state = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(socket_path(state.path())).unwrap();
    let server = tokio::spawn(async move {
        let mut stream = listener.accept().await.unwrap().0;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        // Ignore write errors: a client that rejects the response may close the connection before
        // reading all of it.
        let _ = stream.write_all(reply.as_bytes()).await;
        String::from_utf8(head).unwrap()
    });
    (ControlClient::connect(state.path()).await.unwrap(), server)
}

fn reply(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} \r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Returns a chunked response without the terminating chunk.
fn unfinished(chunks: &[&str]) -> String {
    let chunks: String = chunks.iter().map(|it| format!("{:x}\r\n{it}\r\n", it.len())).collect();
    format!("HTTP/1.1 200 \r\ntransfer-encoding: chunked\r\n\r\n{chunks}")
}

fn error_of<T: std::fmt::Debug>(result: Result<T, ControlError>) -> Error {
    match result {
        Err(ControlError::Error(error)) => error,
        other => panic!("expected an error from a running server, got {other:?}"),
    }
}

#[tokio::test]
async fn a_missing_or_abandoned_socket_means_not_running() {
    let state = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let error = ControlClient::connect(state.path()).await.err();
        assert!(matches!(error, Some(ControlError::NotRunning(it)) if it.contains("`larder up`")));
        drop(UnixListener::bind(socket_path(state.path())));
    }
}

#[tokio::test]
async fn query_values_cannot_inject_parameters_or_headers() {
    let (control, request) = mock_server(reply(200, "[1]")).await;
    let response: Value = control.get("/v1/stat", &[("path", "a&b=ü +\r\n#")]).await.unwrap();
    assert_eq!(response, json!([1]));
    let line = "GET /v1/stat?path=a%26b%3D%C3%BC%20%2B%0D%0A%23 HTTP/1.1\r\n";
    assert!(request.await.unwrap().starts_with(line));
}

#[tokio::test]
async fn an_error_arrives_with_its_kind_and_message() {
    let problem = serde_json::to_string(&Problem::from(Error::denied("not yours"))).unwrap();
    let (control, _) = mock_server(reply(403, &problem)).await;
    let error = error_of(control.get::<Value>("/", &[]).await);
    assert_eq!((error.kind(), error.message()), (ErrorKind::Denied, "not yours"));
}

#[tokio::test]
async fn truncated_or_malformed_response_is_an_error() {
    for (reply, kind) in [
        (String::new(), ErrorKind::Unavailable),
        // The truncated body is valid JSON on its own.
        (unfinished(&["12"]), ErrorKind::Unavailable),
        (reply(200, "<html>"), ErrorKind::Internal),
        (reply(500, "{}"), ErrorKind::Internal),
    ] {
        let (control, _) = mock_server(reply.clone()).await;
        assert_eq!(error_of(control.get::<Value>("/", &[]).await).kind(), kind, "{reply}");
    }
}

#[tokio::test]
async fn lines_span_chunks_and_truncation_is_an_error() {
    for is_truncated in [false, true] {
        let end = if is_truncated { "" } else { "0\r\n\r\n" };
        let (control, _) = mock_server(unfinished(&["1", "2\n3\n4", "\n"]) + end).await;
        let mut lines = control.get_stream("/", &[]).await.unwrap().lines::<u32>();
        for expected in [12, 3, 4] {
            assert_eq!(lines.next().await.unwrap(), Some(expected));
        }
        assert_eq!(lines.next().await.ok(), (!is_truncated).then_some(None));
    }
}
