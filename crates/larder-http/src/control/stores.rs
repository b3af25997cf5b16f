// SPDX-License-Identifier: Apache-2.0
//! The route that `larder doctor` uses to probe the stores. The probe runs in the server, because
//! only the server has the store credentials.

use std::{collections::BTreeMap, sync::Arc};

use axum::{Json, Router, routing::post};
use futures::future::BoxFuture;

/// The reason for each inconclusive probe, by mount name.
type Inconclusive = BTreeMap<String, String>;

/// Probes the stores of all writable mounts.
pub struct StoreProbe(pub Arc<dyn Fn() -> BoxFuture<'static, Inconclusive> + Send + Sync>);

pub(super) fn router(StoreProbe(probe): StoreProbe) -> Router {
    Router::new().route("/v1/stores/probe", post(async move || Json(probe().await)))
}
