// SPDX-License-Identifier: Apache-2.0
//! `larder purge PATH`, and its receipt.

use larder_client::rights::register::{NodeReceipt, Purged, Receipt};
use larder_control::Control;
use larder_core::ByteSize;

use super::shown::instant;
use crate::{
    exit::{Exit, Failure},
    output::{self, Format},
};

pub(super) async fn run(control: Control, path: &str, format: Format) -> Result<(), Failure> {
    let receipt: Receipt =
        control.change("/v1/purge", &serde_json::json!({ "path": path })).await?;
    let told = match format {
        Format::Json => output::json(&receipt),
        Format::Text => tell(&receipt),
    };
    let done: Vec<_> = receipt.nodes.iter().filter_map(|node| node.purged.as_ref()).collect();
    if done.len() < receipt.nodes.len() {
        return Err(Failure::new(
            Exit::Failed,
            "not all nodes have answered; those purge when they are back",
        ));
    }
    if done.iter().any(|it| !it.unsaved.is_empty()) {
        return Err(Failure::new(
            Exit::Failed,
            "files that are being written stay; close or remove them and purge again",
        ));
    }
    told
}

fn tell(receipt: &Receipt) -> Result<(), Failure> {
    output::line(&format!("purge of {} at {}", receipt.path, instant(receipt.time)))?;
    for NodeReceipt { node, address, purged, error } in &receipt.nodes {
        let who = format!("{node} {}", if address.is_empty() { "(this node)" } else { address });
        let Some(Purged { time, files, bytes, unsaved }) = purged else {
            output::line(&format!("{who}: no answer: {}", error.as_deref().unwrap_or_default()))?;
            continue;
        };
        output::line(&format!(
            "{who}: {files} files, {}, done at {}",
            ByteSize(*bytes),
            instant(*time)
        ))?;
        unsaved.iter().try_for_each(|file| output::line(&format!("{who}: keeps {file}")))?;
    }
    Ok(())
}
