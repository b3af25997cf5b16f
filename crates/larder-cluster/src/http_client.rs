// SPDX-License-Identifier: Apache-2.0
//! The pooled HTTP client for requests to peers.

use std::{error::Error, io, iter, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tower::util::MapResponse;

use crate::buffered_socket::BufferedSocket;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum idle connections per peer, and their idle timeout. Each counts against the peer's
/// connection limit.
const IDLE_MAX: usize = 32;
const IDLE_AGE_MAX: Duration = Duration::from_secs(15);

/// The size of the read buffer of a connection for encrypted file data: four TLS records.
pub(crate) const TLS_READ_BUFFER: usize = 64 << 10;
/// The smallest read buffer, which every read bypasses.
pub(crate) const UNBUFFERED: usize = 1;

pub(crate) type HttpClient = Client<HttpsConnector<MapResponse<HttpConnector, Wrap>>, Full<Bytes>>;
type Wrap = fn(TokioIo<TcpStream>) -> TokioIo<BufferedSocket>;

/// Creates a client with its own connection pool, for both HTTP and HTTPS.
pub(crate) fn client<const READ_BUFFER: usize>(tls: ClientConfig) -> HttpClient {
    let wrap: Wrap = |socket| TokioIo::new(BufferedSocket::new(socket.into_inner(), READ_BUFFER));
    let mut connector = HttpConnector::new();
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_nodelay(true);
    connector.enforce_http(false);
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(MapResponse::new(connector, wrap));
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_AGE_MAX)
        .pool_max_idle_per_host(IDLE_MAX)
        .build(connector)
}

/// Returns whether the machine at the address has answered that nothing listens there.
pub(crate) fn is_refused(error: &dyn Error) -> bool {
    has_cause(error, io::ErrorKind::ConnectionRefused)
}

/// Returns whether the machine at the address has not answered in time.
pub(crate) fn is_timed_out(error: &dyn Error) -> bool {
    has_cause(error, io::ErrorKind::TimedOut)
}

fn has_cause(error: &dyn Error, kind: io::ErrorKind) -> bool {
    let causes = iter::successors(error.source(), |&cause| cause.source());
    causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).any(|cause| cause.kind() == kind)
}
