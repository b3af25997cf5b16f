// SPDX-License-Identifier: Apache-2.0
//! Builds, signs and sends requests to one bucket.

use std::{
    sync::{
        Weak,
        atomic::{AtomicI64, AtomicU8, Ordering},
    },
    time::Duration,
};

use futures::FutureExt;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode,
    header::{ACCEPT_ENCODING, CONTENT_LENGTH, SERVER},
};
use hyper::body::Incoming;
use larder_async_trait::async_trait;
use larder_core::{Clock, Credentials, Error, Result, UnixMillis, attribute::field};

use crate::{
    capabilities::{MissingCapability, StoreCapabilities},
    environment::Environment,
    http::{
        BucketPresence, HttpClientSettings, OutgoingBody, Proxies, StoreHttpClient as HttpClient,
        authenticate::{Attempt, send_authenticated},
    },
    layer::meter::Meter,
    settings::S3Config,
};

use super::{
    credentials::{AwsAuthenticator, S3Signer},
    endpoint::BucketEndpoint,
    error_response::S3ErrorResponse,
    validation::{self, KeyVerdicts},
    write_headers::WriteHeaders,
};

/// The header that identifies the Larder cluster that sent a request, so that a cluster can detect
/// and reject requests to itself.
const VIA: &str = "larder-via";

/// An unsigned S3 request.
pub(super) struct S3Call<'a> {
    pub(super) method: Method,
    /// The full object key in the bucket, or `None` for a bucket-level request.
    pub(super) name: Option<&'a str>,
    pub(super) query: &'a [(&'a str, &'a str)],
    pub(super) headers: HeaderMap,
    pub(super) body: OutgoingBody,
    /// Whether to send `Accept-Encoding: gzip`; see [`super::transcoding`].
    pub(super) accepts_gzip: bool,
    /// Overrides the timeout for the response headers.
    pub(super) wait: Option<Duration>,
    /// Credentials to sign with instead of the mount's.
    pub(super) signer: Option<&'a Credentials>,
    /// Whether the request is part of a probe, so that it holds no data and needs no probe itself.
    pub(super) is_probe: bool,
}

impl<'a> S3Call<'a> {
    pub(super) fn new(method: Method, name: Option<&'a str>) -> Self {
        Self {
            method,
            name,
            query: &[],
            headers: HeaderMap::new(),
            body: OutgoingBody::empty(),
            accepts_gzip: false,
            wait: None,
            signer: None,
            is_probe: false,
        }
    }

    pub(super) fn query(self, query: &'a [(&'a str, &'a str)]) -> Self {
        Self { query, ..self }
    }

    /// Returns a function that makes this request any number of times, with `body`.
    pub(super) fn repeatable(self, body: &'a str) -> impl Fn() -> Self + Send + Sync {
        let Self { method, name, query, headers, accepts_gzip, wait, signer, is_probe, .. } = self;
        move || {
            let method = method.clone();
            let headers = headers.clone();
            let body = OutgoingBody::from_bytes(body.to_owned());
            Self { method, name, query, headers, body, accepts_gzip, wait, signer, is_probe }
        }
    }

    /// Returns whether the request creates an object or starts a multipart upload.
    pub(super) fn creates_object(&self) -> bool {
        let mut parameters = self.query.iter().map(|(name, _)| name.to_ascii_lowercase());
        match self.method {
            _ if self.name.is_none() => false,
            Method::PUT => parameters.all(|name| name.starts_with("x-amz-")),
            Method::POST => parameters.any(|name| name == "uploads"),
            _ => false,
        }
    }

    /// Returns the headers that ask for server-side encryption.
    fn encryption_headers(&self) -> HeaderMap {
        let headers = self.headers.iter();
        let asked = headers.filter(|(name, _)| name.as_str().starts_with(field::S3_ENCRYPTION));
        asked.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Returns the operation under which the metrics count this request.
    fn operation(&self) -> &'static str {
        match self.method {
            Method::GET if self.name.is_none() => "list",
            Method::GET => "read",
            Method::HEAD => "stat",
            Method::DELETE => "delete",
            _ => "write",
        }
    }
}

/// S3 server implementations that need workarounds for defects that cannot be detected from their
/// responses. They are identified by the `Server` header, MinIO also by its continuation tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerKind {
    Other,
    Amazon,
    Minio,
    SeaweedFs,
}

impl ServerKind {
    const NAMED: [(Self, &str); 3] =
        [(Self::Amazon, "AmazonS3"), (Self::Minio, "MinIO"), (Self::SeaweedFs, "SeaweedFS")];

    fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(SERVER).map_or(&[][..], HeaderValue::as_bytes);
        let named = Self::NAMED.into_iter().find(|(_, name)| value.starts_with(name.as_bytes()));
        named.map(|(server, _)| server)
    }
}

/// Keeps data from a store that would ignore the request to encrypt it.
#[async_trait]
pub(super) trait EncryptionCheck: Send + Sync {
    /// Fails with `Unsupported` if the store ignores the headers `asked` for the object `name`.
    /// May probe the store.
    async fn check_encryption(&self, name: &str, asked: &HeaderMap) -> Result<()>;
}

/// The S3 client for one bucket.
#[derive(derive_more::Debug)]
#[debug("BucketClient({endpoint:?})")]
pub(super) struct BucketClient {
    pub(super) endpoint: BucketEndpoint,
    pub(super) http: HttpClient,
    capabilities: StoreCapabilities,
    signer: S3Signer,
    /// Counts the requests that are repeated with new credentials.
    pub(super) meter: Option<Meter>,
    requester_pays: bool,
    write_headers: WriteHeaders,
    /// The store that owns this client, if the client is used for writes.
    pub(super) encryption_check: Option<Weak<dyn EncryptionCheck>>,
    /// The value of the `larder-via` header.
    via: Option<HeaderValue>,
    presence: BucketPresence,
    /// The `Date` header of the last successful response in [`UnixMillis`], or 0 if it had none.
    date: AtomicI64,
    /// The detected [`ServerKind`].
    server: AtomicU8,
    pub(super) key_verdicts: KeyVerdicts,
}

impl BucketClient {
    pub(super) fn new(
        endpoint: BucketEndpoint,
        capabilities: StoreCapabilities,
        settings: &S3Config,
        environment: &Environment,
        clock: Clock,
    ) -> Result<Self> {
        let http_settings = HttpClientSettings {
            ca_file: settings.ca_file.clone(),
            connect_timeout_ms: settings.connect_timeout_ms,
            read_timeout_ms: settings.read_timeout_ms,
        };
        let http =
            HttpClient::new(&http_settings, Proxies::for_stores(environment), clock.clone())?;
        let credential_http = http.with_proxies(Proxies::for_credentials(environment));
        let signer = S3Signer::new(settings, environment, credential_http, clock);
        let via = settings.via.as_deref().and_then(|via| via.parse().ok());
        let requester_pays = settings.requester_pays;
        let presence = BucketPresence::default();
        let write_headers = WriteHeaders::new(&settings.write_headers)?;
        Ok(Self {
            endpoint,
            http,
            capabilities,
            signer,
            meter: None,
            requester_pays,
            write_headers,
            encryption_check: None,
            via,
            presence,
            date: AtomicI64::new(0),
            server: AtomicU8::new(ServerKind::Other as u8),
            key_verdicts: KeyVerdicts::default(),
        })
    }

    /// Signs and sends a request, and returns the response once its headers arrive, regardless of
    /// status.
    pub(super) async fn send(&self, call: S3Call<'_>) -> Result<Response<Incoming>> {
        self.check_keys(validation::check_call(&call)?).await?;
        self.send_unchecked(call).await
    }

    /// Like [`Self::send`], without validation. Only for the probe that validation depends on.
    pub(super) async fn send_unchecked(&self, mut call: S3Call<'_>) -> Result<Response<Incoming>> {
        self.write_headers.add_to(&mut call);
        if !call.is_probe
            && call.creates_object()
            && let asked = call.encryption_headers()
            && !asked.is_empty()
            && let Some(store) = self.encryption_check.as_ref().and_then(Weak::upgrade)
        {
            store.check_encryption(call.name.unwrap_or_default(), &asked).await?;
        }
        let operation = call.operation();
        let S3Call { method, name, query, headers, body, accepts_gzip, wait, signer, .. } = call;
        let by_host = self.endpoint.virtual_hosted.as_deref();
        let by_host =
            by_host.filter(|_| self.capabilities.is_missing(MissingCapability::BucketInPath));
        let uri = by_host.unwrap_or(&self.endpoint).request_uri(name, query)?;
        let is_versioning_request =
            query.iter().any(|(it, _)| matches!(*it, "versions" | "versioning"));
        let puts = method == Method::PUT || method == Method::POST;
        let (mut parts, body) = Request::new(body).into_parts();
        (parts.method, parts.uri, parts.headers) = (method, uri, headers);
        if puts && !parts.headers.contains_key(CONTENT_LENGTH) {
            parts.headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        if self.requester_pays {
            let name = "x-amz-request-payer";
            let payer = HeaderValue::from_static("requester");
            parts.headers.insert(name, payer);
        }
        let send = |mut signed: Request<OutgoingBody>, attempt| async move {
            // Add the `larder-via` header after signing, because proxies may modify it.
            let headers = signed.headers_mut();
            headers.extend(self.via.clone().map(|via| (HeaderName::from_static(VIA), via)));
            if accepts_gzip {
                headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
            }
            let reply = self.http.send(signed, wait);
            match self.meter.as_ref().filter(|_| attempt == Attempt::Repeated) {
                Some(meter) => Box::pin(meter.count(operation, reply)).await,
                None => reply.await,
            }
        };
        let region = &self.endpoint.region;
        let credentials =
            AwsAuthenticator { signer: &self.signer, service: "s3", region, client_keys: signer };
        let request = Request::from_parts(parts, body);
        // Erasing the type keeps the futures of the callers within the compiler's recursion limit.
        let reply =
            send_authenticated(&credentials, self.http.clock(), request, send).boxed().await?;
        // Update the detected server kind only for a recognized `Server` header, so that a proxy's
        // error page does not reset it.
        if let Some(server) = ServerKind::from_headers(reply.headers()) {
            self.set_server(server);
        }
        if reply.status().is_success() {
            self.presence.confirm(self.http.clock());
            let date = crate::http::headers::response_date(reply.headers());
            self.date.store(date.unwrap_or_default().0, Ordering::Relaxed);
        } else if name.is_none() && query.contains(&("list-type", "2")) && reply.status() == 404 {
            // A listing is never missing from a bucket that exists, whatever the response's body.
            self.presence.forget();
        } else if is_versioning_request && reply.status() == StatusCode::NOT_IMPLEMENTED {
            self.capabilities.mark_missing(MissingCapability::Versions);
        }
        Ok(reply)
    }

    /// Returns the `Date` header of the last successful response, or zero if there is none.
    pub(super) fn latest_date(&self) -> UnixMillis {
        UnixMillis(self.date.load(Ordering::Relaxed))
    }

    pub(super) fn set_server(&self, server: ServerKind) {
        self.server.store(server as u8, Ordering::Relaxed);
    }

    /// Converts an error response into an error whose message names the URI `what`.
    pub(super) async fn response_error(&self, reply: Response<Incoming>, what: &str) -> Error {
        self.read_error_response(reply).await.into_error(what, &self.endpoint)
    }

    pub(super) async fn read_error_response(&self, reply: Response<Incoming>) -> S3ErrorResponse {
        let response = S3ErrorResponse::receive(reply, &self.http).await;
        if response.requires_virtual_hosting() {
            self.capabilities.mark_missing(MissingCapability::BucketInPath);
        }
        if response.is_bucket_missing() == Some(true) {
            self.presence.forget();
        }
        response
    }

    /// Returns the most recently detected server implementation.
    pub(super) fn server(&self) -> ServerKind {
        let stored = self.server.load(Ordering::Relaxed);
        let named = ServerKind::NAMED.into_iter().find(|(server, _)| *server as u8 == stored);
        named.map_or(ServerKind::Other, |(server, _)| server)
    }

    /// Returns whether a recent successful response has shown that the bucket exists.
    pub(super) fn is_bucket_seen(&self) -> bool {
        self.presence.is_confirmed(self.http.clock())
    }
}
