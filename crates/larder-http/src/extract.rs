// SPDX-License-Identifier: Apache-2.0
//! What handlers take from a request. Each extractor rejects with the API's own error body.

use std::time::Duration;

use axum::{
    Extension, Json,
    body::{Body, Bytes, to_bytes},
    extract::{FromRequest, FromRequestParts, Query, Request, rejection::ExtensionRejection},
};
use http::request::Parts;
use larder_client::Caller;
use larder_control::{PathBody, check_json_size};
use larder_core::{Error, Path};
use serde::de::DeserializeOwned;

use crate::{HttpContext, audit::HttpAudit, problem::ApiError};

/// A request whose sender has been identified.
pub(crate) struct Call {
    pub(crate) context: HttpContext,
    pub(crate) caller: Caller,
    pub(crate) audit: HttpAudit,
}

/// The parsed query string.
pub(crate) struct Params<T>(pub(crate) T);

/// The parameter `path` of a query that has no other.
pub(crate) struct PathParam(pub(crate) Path);

/// The parsed JSON body, which may have up to `VALUES_MAX` values. The route limits its length.
pub(crate) struct JsonBody<T, const VALUES_MAX: usize = 100_000>(pub(crate) T);

impl FromRequestParts<HttpContext> for Call {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(
        head: &mut Parts,
        context: &HttpContext,
    ) -> Result<Self, Self::Rejection> {
        let Extension(caller) = Extension::from_request_parts(head, context).await?;
        let Ok(audit) = HttpAudit::from_request_parts(head, context).await;
        Ok(Self { context: context.clone(), caller, audit })
    }
}

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let query = Query::try_from_uri(&head.uri);
        Ok(Self(query.map_err(|error| Error::invalid(error.body_text()))?.0))
    }
}

impl Call {
    /// Resolves a path of the namespace.
    pub(crate) async fn path(&self, text: &str) -> Result<Path, Error> {
        self.context.filesystem.path_of(text).await
    }
}

impl FromRequestParts<HttpContext> for PathParam {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, context: &HttpContext) -> Result<Self, ApiError> {
        let Params(PathBody { path }) = Params::from_request_parts(head, context).await?;
        Ok(Self(context.filesystem.path_of(&path).await?))
    }
}

impl<T: DeserializeOwned, S: Send + Sync, const VALUES_MAX: usize> FromRequest<S>
    for JsonBody<T, VALUES_MAX>
{
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let (head, body) = request.into_parts();
        let bytes = Bytes::from_request(Request::from_parts(head.clone(), body), state).await;
        let bytes = bytes.map_err(|error| ApiError::malformed(error.body_text()))?;
        check_json_size(&bytes, VALUES_MAX)?;
        let body = Json::from_request(Request::from_parts(head, bytes.into()), state).await;
        Ok(Self(body.map_err(|error| ApiError::malformed(error.body_text()))?.0))
    }
}

/// Returns a whole body, unless it is longer than `bytes_max`, or takes longer than `wait`.
pub(crate) async fn read_body(body: Body, bytes_max: usize, wait: Duration) -> Option<Bytes> {
    tokio::time::timeout(wait, to_bytes(body, bytes_max)).await.ok()?.ok()
}
