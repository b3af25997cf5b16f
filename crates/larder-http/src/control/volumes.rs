// SPDX-License-Identifier: Apache-2.0
//! The routes of the CSI node plugin.

use std::sync::Arc;

use axum::{Json, Router, extract::State, routing::post};
use larder_control::{VolumeControl, VolumeRequest, VolumeSource, VolumesInUse};

use super::{JsonResult, parse_body};
use crate::problem::ApiError;

pub(super) fn router(volumes: Arc<dyn VolumeControl>) -> Router {
    Router::new()
        .route("/v1/volumes", post(admit))
        .route("/v1/volumes/in-use", post(release_unused))
        .with_state(volumes)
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
