// SPDX-License-Identifier: Apache-2.0
//! `larder forget NODE…`: removes nodes that are permanently gone.

use std::path::Path;

use larder_client::rights::key_store::ForgottenNode;
use larder_control::ControlClient;

use crate::{
    exit::CliError,
    output::{self, Format},
};

pub(super) async fn run(state: &Path, nodes: &[String], format: Format) -> Result<(), CliError> {
    let body = serde_json::json!({ "nodes": nodes });
    let forgotten: Vec<ForgottenNode> =
        ControlClient::connect(state).await?.post("/v1/forget", &body).await?;
    forgotten.iter().try_for_each(|node| match format {
        Format::Json => output::json(node),
        Format::Text => output::line(&format!("forgot node {} at {}", node.id, node.address)),
    })
}
