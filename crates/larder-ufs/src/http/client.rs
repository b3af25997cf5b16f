// SPDX-License-Identifier: Apache-2.0
//! The pooled HTTP client and its timeouts.
//!
//! There are timeouts for connecting, for the response headers (reset while an upload makes
//! progress) and, in [`super::receive`], for body data. Requests are not retried and redirects are
//! not followed.

use std::{error::Error as StdError, path::PathBuf, sync::Arc, time::Duration};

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
    client::legacy::{Client as HyperClient, Error as HyperError, connect::capture_connection},
    rt::{TokioExecutor, TokioTimer},
};
use larder_core::{Clock, Error, Fence, Result, WeakFence, fence};
use parking_lot::Mutex;

use super::{
    addresses::Addresses,
    expect::{ContinueGate, EXPECT_THRESHOLD, ExpectSupport, continue_timeout},
    outgoing::OutgoingBody,
    proxy::{Proxies, ProxyConnector},
    tls,
};

/// Maximum number of idle connections per host.
const IDLE_CONNECTIONS_MAX: usize = crate::limits::DEFAULT_REQUESTS_MAX as usize / 2;
/// How long an idle connection is kept. This is shorter than the idle timeout of typical stores.
const IDLE_CONNECTION_AGE_MAX: Duration = Duration::from_secs(15);
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_READ_TIMEOUT: Duration = Duration::from_secs(30);
const AGENT: &str = concat!("larder/", env!("CARGO_PKG_VERSION"));

/// Timeout for the headers or next bytes of a slow operation. Stores copy or assemble large objects
/// before they respond.
pub(crate) const SLOW_RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// hyper's pooled client over plain and TLS connections.
type Pool = HyperClient<HttpsConnector<ProxyConnector>, OutgoingBody>;

/// The connection settings of a mount.
#[derive(Debug, Default)]
pub(crate) struct HttpClientSettings {
    /// A PEM file of certificate authorities to trust in addition to the system's.
    pub(crate) ca_file: Option<PathBuf>,
    /// Connect timeout in milliseconds.
    pub(crate) connect_timeout_ms: Option<u64>,
    /// Timeout in milliseconds for response headers and for upload progress.
    pub(crate) read_timeout_ms: Option<u64>,
}

/// The HTTP client of one mount. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("StoreHttpClient({read_timeout:?})")]
pub(crate) struct StoreHttpClient {
    pool: Pool,
    /// The connections for the changes of each job that is running.
    fenced_pools: Arc<Mutex<Vec<(WeakFence, Pool)>>>,
    tls: rustls::ClientConfig,
    connector: ProxyConnector,
    read_timeout: Duration,
    expect_support: ExpectSupport,
    clock: Clock,
}

impl StoreHttpClient {
    pub(crate) fn new(
        settings: &HttpClientSettings,
        proxies: Proxies,
        clock: Clock,
    ) -> Result<Self> {
        let or = |set: Option<u64>, default| set.map_or(default, Duration::from_millis);
        let tls = tls::client_config(settings.ca_file.as_deref())?;
        let connect_timeout = or(settings.connect_timeout_ms, DEFAULT_CONNECT_TIMEOUT);
        let read_timeout = or(settings.read_timeout_ms, DEFAULT_READ_TIMEOUT);
        let addresses = Addresses::new(clock.clone());
        let connector = ProxyConnector { addresses, connect_timeout, proxies, fence: None };
        let pool = pool(tls.clone(), connector.clone());
        let (expect_support, fenced_pools) = Default::default();
        Ok(Self { pool, fenced_pools, tls, connector, read_timeout, expect_support, clock })
    }

    /// Returns a client with the same settings but different proxies and its own connection pool.
    pub(crate) fn with_proxies(&self, proxies: Proxies) -> Self {
        let connector = ProxyConnector { proxies, ..self.connector.clone() };
        let pool = pool(self.tls.clone(), connector.clone());
        Self { pool, fenced_pools: Arc::default(), connector, ..self.clone() }
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Returns the timeout for response headers and for small response bodies.
    pub(crate) fn read_timeout(&self) -> Duration {
        self.read_timeout
    }

    /// Sends a request and returns the response once its headers arrive, regardless of status.
    /// `wait` overrides the read timeout.
    pub(crate) fn send(
        &self,
        mut request: Request<OutgoingBody>,
        wait: Option<Duration>,
    ) -> impl Future<Output = Result<Response<Incoming>>> {
        let wait = wait.unwrap_or(self.read_timeout);
        let uri = request.uri().clone();
        let progress = request.body().progress();
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        // Send `Accept-Encoding: gzip` to stop Google Cloud Storage from decompressing gzip
        // objects. Google rewrites this header, so it is added after signing.
        if uri.host().is_some_and(|host| host.ends_with("storage.googleapis.com")) {
            request
                .headers_mut()
                .entry(ACCEPT_ENCODING)
                .or_insert(HeaderValue::from_static("gzip"));
        }
        if let Some(authorization) = self.connector.proxies.authorization(&uri) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, authorization);
        }
        let gate = self.expect_continue(&mut request);
        let is_upload = matches!(*request.method(), Method::PUT | Method::POST);
        let connection = is_upload.then(|| capture_connection(&mut request));
        // Other requests take as long as their work in the store.
        let is_lookup = request.method().is_safe() && uri.query().is_none();
        let timer = uri.host().filter(|_| is_lookup).and_then(|host| {
            self.connector.addresses.time(host, || capture_connection(&mut request))
        });
        let reply = match Fence::current().filter(|_| !request.method().is_safe()) {
            Some(fence) => self.fenced_pool(&fence).request(request),
            None => self.pool.request(request),
        };
        let mut reply = reply.inspect_ok(move |reply| {
            timer.into_iter().for_each(|mut timer| timer.is_answered = true);
            // Do not reuse the connection after a 4xx response, because MinIO silently closes it
            // after rejecting an upload or its completion.
            if let Some(connection) = connection.filter(|_| reply.status().is_client_error()) {
                connection.connection_metadata().iter().for_each(|it| it.poison());
            }
        });
        async move {
            if let Some(gate) = gate {
                tokio::select! {
                    reply = &mut reply => {
                        gate.close(&self.clock);
                        return self.check_response(reply, &uri);
                    }
                    () = self.clock.sleep(continue_timeout(self.read_timeout)) => {}
                }
                if gate.open() {
                    self.expect_support.disable(&self.clock);
                }
            }
            loop {
                let before = progress.get();
                if let Some(reply) = self.clock.timeout(wait, &mut reply).await {
                    return self.check_response(reply, &uri);
                }
                if progress.get() == before {
                    let server = address(&uri);
                    return Err(Error::unavailable(format!(
                        "{server} did not respond within {} ms",
                        wait.as_millis()
                    )));
                }
            }
        }
    }

    /// Returns the connections that write only while `fence` is valid.
    fn fenced_pool(&self, fence: &Fence) -> Pool {
        let mut pools = self.fenced_pools.lock();
        if let Some((_, pool)) = pools.iter().find(|(known, _)| known.is(fence)) {
            return pool.clone();
        }
        pools.retain(|(known, _)| known.upgrade().is_some());
        let connector = ProxyConnector { fence: Some(fence.downgrade()), ..self.connector.clone() };
        let pool = pool(self.tls.clone(), connector);
        pools.push((fence.downgrade(), pool.clone()));
        pool
    }

    /// Adds `Expect: 100-continue` to a large request, and returns the gate that holds back its
    /// body.
    fn expect_continue(&self, request: &mut Request<OutgoingBody>) -> Option<ContinueGate> {
        let length = request.body().size_hint().lower();
        if length <= EXPECT_THRESHOLD || !self.expect_support.is_enabled(&self.clock) {
            return None;
        }
        let gate = ContinueGate::default();
        request.headers_mut().insert(EXPECT, HeaderValue::from_static("100-continue"));
        request.body_mut().set_gate(gate.clone());
        let opened = gate.clone();
        hyper::ext::on_informational(request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                opened.open();
            }
        });
        Some(gate)
    }

    fn check_response(
        &self,
        reply: Result<Response<Incoming>, HyperError>,
        uri: &Uri,
    ) -> Result<Response<Incoming>> {
        let reply = reply.map_err(|error| self.transport_error(uri, error))?;
        if reply.status() == StatusCode::EXPECTATION_FAILED {
            self.expect_support.disable(&self.clock);
            let server = address(uri);
            return Err(Error::unavailable(format!(
                "{server} does not support Expect: 100-continue; try again"
            )));
        }
        Ok(reply)
    }

    /// Sends a small request and reads the entire response within `wait`. Used for credential and
    /// identity services.
    pub(crate) async fn exchange(
        &self,
        request: Request<Bytes>,
        reply_max: usize,
        wait: Duration,
    ) -> Result<Response<Bytes>> {
        let exchange = async {
            let reply = self.pool.request(request.map(OutgoingBody::from_bytes)).await;
            let (head, body) = reply.map_err(|_| Error::unavailable("no response"))?.into_parts();
            let body = Limited::new(body, reply_max).collect().await;
            let body =
                body.map_err(|_| Error::unavailable("incomplete or oversized response body"))?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        self.clock.within(wait, exchange).await
    }

    /// Reads an entire body of at most `max` bytes within `wait`.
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
                    Err(Error::unavailable("the store's response was interrupted or is too large")
                        .with_source(error))
                }
            },
            () = self.clock.sleep(wait) => {
                Err(Error::unavailable("timed out reading the store's response"))
            }
        }
    }

    fn transport_error(&self, uri: &Uri, error: HyperError) -> Error {
        if let Err(refused) = fence::check() {
            return refused;
        }
        let server = address(uri);
        // If the upload source failed, report its error instead of blaming the store.
        let mut cause: Option<&(dyn StdError + 'static)> = Some(&error);
        while let Some(current) = cause {
            if let Some(own) = current.downcast_ref::<Error>() {
                return own.duplicate();
            }
            if let Some(refused) = tls::certificate_error(current) {
                return Error::unavailable(format!(
                    "the certificate of {server} is not trusted ({refused}); name it or its CA \
                     in ca_file or AWS_CA_BUNDLE"
                ))
                .with_source(error)
                .unsent();
            }
            cause = current.source();
        }
        let by = self.connector.proxies.proxy_for(uri).map_or_else(String::new, |proxy| {
            let host = proxy.uri().authority().map_or("", |authority| authority.as_str());
            format!(" via the proxy {host} (set by HTTP_PROXY or HTTPS_PROXY)")
        });
        let failure = match error.is_connect() {
            true => Error::unavailable(format!("{server} can't be reached{by}")).unsent(),
            false => Error::unavailable(format!("{server} broke the connection{by}")),
        };
        failure.with_source(error)
    }
}

/// Returns the scheme and authority of `uri`, for messages.
fn address(uri: &Uri) -> String {
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    format!("{}://{authority}", uri.scheme_str().unwrap_or_default())
}

fn pool(config: rustls::ClientConfig, connector: ProxyConnector) -> Pool {
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(config)
        .https_or_http()
        .enable_http1()
        .wrap_connector(connector);
    HyperClient::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_CONNECTION_AGE_MAX)
        .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .build(connector)
}
