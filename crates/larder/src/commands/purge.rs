// SPDX-License-Identifier: Apache-2.0
//! `larder purge PATH`: purges a path on all nodes and prints the receipt.

use std::path::Path;

use larder_client::rights::key_store::{NodeReceipt, PurgeReceipt, PurgeResult};
use larder_core::ByteSize;
use larder_replication::describe_unconfirmed;
use larder_server::{
    exit::{CliError, CliResult},
    output::{self, Format},
};

use super::{
    display::{count, timestamp},
    server,
};
use crate::arguments::Purge;

pub(super) async fn run(state: &Path, options: &Purge, format: Format) -> CliResult {
    let path = &options.path;
    let mut receipt: PurgeReceipt =
        server::post_long_running(state, "/v1/purge", &serde_json::json!({ "path": path })).await?;
    let printed = match format {
        Format::Json => output::json(&receipt),
        Format::Text => print_receipt(&receipt),
    };
    let snapshots = std::mem::take(&mut receipt.warnings);
    snapshots.iter().for_each(|it| output::message(&format!("larder: {it}")));
    let done: Vec<_> = receipt.nodes.iter().filter_map(|node| node.purged.as_ref()).collect();
    if done.len() < receipt.nodes.len() {
        let unresponsive = receipt.nodes.iter().filter(|node| node.purged.is_none());
        let unresponsive: Vec<String> = unresponsive.map(name).collect();
        let message = "some nodes did not respond and will purge when they are back";
        let nodes = describe_unconfirmed(&unresponsive);
        return Err(CliError::failed(format!("{message}; {nodes}")));
    }
    if done.iter().any(|it| !it.unsaved.is_empty()) {
        return Err(CliError::failed(
            "files that are still being written were not purged; close or remove them and purge \
             again",
        ));
    }
    if !receipt.is_complete() {
        let message = "data or file names may remain; fix the problems listed in the receipt and \
                     purge again";
        return Err(CliError::failed(message));
    }
    if !snapshots.is_empty() && !options.ignore_snapshots {
        return Err(CliError::failed(
            "the caches were purged, but snapshots may still have the data; see above, or add \
             --ignore-snapshots",
        ));
    }
    printed
}

fn name(NodeReceipt { node, address, .. }: &NodeReceipt) -> String {
    let address = if address.is_empty() { "(this node)" } else { address };
    format!("{node} {address}").trim_start().to_owned()
}

fn print_receipt(receipt: &PurgeReceipt) -> CliResult {
    output::line(&format!("purge of {} at {}", receipt.path, timestamp(receipt.time)))?;
    for node @ NodeReceipt { purged, error, .. } in &receipt.nodes {
        let node_name = name(node);
        let Some(PurgeResult { time, files, bytes, unsaved, remaining }) = purged else {
            let error = error.as_deref().unwrap_or_default();
            output::line(&format!("{node_name}: not confirmed: {error}"))?;
            continue;
        };
        let files = count(*files, "file");
        let bytes = ByteSize(*bytes);
        let time = timestamp(*time);
        let done = [format!("{files}, {bytes}, done at {time}")].into_iter();
        let unsaved = unsaved.iter().map(|file| format!("not purged: {file}"));
        let mut lines = done.chain(unsaved).chain(remaining.iter().cloned());
        lines.try_for_each(|line| output::line(&format!("{node_name}: {line}")))?;
    }
    Ok(())
}
