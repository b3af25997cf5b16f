// SPDX-License-Identifier: Apache-2.0
//! The routes of the CSI node plugin.

use std::sync::Arc;

use axum::{Json, Router, extract::State, routing::post};
use larder_control::{
    PathBody, ProvisionedVolume, VolumeControl, VolumeProvisioner, VolumeRequest, VolumeSource,
    VolumeUsage, VolumesInUse,
};

use crate::{extract::JsonBody, problem::JsonReply};

pub(super) fn router(volumes: Arc<dyn VolumeControl>) -> Router {
    Router::new()
        .route("/v1/volumes", post(admit))
        .route("/v1/volumes/in-use", post(release_unused))
        .with_state(volumes)
}

pub(super) fn provisioner_router(provisioner: Arc<dyn VolumeProvisioner>) -> Router {
    Router::new()
        .route("/v1/volumes/create", post(create))
        .route("/v1/volumes/find", post(find))
        .route("/v1/volumes/delete", post(delete))
        .route("/v1/volumes/usage", post(usage))
        .with_state(provisioner)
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

async fn create(
    State(provisioner): State<Arc<dyn VolumeProvisioner>>,
    JsonBody(body): JsonBody<ProvisionedVolume>,
) -> JsonReply<ProvisionedVolume> {
    Ok(Json(provisioner.create(body).await?))
}

async fn find(
    State(provisioner): State<Arc<dyn VolumeProvisioner>>,
    JsonBody(body): JsonBody<PathBody>,
) -> JsonReply<Option<ProvisionedVolume>> {
    Ok(Json(provisioner.find(body.path).await?))
}

async fn delete(
    State(provisioner): State<Arc<dyn VolumeProvisioner>>,
    JsonBody(body): JsonBody<PathBody>,
) -> JsonReply<()> {
    Ok(Json(provisioner.delete(body.path).await?))
}

async fn usage(
    State(provisioner): State<Arc<dyn VolumeProvisioner>>,
    JsonBody(body): JsonBody<PathBody>,
) -> JsonReply<Option<VolumeUsage>> {
    Ok(Json(provisioner.usage(body.path).await?))
}
