// SPDX-License-Identifier: Apache-2.0
//! The routes that `larder doctor` uses to probe the stores. Probes run in the server, because
//! only the server has the store credentials.

use std::{collections::BTreeMap, sync::Arc};

use axum::{Json, Router, routing::post};
use futures::future::BoxFuture;
use larder_control::Check;
use larder_core::Result;

use crate::{extract::JsonBody, problem::ApiError};

/// The reason for each inconclusive probe, by mount name.
type Inconclusive = BTreeMap<String, String>;

/// The tests that the server runs on its stores.
pub struct StoreProbe {
    /// Probes the preconditions of all writable mounts.
    pub preconditions: Arc<dyn Fn() -> BoxFuture<'static, Inconclusive> + Send + Sync>,
    /// Runs the conformance suite on the mount with this name.
    pub compatibility: Arc<dyn Fn(String) -> BoxFuture<'static, Result<Vec<Check>>> + Send + Sync>,
}

pub(super) fn router(StoreProbe { preconditions, compatibility }: StoreProbe) -> Router {
    let test = async move |JsonBody(mount): JsonBody<String>| {
        compatibility(mount).await.map(Json).map_err(ApiError::from)
    };
    Router::new()
        .route("/v1/stores/probe", post(async move || Json(preconditions().await)))
        .route("/v1/stores/test", post(test))
}
