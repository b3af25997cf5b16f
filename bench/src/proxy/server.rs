// SPDX-License-Identifier: Apache-2.0
//! The proxy's data and control listeners.

use std::{
    fs::OpenOptions,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use http::Uri;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioIo},
};
use larder_core::Clock;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::{
    control::{Throttle, control},
    count::Counters,
    fault::Faults,
    forward::Forwarder,
    link::Link,
    socket::{ResetMark, Socket},
    timer::Timer,
};

/// Timeout for connecting to the origin.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an idle origin connection is kept. It is shorter than typical server timeouts, so that
/// a request does not race with the server closing the connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum size of a socket read.
const READ_BUFFER: usize = 512 << 10;
/// Backoff after a failed accept (out of file descriptors), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Settings for starting a proxy. Port 0 picks a free port.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The address that Larder connects to.
    pub listen: SocketAddr,
    /// The address of the control port.
    pub control: SocketAddr,
    /// The store: `http://HOST:PORT`.
    pub origin: Uri,
    /// The initial delay and rate.
    pub pace: Throttle,
    /// A file to append one JSON line per request to.
    pub log: Option<PathBuf>,
}

/// A running proxy; it stops when dropped.
pub struct StoreProxy {
    /// The address that Larder connects to.
    pub listen: SocketAddr,
    /// The address of the control port.
    pub control: SocketAddr,
    /// The shared state, for a test in the same process.
    pub forward: Arc<Forwarder>,
    tasks: JoinSet<()>,
}

impl StoreProxy {
    /// Binds both ports and serves until dropped. Needs a running tokio runtime.
    pub async fn start(settings: Settings) -> Result<Self> {
        let forward = Arc::new(build_forwarder(&settings)?);
        let data = bind(settings.listen).await?;
        let control_listener = bind(settings.control).await?;
        let listen = data.local_addr()?;
        let control = control_listener.local_addr()?;
        let mut tasks = JoinSet::new();
        tasks.spawn(serve_data(data, Arc::clone(&forward)));
        tasks.spawn(serve_control(control_listener, Arc::clone(&forward)));
        Ok(Self { listen, control, forward, tasks })
    }

    /// Runs until the process exits.
    pub async fn run(mut self) {
        while self.tasks.join_next().await.is_some() {}
    }
}

fn build_forwarder(settings: &Settings) -> Result<Forwarder> {
    if settings.origin.scheme_str() != Some("http") {
        bail!("the origin must be http://HOST:PORT, not '{}'", settings.origin);
    }
    let origin = settings.origin.authority().context("the origin has no host")?.clone();
    let log = settings.log.as_ref().map(|path| {
        let file = OpenOptions::new().create(true).append(true).open(path);
        file.with_context(|| format!("cannot open the log {}", path.display()))
    });
    let clock = Clock::system();
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let client = Client::builder(TokioExecutor::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_timer(hyper_util::rt::TokioTimer::new())
        .http1_max_buf_size(READ_BUFFER)
        .build(connector);
    let forward = Forwarder {
        origin,
        client,
        counters: Arc::new(Counters::new(log.transpose()?, clock.clone())),
        faults: Faults::default(),
        delay_us: AtomicU64::new(0),
        down: Arc::new(Link::default()),
        up: Arc::new(Link::default()),
        timer: Timer::spawn(clock.clone())?,
        clock,
    };
    forward.set_pace(&settings.pace).map_err(anyhow::Error::msg)?;
    Ok(forward)
}

async fn bind(address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))
}

async fn accept(listener: &TcpListener, clock: &Clock) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                // Disable Nagle's algorithm, or a response would wait for the ACK of the previous
                // one.
                let _ = stream.set_nodelay(true);
                return stream;
            }
            Err(_) => clock.sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn serve_data(listener: TcpListener, forward: Arc<Forwarder>) {
    let mut connections = JoinSet::new();
    loop {
        let stream = accept(&listener, &forward.clock).await;
        forward.counters.connected();
        let forward = Arc::clone(&forward);
        connections.spawn(async move {
            let reset = ResetMark::default();
            let io = TokioIo::new(Socket::new(stream, reset.clone()));
            let service = service_fn(|request| forward.forward(request, reset.clone()));
            let mut http = http1::Builder::new();
            http.max_buf_size(READ_BUFFER);
            // Connection errors are expected: they come from the client or from a fault rule.
            let _ = http.serve_connection(io, service).await;
        });
        while connections.try_join_next().is_some() {}
    }
}

async fn serve_control(listener: TcpListener, forward: Arc<Forwarder>) {
    let mut connections = JoinSet::new();
    loop {
        let stream = accept(&listener, &forward.clock).await;
        let forward = Arc::clone(&forward);
        connections.spawn(async move {
            let service = service_fn(|request| control(&forward, request));
            // Ignore errors: a test may disconnect early.
            let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
        while connections.try_join_next().is_some() {}
    }
}
