// SPDX-License-Identifier: Apache-2.0
//! Sends the requests for credentials, with time and size limits and the retry policy of all
//! requests. Never logs their contents.

use std::{fmt::Display, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use larder_core::{Error, Result};
use reqsign_core::{Context, HttpSend};

use crate::{
    http::{StoreHttpClient as HttpClient, errors::is_transient},
    layer::retry::Retrier,
};

use super::source::from_reqsign;

/// Timeout for one request to STS, single sign-on or a container agent (which calls remote services
/// itself).
const REMOTE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response, in bytes.
const REPLY_MAX: usize = 1 << 20;
/// The transient errors that STS reports with status 400.
const TRANSIENT_CODES: [&str; 3] = ["IDPCommunicationError", "Throttling", "RequestLimitExceeded"];

/// The limits of a request to the instance metadata service. Outside of EC2 nothing answers there,
/// so it is sent only as often as the profile asks.
#[derive(Debug, Clone, Copy)]
pub(super) struct ImdsLimits {
    pub(super) timeout: Duration,
    pub(super) attempts: u32,
}

#[derive(Debug)]
pub(super) struct CredentialTransport {
    pub(super) http: HttpClient,
    /// Set if the requests go to the instance metadata service.
    pub(super) imds: Option<ImdsLimits>,
}

impl HttpSend for CredentialTransport {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let imds = self.imds;
        let timeout = imds.map_or(REMOTE_TIMEOUT, |it| it.timeout);
        let host = request.uri().host().unwrap_or_default();
        let attempt = || async {
            let mut attempts = 1..imds.map_or(1, |it| it.attempts);
            let reply = loop {
                match self.http.exchange(request.clone(), REPLY_MAX, timeout).await {
                    Err(_) if attempts.next().is_some() => {}
                    Err(error) if imds.is_some() => return Err(error.permanent()),
                    reply => break reply?,
                }
            };
            let status = reply.status();
            let body = String::from_utf8_lossy(reply.body());
            match TRANSIENT_CODES.iter().find(|code| body.contains(&format!("<Code>{code}"))) {
                Some(code) => Err(Error::unavailable(code.to_owned())),
                None if is_transient(status) => Err(Error::unavailable(status.to_string())),
                None => Ok(reply.clone()),
            }
        };
        let retrier = Retrier::foreground(self.http.clock());
        retrier.run(|error| !error.is_marked_permanent(), attempt).await.map_err(|error| {
            reqsign_core::Error::unexpected(format!("{host}: {}", error.message()))
                .set_retryable(true)
        })
    }
}

/// Sends a request through the transport of `context`.
pub(super) async fn send(context: &Context, request: Request<Bytes>) -> Result<Response<Bytes>> {
    context.http_send(request).await.map_err(from_reqsign)
}

/// Describes a request that could not be built from the profile's settings.
pub(super) fn invalid_request(error: impl Display) -> Error {
    Error::invalid(format!("the endpoint, the region or the token is invalid: {error}"))
}
