// SPDX-License-Identifier: Apache-2.0
//! Request signing. Credentials are discovered the same way as in the provider's own tools, and
//! reloaded when the store rejects them.

use std::{
    error::Error as StdError,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, Uri, header::CONTENT_LENGTH, request::Parts};
use hyper::body::Body;
use larder_core::{Clock, Error, Result};
use reqsign_core::{
    CommandExecute, CommandOutput, Context, ErrorKind, FileRead, HttpSend, ProvideCredential,
    SignRequest, SignRequestDyn, StaticEnv,
};
use reqsign_crypto_rustcrypto::RustCryptoProvider;
use reqsign_file_read_tokio::TokioFileRead;

use super::rest::{Reply, RestClient};
use crate::{
    environment::Environment,
    http::{
        OutgoingBody, Proxies, StoreHttpClient,
        authenticate::{Authenticator, send_authenticated},
        credentials::{CredentialCache, Secret},
        headers,
    },
    layer::retry::Retrier,
};

const REPLY_MAX: usize = 1 << 20;
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How long to keep retrying an instance metadata service that has not yet issued a token. On GKE,
/// the service takes a few seconds to recognize a new pod.
const STARTUP_GRACE: Duration = Duration::from_secs(20);
const STARTING: &str = "the metadata service is not responding";

/// The `source` of an `Unavailable` error when the instance metadata service may still be starting.
/// If the service remains unresponsive, later errors are `Denied` instead.
#[derive(Debug, derive_more::Display)]
#[display("it may still be starting")]
pub struct CredentialsPending;

impl StdError for CredentialsPending {}

/// Signs and sends the requests to Google or Azure.
pub(crate) struct SigningClient<K> {
    rest: RestClient,
    /// `None` for anonymous access.
    cache: Option<Arc<CredentialCache<K>>>,
    signer: Box<dyn SignRequestDyn<Credential = K>>,
    context: Context,
    /// When the metadata service first failed to respond.
    unresponsive_since: OnceLock<Duration>,
    /// A hint for error messages on how to supply credentials.
    hint: &'static str,
}

impl<K: Secret> SigningClient<K> {
    pub(crate) fn new(
        rest: &RestClient,
        environment: &Environment,
        files: Vec<PathBuf>,
        provider: Option<impl ProvideCredential<Credential = K>>,
        signer: impl SignRequest<Credential = K>,
        hint: &'static str,
    ) -> Self {
        let set =
            environment.variables().clone().into_iter().filter(|(_, value)| !value.is_empty());
        let token_endpoint =
            environment.first(&["CLOUDSDK_AUTH_TOKEN_HOST"]).and_then(|it| it.parse().ok());
        let io = CredentialIo {
            http: rest.0.with_proxies(Proxies::for_credentials(environment)),
            token_endpoint,
        };
        let context = Context::new()
            .with_crypto(RustCryptoProvider)
            .with_file_read(io.clone())
            .with_http_send(io.clone())
            .with_command_execute(io)
            .with_env(StaticEnv { home_dir: environment.home().cloned(), envs: set.collect() });
        let cache = provider.map(Arc::new).map(|provider| {
            let context = context.clone();
            let clock = rest.0.clock().clone();
            CredentialCache::new(files, clock.clone(), move || {
                load(Arc::clone(&provider), context.clone(), clock.clone())
            })
        });
        let rest = rest.clone();
        let signer = Box::new(signer);
        Self { rest, cache, signer, context, unresponsive_since: OnceLock::new(), hint }
    }

    fn explain(&self, error: Error) -> Error {
        let cause = error.message();
        let now = self.rest.0.clock().elapsed();
        if cause == STARTING && now < *self.unresponsive_since.get_or_init(|| now) + STARTUP_GRACE {
            return Error::unavailable(cause).with_source(CredentialsPending);
        }
        match error.is_transient() {
            true => error,
            false => Error::denied(format!("no usable credentials ({cause}); {}", self.hint)),
        }
    }

    /// Returns a signed request head, for a request that the store makes on Larder's behalf.
    pub(crate) async fn sign(&self, mut head: Parts) -> Result<Parts> {
        Authenticator::sign(self, &mut head).await.map(|_| head)
    }

    /// Signs and sends a request, and returns the response regardless of its status.
    pub(crate) async fn send(&self, mut head: Parts, body: OutgoingBody) -> Result<Reply> {
        let length = body.size_hint().lower();
        head.headers.extend((length > 0).then(|| (CONTENT_LENGTH, length.into())));
        let send = |signed: Request<OutgoingBody>, _| {
            let (head, body) = signed.into_parts();
            self.rest.send(head, body)
        };
        let request = Request::from_parts(head, body);
        Box::pin(send_authenticated(self, self.rest.0.clock(), request, send)).await
    }
}

impl<K: Secret> Authenticator for SigningClient<K> {
    type Credential = K;

    fn cache(&self) -> Option<&Arc<CredentialCache<K>>> {
        self.cache.as_ref()
    }

    async fn sign(&self, head: &mut Parts) -> Result<Option<Arc<K>>> {
        let Some(cache) = &self.cache else { return Ok(None) };
        let credential = cache.get().await.map_err(|error| self.explain(error))?;
        match self.signer.sign_request_dyn(&self.context, head, Some(&credential), None).await {
            Ok(()) => Ok(Some(credential)),
            Err(error) if credential.is_valid() => Err(self.explain(from_reqsign(&error))),
            Err(_) => Err(Error::unavailable("failed to refresh the store's credentials in time")),
        }
    }
}

async fn load<P: ProvideCredential>(
    provider: Arc<P>,
    context: Context,
    clock: Clock,
) -> Result<P::Credential> {
    let attempt = || async {
        let found = provider.provide_credential(&context).await;
        found.map_err(|it| from_reqsign(&it))?.ok_or_else(|| Error::denied("none were found"))
    };
    Retrier::foreground(&clock).run(Error::is_transient, attempt).await
}

fn from_reqsign(error: &reqsign_core::Error) -> Error {
    // The text after the first colon is output of a service or program, and may contain a secret.
    let cause = headers::sanitize(error.to_string().split(": ").next().unwrap_or_default(), 200);
    match error.is_retryable() {
        true => Error::unavailable(format!("failed to refresh the store's credentials ({cause})")),
        false if cause == STARTING => Error::denied(cause).with_retry_after(Duration::ZERO),
        false => Error::denied(cause),
    }
}

/// Interprets the result from the instance metadata service, which is the last credential source.
/// If the service is throttling, the request is retried later. If it does not respond, Larder
/// assumes that there is no such service, unless it runs in a Kubernetes pod or the environment
/// variable `variable` sets the service's address.
pub(crate) fn from_metadata_service<K>(
    result: reqsign_core::Result<Option<K>>,
    context: &Context,
    variable: &str,
) -> reqsign_core::Result<Option<K>> {
    let is_expected =
        [variable, "KUBERNETES_SERVICE_HOST"].iter().any(|it| context.env_var(it).is_some());
    match result {
        Ok(Some(_)) => result,
        Err(error) if error.kind() == ErrorKind::RateLimited => Err(error),
        Err(error) if error.is_retryable() && is_expected => Err(starting_up(error)),
        _ => Err(reqsign_core::Error::credential_invalid("none were found")),
    }
}

/// Marks the error of an unresponsive metadata service as retryable for [`STARTUP_GRACE`].
pub(crate) fn starting_up(error: reqsign_core::Error) -> reqsign_core::Error {
    if error.kind() == ErrorKind::RateLimited {
        return error;
    }
    reqsign_core::Error::credential_invalid(STARTING)
}

/// Gives credential providers access to files, HTTP and external commands.
#[derive(Debug, Clone)]
struct CredentialIo {
    http: StoreHttpClient,
    /// Overrides Google's default token endpoint.
    token_endpoint: Option<Uri>,
}

impl FileRead for CredentialIo {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        let read_error = |_| reqsign_core::Error::config_invalid(format!("cannot read {path}"));
        let bytes = TokioFileRead.file_read(path).await.map_err(read_error)?;
        Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
    }
}

impl HttpSend for CredentialIo {
    async fn http_send(
        &self,
        mut request: Request<Bytes>,
    ) -> reqsign_core::Result<Response<Bytes>> {
        if let Some(token_endpoint) = &self.token_endpoint
            && request.uri().host() == Some("oauth2.googleapis.com")
        {
            *request.uri_mut() = token_endpoint.clone();
        }
        let host = request.uri().host().unwrap_or_default().to_owned();
        let reply = self.http.exchange(request, REPLY_MAX, WAIT_MAX).await.map_err(|error| {
            let message = format!("request to {host} failed with {}", error.message());
            reqsign_core::Error::unexpected(message).set_retryable(true)
        })?;
        // Report 5xx, 410 and 429 as throttling, because the signing library would misread them as
        // rejected credentials. Azure's metadata service returns 410 while it is being updated.
        match reply.status() {
            code if code.is_server_error() || matches!(code.as_u16(), 410 | 429) => {
                Err(reqsign_core::Error::rate_limited(format!("{host} returned {code}")))
            }
            _ => Ok(reply),
        }
    }
}

impl CommandExecute for CredentialIo {
    async fn command_execute(
        &self,
        program: &str,
        arguments: &[&str],
    ) -> reqsign_core::Result<CommandOutput> {
        let run = tokio::process::Command::new(program).args(arguments).kill_on_drop(true).output();
        let done = tokio::time::timeout(WAIT_MAX, run).await.ok().and_then(Result::ok);
        let done = done.ok_or_else(|| {
            reqsign_core::Error::unexpected("the credential command timed out or failed to start")
        })?;
        let status = done.status.code().unwrap_or(-1);
        Ok(CommandOutput { status, stdout: done.stdout, stderr: done.stderr })
    }
}
