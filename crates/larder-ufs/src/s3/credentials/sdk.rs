// SPDX-License-Identifier: Apache-2.0
//! Connects the AWS SDK to Larder's transport, and translates its errors.
//!
//! The transport trusts the mount's certificates, and has the time limits and the retries of all
//! other requests. So the SDK's own are turned off.

use std::{error::Error as StdError, iter::successors};

use aws_config::{BehaviorVersion, Region, SdkConfig, retry::RetryConfig};
use aws_smithy_async::time::SystemTimeSource;
use aws_smithy_runtime_api::client::{
    http::{
        HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
    },
    orchestrator::{HttpRequest, HttpResponse},
    result::ConnectorError,
    runtime_components::RuntimeComponents,
};
use aws_smithy_types::body::SdkBody;
use bytes::Bytes;
use http::Response;
use larder_core::{Error, Result};
use reqsign_core::Context;

use super::transport::{invalid_request, send};

/// Where an AWS service is reached.
pub(super) struct ServiceEndpoint {
    pub(super) url: String,
    /// The region that requests are signed for.
    pub(super) region: String,
}

impl ServiceEndpoint {
    /// Returns the configuration of a client that calls this service.
    pub(super) fn sdk_config(&self, context: &Context) -> SdkConfig {
        SdkConfig::builder()
            .behavior_version(BehaviorVersion::latest())
            .endpoint_url(&self.url)
            .region(Region::new(self.region.clone()))
            .http_client(Connector(context.clone()))
            .retry_config(RetryConfig::disabled())
            .time_source(SystemTimeSource::new())
            .build()
    }
}

/// Sends the SDK's requests through the transport of a context.
#[derive(derive_more::Debug, Clone)]
#[debug("Connector")]
pub(super) struct Connector(pub(super) Context);

impl HttpClient for Connector {
    fn http_connector(
        &self,
        _: &HttpConnectorSettings,
        _: &RuntimeComponents,
    ) -> SharedHttpConnector {
        SharedHttpConnector::new(self.clone())
    }
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let connector = self.clone();
        HttpConnectorFuture::new(async move {
            let reply = connector.exchange(request).await;
            let reply = reply.map_err(|error| ConnectorError::io(error.into()))?;
            let reply = HttpResponse::try_from(reply.map(SdkBody::from));
            reply.map_err(|error| ConnectorError::io(error.into()))
        })
    }
}

impl Connector {
    async fn exchange(&self, request: HttpRequest) -> Result<Response<Bytes>> {
        let request = request.try_into_http1x().map_err(invalid_request)?;
        let request = request.map(|body| Bytes::copy_from_slice(body.bytes().unwrap_or_default()));
        send(&self.0, request).await
    }
}

/// Returns the first error of type `T` among `error` and its sources.
pub(super) fn find_source<'a, T: StdError + 'static>(
    error: &'a (dyn StdError + 'static),
) -> Option<&'a T> {
    successors(Some(error), |&it| it.source()).find_map(|it| it.downcast_ref())
}

/// Returns the error of the transport, if that is why a call of the SDK has failed.
pub(super) fn transport_error(error: &(dyn StdError + 'static)) -> Option<Error> {
    find_source::<Error>(error).map(|it| Error::new(it.kind(), it.message()))
}
