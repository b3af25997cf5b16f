// SPDX-License-Identifier: Apache-2.0
//! Serves a router on a listener.
//!
//! The server limits the number of connections, the time to receive request headers, and the time
//! to shut down. At the connection limit it closes idle connections, so that idle clients can't
//! lock others out.

use std::{mem, sync::Arc, time::Duration};

use axum::{Extension, Router, serve::Listener};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::graceful::GracefulShutdown,
    service::TowerToHyperService,
};
use larder_core::background::spawn_service;
use tokio::{sync::Semaphore, time::timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;

/// Maximum number of concurrent connections; further ones wait in the listen backlog.
const CONNECTIONS_MAX: u32 = 256;
/// Timeout for receiving request headers, including idle time between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a request head. It may hold a session token, as at the S3 front end.
const HEAD_MAX: usize = 32 << 10;
/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long idle connections stay open after shutdown starts.
const FIRST_REQUEST_WAIT: Duration = Duration::from_millis(100);
/// How long in-flight requests may continue after shutdown starts.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves until `shutdown` resolves, then drains in-flight requests for up to `DRAIN_TIMEOUT`. The
/// value that `peer_info` returns for a connection is attached to each of its requests as an
/// extension.
pub(crate) async fn serve<L: Listener, T: Clone + Send + Sync + 'static>(
    mut listener: L,
    tls: Option<TlsAcceptor>,
    router: Router,
    peer_info: impl Fn(&L::Io) -> T,
    shutdown: impl Future<Output = ()>,
) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX as usize));
    let mut graceful = GracefulShutdown::new();
    tokio::pin!(shutdown);
    loop {
        let next = async {
            let io = listener.accept().await.0;
            if permits.available_permits() == 0 {
                // At the connection limit, ask all connections to close. Idle ones close
                // immediately, the others after their current response.
                spawn_service(mem::take(&mut graceful).shutdown());
            }
            let permit = Arc::clone(&permits).acquire_owned().await;
            (permit.expect("the semaphore is never closed"), io)
        };
        let (permit, io) = tokio::select! {
            biased;
            () = &mut shutdown => break,
            next = next => next,
        };
        let service = TowerToHyperService::new(router.clone().layer(Extension(peer_info(&io))));
        let tls = tls.clone();
        let watcher = graceful.watcher();
        spawn_service(async move {
            let served = async {
                let io = match tls {
                    None => Either::Left(io),
                    Some(tls) => Either::Right(timeout(HANDSHAKE_TIMEOUT, tls.accept(io)).await??),
                };
                let connection = http1::Builder::new()
                    .timer(TokioTimer::new())
                    .header_read_timeout(HEADER_TIMEOUT)
                    .max_header_size(HEAD_MAX)
                    .serve_connection(TokioIo::new(io), service);
                watcher.watch(connection).await.map_err(std::io::Error::other)
            };
            if let Err(error) = served.await {
                tracing::debug!(%error, "http connection closed with an error");
            }
            drop(permit);
        });
    }
    drop(listener);
    // A connection that was just accepted looks idle, so give its request time to arrive.
    let _ = timeout(FIRST_REQUEST_WAIT, permits.acquire_many(CONNECTIONS_MAX)).await;
    // Acquiring all permits also waits for connections that were asked to close earlier.
    let drained = async {
        graceful.shutdown().await;
        permits.acquire_many(CONNECTIONS_MAX).await.map(drop)
    };
    if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        tracing::warn!("shutdown timed out; aborting in-flight http requests");
    }
}
