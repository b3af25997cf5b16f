// SPDX-License-Identifier: Apache-2.0
//! Fetches small documents from services other than stores.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Request, Uri, header::AUTHORIZATION};
use larder_core::{Clock, Error, Result};

use super::{HttpClientSettings, Proxies, StoreHttpClient};
use crate::environment::Environment;

const LENGTH_MAX: usize = 1 << 20;
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Fetches documents over HTTPS or loopback only, so that they cannot be modified in transit.
#[derive(derive_more::Debug)]
#[debug("DocumentClient")]
pub struct DocumentClient(StoreHttpClient);

impl DocumentClient {
    /// Creates a client that trusts the system's certificate authorities and those in `ca_file`.
    ///
    /// Fails if `ca_file` cannot be read.
    pub fn new(ca_file: Option<PathBuf>, clock: Clock) -> Result<Self> {
        let proxies = Proxies::for_stores(&Environment::from_process());
        let settings = HttpClientSettings { ca_file, ..HttpClientSettings::default() };
        StoreHttpClient::new(&settings, proxies, clock).map(Self)
    }

    /// Parses and validates a URL.
    /// Returns `Invalid` unless the URL uses HTTPS or a loopback host.
    pub fn parse_url(url: &str) -> Result<Uri> {
        let is_loopback = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
        };
        let is_safe = |uri: &Uri| {
            uri.scheme_str().is_some_and(|it| it == "https" || uri.host().is_some_and(is_loopback))
        };
        url.parse().ok().filter(is_safe).ok_or_else(|| {
            Error::invalid(format!("invalid URL '{}'; expected https://HOST/PATH", shown(url)))
        })
    }

    /// Downloads a document, and sends the bearer token if one is given.
    ///
    /// Fails if the request is unsuccessful or takes longer than five seconds.
    pub async fn get(&self, url: &str, token: Option<&str>) -> Result<Bytes> {
        let mut request = Request::new(Bytes::new());
        if let Some(token) = token {
            let mut value = HeaderValue::try_from(format!("Bearer {token}"))
                .map_err(|_| Error::invalid("the bearer token contains invalid characters"))?;
            value.set_sensitive(true);
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        *request.uri_mut() = Self::parse_url(url)?;
        let (head, body) = self.0.exchange(request, LENGTH_MAX, WAIT_MAX).await?.into_parts();
        head.status
            .is_success()
            .then_some(body)
            .ok_or_else(|| Error::unavailable(format!("{} returned {}", shown(url), head.status)))
    }
}

/// Returns `url` without its password and its query, which may have a token.
fn shown(url: &str) -> String {
    crate::location::redact_credentials(url.split('?').next().unwrap_or_default())
}
