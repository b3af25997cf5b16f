// SPDX-License-Identifier: Apache-2.0
//! Sends spans to a collector with `opentelemetry-otlp`, over HTTP/1.1 or gRPC.
//!
//! Each batch has its own exporter, and so its own connection. Exports are infrequent, and this way
//! a collector that moves, restarts or hangs leaves nothing behind.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use http::{HeaderMap, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use larder_core::{Error, Result};
use opentelemetry::KeyValue;
use opentelemetry_http::hyper::HyperClient;
use opentelemetry_otlp::{
    ExporterBuildError, SpanExporter, WithExportConfig, WithHttpConfig, WithTonicConfig,
};
use opentelemetry_sdk::{
    Resource,
    trace::{SpanData, SpanExporter as _},
};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use tokio::time::timeout;
use tonic::{metadata::MetadataMap, transport::Endpoint};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// Protobuf over HTTP/1.1.
    Http,
    Grpc,
}

/// Where and how exports are sent.
pub(crate) struct CollectorSettings {
    pub(crate) url: Uri,
    pub(crate) protocol: Protocol,
    pub(crate) headers: HeaderMap,
    /// Certificate authorities to trust besides those of the system.
    pub(crate) ca_file: Option<PathBuf>,
    /// The time limit of one export, with its retries.
    pub(crate) timeout: Duration,
}

/// A client of an OpenTelemetry collector.
pub(crate) struct Collector {
    settings: CollectorSettings,
    resource: Resource,
    connector: HttpsConnector<HttpConnector>,
}

impl Collector {
    /// # Errors
    /// `Invalid` if the CA file is unusable.
    pub(crate) fn new(
        settings: CollectorSettings,
        resource: BTreeMap<String, String>,
    ) -> Result<Self> {
        let is_https = settings.url.scheme_str() == Some("https");
        let ca_file = settings.ca_file.as_deref().filter(|_| is_https);
        let mut tls = larder_ufs::tls_client_config(ca_file)?;
        if settings.protocol == Protocol::Grpc {
            tls.alpn_protocols = vec![b"h2".to_vec()];
        }
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let attributes = resource.into_iter().map(|(key, value)| KeyValue::new(key, value));
        let resource = Resource::builder_empty().with_attributes(attributes).build();
        Ok(Self { settings, resource, connector: (tcp, tls).into() })
    }

    /// Returns the collector's host and port, for the log.
    pub(crate) fn address(&self) -> &str {
        self.settings.url.authority().map_or("", |authority| authority.as_str())
    }

    /// Sends spans, and retries as OTLP prescribes.
    pub(crate) async fn export(&self, spans: Vec<SpanData>) -> Result<()> {
        let mut exporter = self.exporter().map_err(|error| Error::invalid(error.to_string()))?;
        exporter.set_resource(&self.resource);
        let sent = timeout(self.settings.timeout, Box::pin(exporter.export(spans))).await;
        let sent = sent.map_err(|_| Error::unavailable("the collector did not respond in time"))?;
        sent.map_err(|error| Error::unavailable(error.to_string()))
    }

    fn exporter(&self) -> Result<SpanExporter, ExporterBuildError> {
        let CollectorSettings { url, protocol, headers, timeout, .. } = &self.settings;
        let connector = self.connector.clone();
        match protocol {
            Protocol::Http => {
                // The exporter percent-decodes the values.
                let headers = headers.iter().map(|(name, value)| {
                    let value = percent_encode(value.as_bytes(), NON_ALPHANUMERIC);
                    (name.to_string(), value.to_string())
                });
                SpanExporter::builder()
                    .with_http()
                    .with_protocol(opentelemetry_otlp::Protocol::HttpBinary)
                    .with_http_client(HyperClient::new(connector, *timeout, None))
                    .with_endpoint(url.to_string())
                    .with_headers(headers.collect())
                    .with_timeout(*timeout)
                    .build()
            }
            Protocol::Grpc => SpanExporter::builder()
                .with_tonic()
                .with_channel(Endpoint::from(url.clone()).connect_with_connector_lazy(connector))
                .with_metadata(MetadataMap::from_headers(headers.clone()))
                .with_timeout(*timeout)
                .build(),
        }
    }
}
