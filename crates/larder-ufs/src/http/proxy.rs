// SPDX-License-Identifier: Apache-2.0
//! Connects to a store, either directly or through the HTTP proxy configured in the environment.
//!
//! `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` work as in the AWS tools; the lowercase variants take
//! precedence. HTTPS requests use a CONNECT tunnel, and plain HTTP requests are sent to the proxy.

use std::{
    error::Error as StdError,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{HeaderValue, Uri, uri::Scheme};
use hyper_util::client::{
    legacy::connect::{HttpConnector, proxy::Tunnel},
    proxy::matcher::{Intercept, Matcher},
};
use larder_core::WeakFence;
use tower::Service;

use super::{
    addresses::{Addresses, Resolver},
    connection::StoreConnection,
};
use crate::environment::Environment;

/// The HTTP proxies configured in the environment.
#[derive(Debug, Clone)]
pub(crate) struct Proxies(Arc<Matcher>);

impl Proxies {
    /// Returns the proxies for requests to a store.
    pub(crate) fn for_stores(environment: &Environment) -> Self {
        let plain = environment.first(&["http_proxy", "HTTP_PROXY"]);
        Self::new(environment, plain.unwrap_or_default())
    }

    /// Returns the proxies for credential requests. Plain HTTP is never proxied: such services are
    /// local, like the metadata service, and a proxy must not see their responses.
    pub(crate) fn for_credentials(environment: &Environment) -> Self {
        Self::new(environment, "")
    }

    fn new(environment: &Environment, plain: &str) -> Self {
        let named = |names: &[&str]| environment.first(names).unwrap_or_default().to_owned();
        let matcher = Matcher::builder()
            .http(plain.to_owned())
            .https(named(&["https_proxy", "HTTPS_PROXY"]))
            .no(named(&["no_proxy", "NO_PROXY"]))
            .build_lossy();
        Self(Arc::new(matcher))
    }

    /// Returns the proxy to use for `uri`, if any.
    pub(crate) fn proxy_for(&self, uri: &Uri) -> Option<Intercept> {
        let proxy = self.0.intercept(uri)?;
        let is_supported = proxy.uri().scheme() == Some(&Scheme::HTTP);
        if !is_supported {
            tracing::debug!(
                proxy = %proxy.uri(),
                "ignoring proxy: only http:// proxies are supported"
            );
        }
        is_supported.then_some(proxy)
    }

    /// Returns the `Proxy-Authorization` value for a plain HTTP request to `uri`.
    pub(crate) fn authorization(&self, uri: &Uri) -> Option<HeaderValue> {
        let is_plain = uri.scheme() == Some(&Scheme::HTTP);
        self.proxy_for(uri).filter(|_| is_plain)?.basic_auth().cloned()
    }
}

/// Opens TCP connections to stores, through a proxy if one is configured.
#[derive(Debug, Clone)]
pub(crate) struct ProxyConnector {
    pub(super) addresses: Addresses,
    pub(super) connect_timeout: Duration,
    pub(super) proxies: Proxies,
    /// If set, the connections stop sending once the lease behind this fence has expired.
    pub(super) fence: Option<WeakFence>,
}

impl ProxyConnector {
    fn direct(&self, resolver: Resolver) -> HttpConnector<Resolver> {
        let mut direct = HttpConnector::new_with_resolver(resolver);
        direct.enforce_http(false);
        direct.set_nodelay(true);
        direct.set_connect_timeout(Some(self.connect_timeout));
        direct.set_keepalive(Some(Duration::from_secs(60)));
        direct
    }
}

type ConnectError = Box<dyn StdError + Send + Sync>;

impl Service<Uri> for ProxyConnector {
    type Response = StoreConnection;
    type Error = ConnectError;
    type Future = Pin<Box<dyn Future<Output = Result<StoreConnection, ConnectError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let fence = self.fence.clone();
        let resolver = self.addresses.resolver();
        let mut direct = self.direct(resolver.clone());
        let Some(proxy) = self.proxies.proxy_for(&uri) else {
            let connecting = direct.call(uri);
            return Box::pin(async move {
                let stream = connecting.await?;
                resolver.record_connection(stream.inner().peer_addr()?.ip());
                Ok(StoreConnection::to_store(stream, fence))
            });
        };
        if uri.scheme() == Some(&Scheme::HTTP) {
            let connecting = direct.call(proxy.uri().clone());
            return Box::pin(async { Ok(StoreConnection::to_proxy(connecting.await?, fence)) });
        }
        let mut tunnel = Tunnel::new(proxy.uri().clone(), direct);
        if let Some(password) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(password.clone());
        }
        let through = tunnel.call(uri);
        Box::pin(async { Ok(StoreConnection::to_store(through.await?, fence)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_is_selected_from_the_environment() {
        let environment = Environment::fixed([
            ("HTTPS_PROXY", "http://me:word@proxy.example:3128"),
            ("HTTP_PROXY", "proxy.example:3129"),
            ("NO_PROXY", "localhost, .near.example,10.0.0.0/8"),
        ]);
        let towards = |proxies: &Proxies, uri: &str| {
            let proxy = proxies.proxy_for(&uri.parse().expect("a URI"));
            proxy.map(|proxy| proxy.uri().to_string())
        };
        let stores = Proxies::for_stores(&environment);
        let tls = "http://proxy.example:3128/";
        let plain = "http://proxy.example:3129/";
        assert_eq!(towards(&stores, "https://s3.amazonaws.com/a").as_deref(), Some(tls));
        assert_eq!(towards(&stores, "http://store:9000/a").as_deref(), Some(plain));
        for near in ["http://localhost:9000/", "https://s3.near.example/", "http://10.1.2.3/"] {
            assert_eq!(towards(&stores, near), None, "{near}");
        }
        let credentials = Proxies::for_credentials(&environment);
        assert_eq!(towards(&credentials, "https://sts.amazonaws.com/").as_deref(), Some(tls));
        assert_eq!(towards(&credentials, "http://169.254.169.254/latest"), None);
    }

    #[test]
    fn https_proxy_url_is_ignored() {
        let environment = Environment::fixed([("https_proxy", "https://proxy.example")]);
        let uri = Uri::from_static("https://s3.amazonaws.com/");
        assert!(Proxies::for_stores(&environment).proxy_for(&uri).is_none());
    }
}
