// SPDX-License-Identifier: Apache-2.0
//! The routes of the CSI node plugin.

use std::sync::Arc;

use axum::{Json, Router, extract::State, routing::post};
use larder_control::{VolumeControl, VolumeRequest, VolumeSource, VolumesInUse};

use crate::{extract::JsonBody, problem::JsonReply};

pub(super) fn router(volumes: Arc<dyn VolumeControl>) -> Router {
    Router::new()
        .route("/v1/volumes", post(admit))
        .route("/v1/volumes/in-use", post(release_unused))
        .with_state(volumes)
}

async fn admit(
    State(volumes): State<Arc<dyn VolumeControl>>,
    JsonBody(body): JsonBody<VolumeRequest>,
) -> JsonReply<VolumeSource> {
    Ok(Json(volumes.admit(body).await?))
}

async fn release_unused(
    State(volumes): State<Arc<dyn VolumeControl>>,
    JsonBody(body): JsonBody<VolumesInUse>,
) -> JsonReply<()> {
    Ok(Json(volumes.release_unused(body).await?))
}
