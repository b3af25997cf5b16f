// SPDX-License-Identifier: Apache-2.0
//! Configuration of the S3 front end.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use larder_client::rights::Issuer;
use larder_multipart::Uploads;
use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::ServerConfig;

use crate::endpoints::Endpoints;

/// Settings of the S3 front end.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The listen address. Defaults to loopback; port 0 picks a free port.
    pub address: SocketAddr,
    /// Base domains for virtual-host addressing (`bucket.domain`). Path style works under every
    /// host name.
    pub base_domains: Vec<String>,
    /// Origins allowed to send cross-origin (CORS) requests, such as `https://app.example`.
    pub cors_origins: Vec<String>,
    /// Whether to accept unsigned requests.
    pub anonymous: bool,
    /// The `larder-via` value that this cluster sends to its stores. Incoming requests with this
    /// value are rejected as loops.
    #[serde(skip)]
    pub via: Option<String>,
    /// Staging for multipart uploads to stores that do not support them. If `None`, such uploads
    /// are rejected.
    #[serde(skip)]
    pub uploads: Option<Arc<Uploads>>,
    /// The TLS configuration. If set, only TLS connections are accepted.
    #[serde(skip)]
    pub tls: Option<Arc<ServerConfig>>,
    /// The identity providers whose tokens can be exchanged for temporary keys.
    #[serde(skip)]
    pub issuers: Arc<[Issuer]>,
    /// The addresses that the batch API reports to clients.
    #[serde(skip)]
    pub endpoints: Arc<Endpoints>,
    /// Maximum number of concurrent connections; further ones wait in the listen backlog.
    pub connections_max: usize,
    /// Timeout in milliseconds for idle connections and for receiving a request head.
    pub idle_timeout_ms: u64,
    /// Milliseconds after which a client that has stopped reading its reply is disconnected.
    pub write_stall_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            address: SocketAddr::from((Ipv4Addr::LOCALHOST, 9710)),
            base_domains: Vec::new(),
            cors_origins: Vec::new(),
            anonymous: false,
            via: None,
            uploads: None,
            tls: None,
            issuers: Arc::new([]),
            endpoints: Arc::default(),
            connections_max: 4096,
            idle_timeout_ms: 60_000,
            write_stall_ms: 60_000,
        }
    }
}

impl Settings {
    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.idle_timeout_ms.max(1))
    }

    pub(crate) fn write_stall(&self) -> Duration {
        Duration::from_millis(self.write_stall_ms.max(1))
    }
}
