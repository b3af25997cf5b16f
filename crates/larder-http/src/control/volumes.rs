// SPDX-License-Identifier: Apache-2.0
//! The routes of the CSI node plugin. The binary does the work.

use std::{fmt::Debug, sync::Arc};

use axum::{Json, Router, extract::State, routing::post};
use futures::future::BoxFuture;
use larder_control::{VolumeRequest, VolumeSource, VolumesInUse};
use larder_core::Result;

use super::{JsonResult, parse_body};
use crate::problem::ApiError;

/// Provides the FUSE mounts from which volumes are bound.
pub trait VolumeControl: Debug + Send + Sync {
    /// Checks the request's token and rights, and returns the mount of its key.
    fn admit(&self, request: VolumeRequest) -> BoxFuture<'_, Result<VolumeSource>>;

    /// Unmounts the mounts that are not needed any more.
    fn release_unused(&self, in_use: VolumesInUse) -> BoxFuture<'_, Result<()>>;
}

pub(super) fn add_routes(router: Router, volumes: Option<Arc<dyn VolumeControl>>) -> Router {
    let Some(volumes) = volumes else { return router };
    let routes = Router::new()
        .route("/v1/volumes", post(admit))
        .route("/v1/volumes/in-use", post(release_unused));
    router.merge(routes.with_state(volumes))
}

async fn admit(
    State(volumes): State<Arc<dyn VolumeControl>>,
    body: JsonResult<VolumeRequest>,
) -> Result<Json<VolumeSource>, ApiError> {
    Ok(Json(volumes.admit(parse_body(body)?).await?))
}

async fn release_unused(
    State(volumes): State<Arc<dyn VolumeControl>>,
    body: JsonResult<VolumesInUse>,
) -> Result<Json<()>, ApiError> {
    Ok(Json(volumes.release_unused(parse_body(body)?).await?))
}
