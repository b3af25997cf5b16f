// SPDX-License-Identifier: Apache-2.0
//! Requests to the server in a state directory. Each has a connection of its own.

use std::path::Path;

use larder_control::{ControlClient, ControlError, StatResponse, StatusDocument};
use serde::{Serialize, de::DeserializeOwned};

pub(super) async fn get<T: DeserializeOwned>(
    state: &Path,
    route: &str,
    query: &[(&str, &str)],
) -> Result<T, ControlError> {
    ControlClient::connect(state).await?.get(route, query).await
}

pub(super) async fn post<T: DeserializeOwned>(
    state: &Path,
    route: &str,
    body: &impl Serialize,
) -> Result<T, ControlError> {
    ControlClient::connect(state).await?.post(route, body).await
}

pub(super) async fn post_long_running<T: DeserializeOwned>(
    state: &Path,
    route: &str,
    body: &impl Serialize,
) -> Result<T, ControlError> {
    ControlClient::connect(state).await?.post_long_running(route, body).await
}

pub(super) async fn status(state: &Path) -> Result<StatusDocument, ControlError> {
    get(state, "/v1/status", &[]).await
}

/// Returns the mount and the key of a path.
pub(super) async fn resolve(state: &Path, path: &str) -> Result<larder_core::Path, ControlError> {
    get(state, "/v1/resolve", &[("path", path)]).await
}

pub(super) async fn stat(state: &Path, path: &str) -> Result<StatResponse, ControlError> {
    get(state, "/v1/stat", &[("path", path)]).await
}
