// SPDX-License-Identifier: Apache-2.0
//! Runs a router on a listener, with every wait and every queue bounded: connections, the time a
//! peer may take for its request head, and the time a shutdown may take. When all connections are
//! taken, those that are idle are closed, so that nobody keeps others out by saying nothing.

use std::{mem, sync::Arc, time::Duration};

use axum::{Extension, Router, serve::Listener};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::graceful::GracefulShutdown,
    service::TowerToHyperService,
};
use tokio::{sync::Semaphore, time::timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;

/// Connections served at once; more wait in the listener's backlog.
const CONNECTIONS_MAX: u32 = 256;
/// How long a peer may take to send a request head, idle time between requests included.
const HEAD_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long it may take to begin TLS.
const HANDSHAKE_MAX: Duration = Duration::from_secs(3);
/// How long requests under way may go on after a shutdown was asked for.
const DRAIN_WAIT_MAX: Duration = Duration::from_secs(3);

/// Serves until `shutdown` resolves, then lets requests under way finish within the bound. Each
/// request has what `about` says of its connection as an extension.
pub(crate) async fn serve<L: Listener, T: Clone + Send + Sync + 'static>(
    mut listener: L,
    tls: Option<TlsAcceptor>,
    router: Router,
    about: impl Fn(&L::Io) -> T,
    shutdown: impl Future<Output = ()>,
) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX as usize));
    let mut graceful = GracefulShutdown::new();
    tokio::pin!(shutdown);
    loop {
        let next = async {
            let io = listener.accept().await.0;
            if places.available_permits() == 0 {
                // Who is idle leaves at once, anybody else behind the reply under way.
                tokio::spawn(mem::take(&mut graceful).shutdown());
            }
            let place = Arc::clone(&places).acquire_owned().await;
            (place.expect("the semaphore is never closed"), io)
        };
        let (place, io) = tokio::select! {
            biased;
            () = &mut shutdown => break,
            next = next => next,
        };
        let service = TowerToHyperService::new(router.clone().layer(Extension(about(&io))));
        let (tls, watcher) = (tls.clone(), graceful.watcher());
        tokio::spawn(async move {
            let served = async {
                let io = match tls {
                    None => Either::Left(io),
                    Some(tls) => Either::Right(timeout(HANDSHAKE_MAX, tls.accept(io)).await??),
                };
                let connection = http1::Builder::new()
                    .timer(TokioTimer::new())
                    .header_read_timeout(HEAD_WAIT_MAX)
                    .serve_connection(TokioIo::new(io), service);
                watcher.watch(connection).await.map_err(std::io::Error::other)
            };
            if let Err(error) = served.await {
                tracing::debug!(%error, "http connection ended early");
            }
            drop(place);
        });
    }
    drop(listener);
    // All places are free when also those have ended that were asked to leave before.
    let drained = async {
        graceful.shutdown().await;
        places.acquire_many(CONNECTIONS_MAX).await.map(drop)
    };
    if timeout(DRAIN_WAIT_MAX, drained).await.is_err() {
        tracing::warn!("http requests were still under way at shutdown and were cut");
    }
}
