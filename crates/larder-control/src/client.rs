// SPDX-License-Identifier: Apache-2.0
//! The client of the control API: one request per connection over the Unix socket.
//!
//! If no server is running, the client returns a distinct error, which the CLI maps to a dedicated
//! exit code. Timeouts apply to connecting, to the response headers and to each chunk of the body.

use std::{
    io,
    marker::PhantomData,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt;
use http::{
    Method, Request, Response,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::http1::SendRequest,
};
use hyper_util::rt::TokioIo;
use larder_core::{Error, background::spawn_service};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{fs::File, io::Take, net::UnixStream, time::timeout};
use tokio_util::io::ReaderStream;

use crate::Problem;

/// The connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the response headers and for each body chunk. It is slightly longer than the
/// server's own timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(130);
/// The response timeout for writes. A server-side copy can take minutes, and an upload's duration
/// depends on its size.
const WRITE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The read buffer size for uploads.
const CHUNK_SIZE: usize = 256 << 10;
/// The maximum length of a response line: enough for a thousand failures with long keys.
const LINE_LENGTH_MAX: usize = 16 << 20;
/// The maximum length of a non-streaming response.
const REPLY_LENGTH_MAX: usize = 64 << 20;

/// Returns the path of the control socket in a state directory.
pub fn socket_path(state: &Path) -> PathBuf {
    state.join("larder.sock")
}

/// An error from a control API request.
#[derive(Debug, derive_more::From)]
pub enum ControlError {
    /// No Larder process is running with this state directory, or it is not responding. Contains a
    /// human-readable message.
    NotRunning(String),
    /// The server returned an error, or its response could not be read.
    #[from]
    Error(Error),
}

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// A connection to a running Larder process.
pub struct ControlClient {
    sender: SendRequest<Body>,
    pid: Option<u32>,
}

impl ControlClient {
    /// Connects to the Larder process that uses the given state directory.
    pub async fn connect(state: &Path) -> Result<Self, ControlError> {
        let socket = socket_path(state);
        let stream = timeout(CONNECT_TIMEOUT, UnixStream::connect(&socket))
            .await
            .map_err(|_| not_running(&socket, "connection timed out"))?
            .map_err(|error| match error.kind() {
                io::ErrorKind::PermissionDenied => {
                    let message = format!(
                        "can't access {}: {error}; run this as the user who runs larder",
                        socket.display()
                    );
                    Error::denied(message).into()
                }
                _ => not_running(&socket, &error.to_string()),
            })?;
        let pid = stream.peer_cred().ok().and_then(|it| u32::try_from(it.pid()?).ok());
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) =
            handshake.map_err(|error| not_running(&socket, &error.to_string()))?;
        // Its result is ignored: a connection error is also returned by the request.
        spawn_service(connection);
        Ok(Self { sender, pid: pid.filter(|it| *it != 0) })
    }

    /// Returns the server's PID as this process sees it, or `None` if a PID namespace hides it.
    pub fn pid(&self) -> Option<u32> {
        self.pid
    }

    /// Sends a GET request and parses the JSON response.
    pub async fn get<T: DeserializeOwned>(
        self,
        route: &str,
        query: &[(&str, &str)],
    ) -> Result<T, ControlError> {
        parse(self.get_stream(route, query).await?.read_to_end().await?)
    }

    /// Sends a GET request and returns the streaming response.
    pub async fn get_stream(
        self,
        route: &str,
        query: &[(&str, &str)],
    ) -> Result<ControlResponse, ControlError> {
        let request = Request::builder().method(Method::GET).uri(uri(route, query));
        self.send(request, full_body(Bytes::new()), REPLY_TIMEOUT).await
    }

    /// Sends a POST request with a JSON body and parses the JSON response.
    pub async fn post<T: DeserializeOwned>(
        self,
        route: &str,
        body: &impl Serialize,
    ) -> Result<T, ControlError> {
        parse(self.post_stream(route, body).await?.read_to_end().await?)
    }

    /// Like [`ControlClient::post`], but with the long timeout for writes and copies.
    pub async fn post_long_running<T: DeserializeOwned>(
        self,
        route: &str,
        body: &impl Serialize,
    ) -> Result<T, ControlError> {
        parse(self.send_json(route, body, WRITE_TIMEOUT).await?.read_to_end().await?)
    }

    /// Uploads the first `file.limit()` bytes of `file` with a PUT request.
    pub async fn put<T: DeserializeOwned>(
        self,
        route: &str,
        query: &[(&str, &str)],
        file: Take<File>,
    ) -> Result<T, ControlError> {
        let length = file.limit();
        let chunks = ReaderStream::with_capacity(file, CHUNK_SIZE);
        let frames = chunks.map_ok(Frame::data);
        let body = UnsyncBoxBody::new(StreamBody::new(frames));
        let request = Request::builder().method(Method::PUT).uri(uri(route, query));
        let request = request.header(CONTENT_LENGTH, length);
        parse(self.send(request, body, WRITE_TIMEOUT).await?.read_to_end().await?)
    }

    /// Sends a POST request with a JSON body and returns the streaming response.
    pub async fn post_stream(
        self,
        route: &str,
        body: &impl Serialize,
    ) -> Result<ControlResponse, ControlError> {
        self.send_json(route, body, REPLY_TIMEOUT).await
    }

    async fn send_json(
        self,
        route: &str,
        body: &impl Serialize,
        wait: Duration,
    ) -> Result<ControlResponse, ControlError> {
        let body = serde_json::to_vec(body).map_err(|error| {
            Error::internal(format!("failed to serialize the request: {error}"))
        })?;
        let request = Request::builder().method(Method::POST).uri(route);
        self.send(request.header(CONTENT_TYPE, "application/json"), full_body(body.into()), wait)
            .await
    }

    async fn send(
        mut self,
        request: http::request::Builder,
        body: Body,
        wait: Duration,
    ) -> Result<ControlResponse, ControlError> {
        let request = request
            .header(http::header::HOST, "larder")
            .body(body)
            .map_err(|error| Error::internal(error.to_string()))?;
        let response = timeout(wait, self.sender.send_request(request))
            .await
            .map_err(|_| ControlError::NotRunning("the larder process is not responding".into()))?
            .map_err(connection_error)?;
        let ok = response.status().is_success();
        let reply = ControlResponse { response, _sender: self.sender };
        if ok {
            return Ok(reply);
        }
        let problem: Problem = parse(reply.read_to_end().await?)?;
        Err(Error::from(problem).into())
    }
}

/// A response whose body has not been read yet.
pub struct ControlResponse {
    response: Response<Incoming>,
    /// Held because dropping it would close the connection.
    _sender: SendRequest<Body>,
}

impl ControlResponse {
    /// Reads the body as JSON Lines.
    pub fn lines<T>(self) -> JsonLines<T> {
        JsonLines { reply: self, buffer: Vec::new(), line: PhantomData }
    }

    /// Returns the next chunk of the body, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ControlError> {
        loop {
            let frame = timeout(REPLY_TIMEOUT, self.response.body_mut().frame())
                .await
                .map_err(|_| Error::unavailable("timed out reading the response"))?;
            let Some(frame) = frame else { return Ok(None) };
            if let Ok(bytes) = frame.map_err(connection_error)?.into_data() {
                return Ok(Some(bytes));
            }
        }
    }

    async fn read_to_end(mut self) -> Result<Vec<u8>, ControlError> {
        let mut body = Vec::new();
        while let Some(chunk) = self.next().await? {
            if body.len() + chunk.len() > REPLY_LENGTH_MAX {
                return Err(Error::internal("the response exceeds the size limit").into());
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

/// A response body in JSON Lines format.
pub struct JsonLines<T> {
    reply: ControlResponse,
    buffer: Vec<u8>,
    line: PhantomData<T>,
}

impl<T: DeserializeOwned> JsonLines<T> {
    /// Returns the next parsed line, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<T>, ControlError> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return parse(self.buffer.drain(..=end).collect()).map(Some);
            }
            match self.reply.next().await? {
                Some(chunk) if self.buffer.len() + chunk.len() <= LINE_LENGTH_MAX => {
                    self.buffer.extend_from_slice(&chunk);
                }
                Some(_) => {
                    return Err(Error::internal("a response line exceeds the size limit").into());
                }
                None => return Ok(None),
            }
        }
    }
}

fn uri(route: &str, query: &[(&str, &str)]) -> String {
    let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
    let pairs: Vec<String> =
        query.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
    format!("{route}?{}", pairs.join("&"))
}

fn full_body(bytes: Bytes) -> Body {
    UnsyncBoxBody::new(Full::new(bytes).map_err(|never| match never {}))
}

fn parse<T: DeserializeOwned>(bytes: Vec<u8>) -> Result<T, ControlError> {
    serde_json::from_slice(&bytes).map_err(|error| {
        let message = "this version can't parse the response of the running larder process";
        Error::internal(format!("{message}: {error}")).into()
    })
}

fn connection_error(error: hyper::Error) -> ControlError {
    let message = "the larder process closed the connection mid-response; see its log for details";
    Error::unavailable(format!("{message} ({error})")).into()
}

fn not_running(socket: &Path, reason: &str) -> ControlError {
    let socket = socket.display();
    ControlError::NotRunning(format!(
        "can't connect to larder at {socket} ({reason}); start it with `larder up`, or specify \
         its state directory with --state"
    ))
}
