// SPDX-License-Identifier: Apache-2.0
//! Connections and time-outs: one HTTP request in, the head of its reply out.
//!
//! Every wait is bounded: for a connection, for the head of the reply (as long as an upload moves
//! on, its clock starts anew), and in [`super::receive`] for the next byte of a body. Nothing is
//! retried here and no redirect is followed.

use std::{error::Error as StdError, fmt, path::PathBuf, time::Duration};

use bytes::Bytes;
use futures::TryFutureExt;
use http::{
    HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{ACCEPT_ENCODING, EXPECT, PROXY_AUTHORIZATION, USER_AGENT},
};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{
        Client as HyperClient, Error as HyperError,
        connect::{HttpConnector, capture_connection},
    },
    rt::{TokioExecutor, TokioTimer},
};
use larder_core::{Clock, Error, Result};

use super::{
    expect::{Gate, Manners, WAITS_ABOVE, word_wait},
    outgoing::Outgoing,
    tls,
    way::{Proxies, Way},
};

/// Idle connections kept to one host; more than that are closed.
const IDLE_CONNECTIONS_MAX: usize = 128;
/// How long an idle connection is kept; shorter than what stores keep theirs.
const IDLE_CONNECTION_AGE_MAX: Duration = Duration::from_secs(15);
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_READ_TIMEOUT: Duration = Duration::from_secs(30);
const AGENT: &str = concat!("larder/", env!("CARGO_PKG_VERSION"));

/// How long a store may take for an answer, or for the next bytes of one: it copies and joins large
/// objects before it says anything.
pub(crate) const ANSWER_WAIT_MAX: Duration = Duration::from_secs(300);

/// hyper's pooled client over plain and TLS connections.
type Pool = HyperClient<HttpsConnector<Way>, Outgoing>;

/// How a mount reaches its store.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    /// A PEM file of certificate authorities to trust beside the system's.
    pub(crate) ca_file: Option<PathBuf>,
    /// Milliseconds to wait for a connection.
    pub(crate) connect_timeout_ms: Option<u64>,
    /// Milliseconds to wait for the head of a reply and for progress of an upload.
    pub(crate) read_timeout_ms: Option<u64>,
}

/// A client of one mount. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Client {
    pool: Pool,
    tls: rustls::ClientConfig,
    connect_timeout: Duration,
    read_timeout: Duration,
    proxies: Proxies,
    manners: Manners,
    clock: Clock,
}

impl Client {
    pub(crate) fn new(settings: &Settings, proxies: Proxies, clock: Clock) -> Result<Self> {
        let or = |set: Option<u64>, default| set.map_or(default, Duration::from_millis);
        let tls = tls::client_config(settings.ca_file.as_deref())?;
        let connect_timeout = or(settings.connect_timeout_ms, DEFAULT_CONNECT_TIMEOUT);
        let read_timeout = or(settings.read_timeout_ms, DEFAULT_READ_TIMEOUT);
        let pool = pool(tls.clone(), connect_timeout, proxies.clone());
        let manners = Manners::default();
        Ok(Self { pool, tls, connect_timeout, read_timeout, proxies, manners, clock })
    }

    /// One with the same settings and connections of its own, which go by other proxies.
    pub(crate) fn by(&self, proxies: Proxies) -> Self {
        let pool = pool(self.tls.clone(), self.connect_timeout, proxies.clone());
        Self { pool, proxies, ..self.clone() }
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    /// How long to wait for the head of a reply, and for the whole of a small one.
    pub(crate) fn read_timeout(&self) -> Duration {
        self.read_timeout
    }

    /// Sends a request and waits for the head of the reply, whatever its code: for `wait` where
    /// that is longer than usual.
    pub(crate) fn send(
        &self,
        mut request: Request<Outgoing>,
        wait: Option<Duration>,
    ) -> impl Future<Output = Result<Response<Incoming>>> {
        let wait = wait.unwrap_or(self.read_timeout);
        let uri = request.uri().clone();
        let progress = request.body().progress();
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        // Else Google unpacks what is stored as gzip. It changes this header, so it is not signed.
        if uri.host().is_some_and(|host| host.ends_with("storage.googleapis.com")) {
            request
                .headers_mut()
                .entry(ACCEPT_ENCODING)
                .or_insert(HeaderValue::from_static("gzip"));
        }
        if let Some(password) = self.proxies.password(&uri) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, password);
        }
        let gate = self.hold_back(&mut request);
        let connection =
            (request.method() == Method::PUT).then(|| capture_connection(&mut request));
        let mut reply = self.pool.request(request).inspect_ok(move |reply| {
            // MinIO closes the connection after it has refused an upload, without saying so. The
            // next request on it would fail.
            if let Some(connection) = connection.filter(|_| reply.status().is_client_error()) {
                connection.connection_metadata().iter().for_each(|it| it.poison());
            }
        });
        async move {
            if let Some(gate) = gate {
                tokio::select! {
                    reply = &mut reply => {
                        gate.close(&self.clock);
                        return self.answered(reply, &uri);
                    }
                    () = self.clock.sleep(word_wait(self.read_timeout)) => {}
                }
                if gate.open() {
                    self.manners.failed(&self.clock);
                }
            }
            loop {
                let before = progress.get();
                tokio::select! {
                    reply = &mut reply => return self.answered(reply, &uri),
                    () = self.clock.sleep(wait) => {}
                }
                if progress.get() == before {
                    let there = address(&uri);
                    return Err(Error::unavailable(format!(
                        "{there} did not answer within {} ms",
                        wait.as_millis()
                    )));
                }
            }
        }
    }

    /// Has a large body wait for a word of the store.
    fn hold_back(&self, request: &mut Request<Outgoing>) -> Option<Gate> {
        let length = request.body().size_hint().lower();
        if length <= WAITS_ABOVE || !self.manners.are_good(&self.clock) {
            return None;
        }
        let gate = Gate::default();
        request.headers_mut().insert(EXPECT, HeaderValue::from_static("100-continue"));
        request.body_mut().wait_at(gate.clone());
        let opened = gate.clone();
        hyper::ext::on_informational(request, move |word| {
            if word.status() == StatusCode::CONTINUE {
                opened.open();
            }
        });
        Some(gate)
    }

    fn answered(
        &self,
        reply: Result<Response<Incoming>, HyperError>,
        uri: &Uri,
    ) -> Result<Response<Incoming>> {
        let reply = reply.map_err(|error| self.not_sent(uri, error))?;
        if reply.status() == StatusCode::EXPECTATION_FAILED {
            self.manners.failed(&self.clock);
            let there = address(uri);
            return Err(Error::unavailable(format!(
                "{there} wants large bodies at once; try again"
            )));
        }
        Ok(reply)
    }

    /// Sends a small request and gives the whole of a small reply, all within `wait`. For services
    /// beside the store, which say who we are.
    pub(crate) async fn exchange(
        &self,
        request: Request<Bytes>,
        reply_max: usize,
        wait: Duration,
    ) -> Result<Response<Bytes>> {
        let exchange = async {
            let reply = self.pool.request(request.map(Outgoing::whole)).await;
            let (head, body) = reply.map_err(|_| Error::unavailable("no answer"))?.into_parts();
            let body = Limited::new(body, reply_max).collect().await;
            let body = body.map_err(|_| Error::unavailable("a broken body"))?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        tokio::select! {
            reply = exchange => reply,
            () = self.clock.sleep(wait) => Err(Error::unavailable("no answer in time")),
        }
    }

    /// A whole small body, which has to come within `wait`.
    pub(crate) async fn collect(
        &self,
        body: Incoming,
        max: usize,
        wait: Duration,
    ) -> Result<Bytes> {
        tokio::select! {
            whole = Limited::new(body, max).collect() => match whole {
                Ok(whole) => Ok(whole.to_bytes()),
                Err(error) => {
                    Err(Error::unavailable("the store's reply broke off or is too large")
                        .with_source(error))
                }
            },
            () = self.clock.sleep(wait) => {
                Err(Error::unavailable("the store's reply did not end in time"))
            }
        }
    }

    fn not_sent(&self, uri: &Uri, error: HyperError) -> Error {
        let there = address(uri);
        // A failing upload source is the cause, not the store.
        let mut cause: Option<&(dyn StdError + 'static)> = Some(&error);
        while let Some(current) = cause {
            if let Some(own) = current.downcast_ref::<Error>() {
                return own.duplicate();
            }
            if let Some(refused) = tls::refused(current) {
                return Error::unavailable(format!(
                    "the certificate of {there} is not accepted ({refused}); name its authority \
                     with ca_file, or AWS_CA_BUNDLE"
                ))
                .with_source(error);
            }
            cause = current.source();
        }
        let what = if error.is_connect() { "can't be reached" } else { "broke the connection" };
        let by = self.proxies.towards(uri).map_or_else(String::new, |proxy| {
            let host = proxy.uri().authority().map_or("", |authority| authority.as_str());
            format!(" by the proxy {host}, which HTTP_PROXY or HTTPS_PROXY names")
        });
        Error::unavailable(format!("{there} {what}{by}")).with_source(error)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("read_timeout", &self.read_timeout).finish_non_exhaustive()
    }
}

/// Scheme and authority, for messages.
fn address(uri: &Uri) -> String {
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    format!("{}://{authority}", uri.scheme_str().unwrap_or_default())
}

fn pool(config: rustls::ClientConfig, connect_timeout: Duration, proxies: Proxies) -> Pool {
    let mut plain = HttpConnector::new();
    plain.enforce_http(false);
    plain.set_nodelay(true);
    plain.set_connect_timeout(Some(connect_timeout));
    plain.set_keepalive(Some(Duration::from_secs(60)));
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(config)
        .https_or_http()
        .enable_http1()
        .wrap_connector(Way::new(plain, proxies));
    HyperClient::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_CONNECTION_AGE_MAX)
        .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .build(connector)
}
