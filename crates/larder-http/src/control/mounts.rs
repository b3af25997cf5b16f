// SPDX-License-Identifier: Apache-2.0
//! The routes that list and change mounts.

use std::sync::Arc;

use axum::{Json, Router, extract::State, routing::get};
use futures::future::BoxFuture;
use larder_control::{MountChangeBody, MountChangeResult, MountListing};
use larder_core::{Error, Result};

use crate::{audit::HttpAudit, extract::JsonBody, problem::JsonReply};

/// Lists and changes the mounts of a node and its cluster.
pub trait MountControl: Send + Sync {
    /// Returns this node's mounts, without snapshots.
    fn list(&self) -> Vec<MountListing>;

    /// Tests a change, and applies it on all nodes.
    fn change(&self, change: MountChangeBody) -> BoxFuture<'static, Result<MountChangeResult>>;
}

pub(super) fn router(mounts: Arc<dyn MountControl>) -> Router {
    Router::new().route("/v1/mounts", get(list).post(change)).with_state(mounts)
}

async fn list(State(mounts): State<Arc<dyn MountControl>>) -> Json<Vec<MountListing>> {
    Json(mounts.list())
}

async fn change(
    State(mounts): State<Arc<dyn MountControl>>,
    audit: HttpAudit,
    JsonBody(body): JsonBody<MountChangeBody>,
) -> JsonReply<MountChangeResult> {
    let changed = mounts.change(body).await?;
    // The settings are logged only once they are known to hold no secret.
    if let Some(mount) = &changed.mount {
        audit.set("mount", serde_json::json!({ "uri": mount.uri, "settings": mount.settings }));
    }
    let nodes = [&changed.unconfirmed[..], &changed.failed[..]].concat();
    if !nodes.is_empty() {
        audit.fail(&Error::unavailable(format!("unconfirmed: {}", nodes.join("; "))));
    }
    Ok(Json(changed))
}
