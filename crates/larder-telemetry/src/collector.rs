// SPDX-License-Identifier: Apache-2.0
//! Sends one OTLP export request to a collector, over HTTP/1.1 or gRPC.
//!
//! Each export has its own connection, which ends with it. Exports are infrequent, and this way a
//! collector that moves, restarts or hangs leaves nothing behind.

use std::{path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Request, Uri, header};
use http_body_util::Full;
use hyper::{
    client::conn::{http1, http2},
    rt::Executor,
};
use hyper_util::rt::TokioIo;
use larder_core::{Error, Result, background::spawn_service};
use rustls::pki_types::ServerName;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::TlsConnector;
use tokio_util::{either::Either, sync::CancellationToken};

use crate::response::check;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// Protobuf over HTTP/1.1.
    Http,
    Grpc,
}

/// Where and how exports are sent.
pub(crate) struct CollectorSettings {
    pub(crate) url: Uri,
    pub(crate) protocol: Protocol,
    pub(crate) headers: HeaderMap,
    /// Certificate authorities to trust besides those of the system.
    pub(crate) ca_file: Option<PathBuf>,
    /// The time limit of one attempt.
    pub(crate) timeout: Duration,
}

/// A client of an OpenTelemetry collector.
pub(crate) struct Collector {
    settings: CollectorSettings,
    tls: Option<TlsConnector>,
}

impl Collector {
    /// # Errors
    /// `Invalid` if the CA file is unusable.
    pub(crate) fn new(settings: CollectorSettings) -> Result<Self> {
        if settings.url.scheme_str() != Some("https") {
            return Ok(Self { settings, tls: None });
        }
        let mut config = larder_ufs::tls_client_config(settings.ca_file.as_deref())?;
        if settings.protocol == Protocol::Grpc {
            config.alpn_protocols = vec![b"h2".to_vec()];
        }
        Ok(Self { settings, tls: Some(Arc::new(config).into()) })
    }

    /// Returns the collector's host and port, for the log.
    pub(crate) fn address(&self) -> &str {
        self.settings.url.authority().map_or("", |authority| authority.as_str())
    }

    /// Sends an encoded export request.
    ///
    /// Fails with `Unavailable` if a retry may succeed; `Invalid` if the collector rejected the
    /// request.
    pub(crate) async fn export(&self, message: Bytes) -> Result<()> {
        let attempt = timeout(self.settings.timeout, self.exchange(message)).await;
        attempt.map_err(|_| Error::unavailable("the collector did not respond in time"))?
    }

    async fn exchange(&self, message: Bytes) -> Result<()> {
        let CollectorSettings { url, protocol, .. } = &self.settings;
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let unreachable = |error| Error::unavailable("failed to connect").with_source(error);
        let stream = TcpStream::connect((host, port)).await.map_err(unreachable)?;
        stream.set_nodelay(true).map_err(unreachable)?;
        let stream = TokioIo::new(match &self.tls {
            None => Either::Left(stream),
            Some(tls) => {
                let name = ServerName::try_from(host.to_owned());
                let name =
                    name.map_err(|_| Error::invalid("the host name is not valid for TLS"))?;
                Either::Right(Box::pin(tls.connect(name, stream)).await.map_err(unreachable)?)
            }
        });
        let tasks = ConnectionTasks(CancellationToken::new());
        let _ends_tasks = tasks.0.clone().drop_guard();
        let request = self.request(message)?;
        let response = match protocol {
            Protocol::Http => {
                let (mut sender, connection) = http1::handshake(stream).await.map_err(broken)?;
                tasks.execute(connection);
                sender.send_request(request).await
            }
            Protocol::Grpc => {
                let handshake = Box::pin(http2::handshake(tasks.clone(), stream));
                let (mut sender, connection) = handshake.await.map_err(broken)?;
                tasks.execute(connection);
                sender.send_request(request).await
            }
        };
        check(response.map_err(broken)?, *protocol).await
    }

    fn request(&self, message: Bytes) -> Result<Request<Full<Bytes>>> {
        const USER_AGENT: &str = concat!("larder/", env!("CARGO_PKG_VERSION"));
        let CollectorSettings { url, protocol, headers, .. } = &self.settings;
        let (head, body) = match protocol {
            Protocol::Http => {
                let head = Request::post(url.path_and_query().map_or("/", |it| it.as_str()))
                    .header(header::HOST, self.address())
                    .header(header::CONTENT_TYPE, "application/x-protobuf");
                (head, message)
            }
            Protocol::Grpc => {
                let head = Request::post(url)
                    .header(header::TE, "trailers")
                    .header(header::CONTENT_TYPE, larder_grpc::CONTENT_TYPE);
                (head, larder_grpc::encode(&message))
            }
        };
        let request = head.header(header::USER_AGENT, USER_AGENT).body(Full::new(body));
        let mut request = request.map_err(|_| Error::invalid("the endpoint is not a valid URL"))?;
        request.headers_mut().extend(headers.clone());
        Ok(request)
    }
}

fn broken(error: hyper::Error) -> Error {
    Error::unavailable(
        "the connection failed; check that OTEL_EXPORTER_OTLP_PROTOCOL matches the port (usually \
         4317 for grpc, 4318 for http/protobuf)",
    )
    .with_source(error)
}

/// Runs the tasks of a connection until its token is cancelled.
#[derive(Clone)]
struct ConnectionTasks(CancellationToken);

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for ConnectionTasks {
    fn execute(&self, task: F) {
        spawn_service(self.0.clone().run_until_cancelled_owned(task));
    }
}
