// SPDX-License-Identifier: Apache-2.0
//! The routes of `larder restart`. The binary does the work.

use std::sync::Arc;

use axum::{Json, Router, body::Bytes, extract::State, routing::get};
use futures::future::BoxFuture;
use larder_control::ServerRun;
use larder_core::{Error, Result};
use serde::Deserialize;

use crate::problem::JsonReply;

/// Describes this run of the server, and restarts it.
#[derive(Clone)]
pub struct RestartHook {
    /// This run of the server.
    pub run: ServerRun,
    /// Checks the successor, and starts the handover if it passes. The argument says whether the
    /// successor may replace the FUSE mount.
    pub request: Arc<dyn Fn(bool) -> BoxFuture<'static, Result<()>> + Send + Sync>,
}

#[derive(Default, Deserialize)]
struct RestartBody {
    #[serde(default)]
    remount: bool,
}

pub(super) fn router(hook: RestartHook) -> Router {
    Router::new().route("/v1/restart", get(describe).post(restart)).with_state(hook)
}

async fn describe(State(hook): State<RestartHook>) -> Json<ServerRun> {
    Json(hook.run)
}

async fn restart(State(hook): State<RestartHook>, body: Bytes) -> JsonReply<ServerRun> {
    let body: Option<RestartBody> = match body.is_empty() {
        true => None,
        false => serde_json::from_slice(&body)
            .map_err(|error| Error::invalid(format!("invalid request body: {error}")))?,
    };
    (hook.request)(body.unwrap_or_default().remount).await?;
    Ok(Json(hook.run))
}
