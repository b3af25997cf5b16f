// SPDX-License-Identifier: Apache-2.0
//! Small documents of services that are no stores.

use std::{fmt, net::IpAddr, path::PathBuf, time::Duration};

use bytes::Bytes;
use http::{Request, Uri};
use larder_core::{Clock, Error, Result};

use super::{Client, Proxies, Settings};
use crate::environment::Environment;

const LENGTH_MAX: usize = 1 << 20;
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Fetches documents that nobody on the way can have changed.
pub struct Web(Client);

impl Web {
    /// One that trusts the authorities of the system and of this file.
    ///
    /// # Errors
    /// When the file can't be read.
    pub fn new(ca_file: Option<PathBuf>, clock: Clock) -> Result<Self> {
        let proxies = Proxies::of_stores(&Environment::of_process());
        Client::new(&Settings { ca_file, ..Settings::default() }, proxies, clock).map(Self)
    }

    /// Reads an address.
    ///
    /// # Errors
    /// `Invalid` unless it is one of TLS, or of this machine.
    pub fn address(url: &str) -> Result<Uri> {
        let is_here = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
        };
        let is_safe = |uri: &Uri| {
            uri.scheme_str().is_some_and(|it| it == "https" || uri.host().is_some_and(is_here))
        };
        url.parse()
            .ok()
            .filter(is_safe)
            .ok_or_else(|| Error::invalid(format!("write '{url}' as https://HOST/PATH")))
    }

    /// The whole of a document.
    ///
    /// # Errors
    /// When it does not come within five seconds.
    pub async fn get(&self, url: &str) -> Result<Bytes> {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Self::address(url)?;
        let (head, body) = self.0.exchange(request, LENGTH_MAX, WAIT_MAX).await?.into_parts();
        head.status
            .is_success()
            .then_some(body)
            .ok_or_else(|| Error::unavailable(format!("{url} answered {}", head.status)))
    }
}

impl fmt::Debug for Web {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Web")
    }
}
