// SPDX-License-Identifier: Apache-2.0
//! `larder forget NODE…`: removes nodes that are permanently gone.

use std::path::Path;

use larder_client::rights::key_store::ForgottenNode;
use larder_server::{exit::CliResult, output::Format};

use super::server;

pub(super) async fn run(state: &Path, nodes: &[String], format: Format) -> CliResult {
    let body = serde_json::json!({ "nodes": nodes });
    let forgotten: Vec<ForgottenNode> = server::post(state, "/v1/forget", &body).await?;
    forgotten
        .iter()
        .try_for_each(|it| format.print(it, &format!("forgot node {} at {}", it.id, it.address)))
}
