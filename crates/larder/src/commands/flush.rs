// SPDX-License-Identifier: Apache-2.0
//! `larder flush [PATH]`: waits until the stores have the files that write-back has queued.

use std::path::Path;

use larder_server::exit::CliResult;

use super::server;

pub(super) async fn run(state: &Path, path: Option<&str>) -> CliResult {
    Ok(server::post_long_running(state, "/v1/flush", &serde_json::json!({ "path": path })).await?)
}
