// SPDX-License-Identifier: Apache-2.0
//! Control routes for datasets, pins and rules.

use axum::{
    Json, Router,
    routing::{get, post},
};
use larder_client::dataset::{DatasetReport, PinReport, RuleReport};
use larder_control::{DatasetBody, PathBody};
use larder_jobs::DatasetRequest;

use crate::{
    HttpContext,
    extract::{Call, JsonBody},
    problem::JsonReply,
};

pub(super) fn router() -> Router<HttpContext> {
    Router::new()
        .route("/v1/dataset", post(dataset::<false>))
        .route("/v1/dataset/confirm", post(dataset::<true>))
        .route("/v1/pins", get(async |call: Call| Json(call.context.jobs.pins())))
        .route("/v1/pins/release", post(release))
        .route("/v1/rules", post(set_rule))
        .route("/v1/rules/remove", post(remove_rule))
}

async fn dataset<const CONFIRMS: bool>(
    call: Call,
    JsonBody(body): JsonBody<DatasetBody>,
) -> JsonReply<DatasetReport> {
    let path = call.path(&body.path).await?;
    let request = DatasetRequest { path: &path, zones: &body.zones, confirms: CONFIRMS };
    Ok(Json(call.context.jobs.dataset(&call.caller, request).await?))
}

async fn release(call: Call, JsonBody(body): JsonBody<PathBody>) -> JsonReply<Vec<PinReport>> {
    Ok(Json(call.context.jobs.release_pins(&call.path(&body.path).await?).await?))
}

async fn set_rule(call: Call, JsonBody(rule): JsonBody<RuleReport>) -> JsonReply<()> {
    Ok(Json(call.context.jobs.set_rule(&rule.path, Some(&rule)).await?))
}

async fn remove_rule(call: Call, JsonBody(body): JsonBody<PathBody>) -> JsonReply<()> {
    Ok(Json(call.context.jobs.set_rule(&body.path, None).await?))
}
