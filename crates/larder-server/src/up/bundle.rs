// SPDX-License-Identifier: Apache-2.0
//! Gathers the files of a support bundle from all nodes. They hold no secret and no file's content.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream, stream::BoxStream};
use larder_client::message::{NodeReport, WorkerReport};
use larder_control::{BundleLine, RunningConfig, SupportFiles};
use larder_core::{Error, Result};
use larder_http::{HttpContext, NodeAdmin};
use serde::Serialize;
use serde_json::Value;
use tokio::time::timeout;

use super::components::ServerComponents;
use crate::logging::RecentLines;

/// How long one node has to send its files.
const NODE_WAIT_MAX: Duration = Duration::from_secs(15);
const CONCURRENT_NODES: usize = 32;

/// Returns a line for each member, of which `own` is this one.
///
/// Fails if the members are unknown.
pub(super) async fn gather(
    components: &ServerComponents,
    own: Arc<dyn NodeAdmin>,
) -> Result<BoxStream<'static, BundleLine>> {
    let WorkerReport { id: own_id, mut nodes, .. } = components.filesystem.report().await?;
    if nodes.is_empty() {
        nodes.push(NodeReport { id: own_id.clone(), ..NodeReport::default() });
    }
    let cluster = components.cluster.get().cloned();
    let line_of = move |NodeReport { id, address, .. }| {
        let own = Arc::clone(&own);
        let peers = cluster.clone().filter(|_| id != own_id);
        async move {
            let files = async {
                match peers {
                    Some(peers) => peers.fetch_support_files(&address).await,
                    None => own.support_files().await,
                }
            };
            let files = timeout(NODE_WAIT_MAX, files).await;
            let files = files.unwrap_or_else(|_| Err(Error::unavailable("it did not respond")));
            BundleLine { id, address, files: files.map_err(|error| error.to_string()) }
        }
    };
    Ok(stream::iter(nodes).map(line_of).buffer_unordered(CONCURRENT_NODES).boxed())
}

/// Returns the files of this node.
///
/// Fails if it has no status.
pub(super) async fn own_files(
    context: &HttpContext,
    mut config: RunningConfig,
    log: &RecentLines,
) -> Result<SupportFiles> {
    let (status, metrics) = context.status_and_metrics().await?;
    config.settings.iter_mut().flat_map(|it| &mut it.value).for_each(hide_query);
    let system = rustix::system::uname();
    let kernel = [system.sysname(), system.release(), system.machine()];
    let kernel = kernel.map(|it| it.to_string_lossy()).join(" ");
    let files = [
        ("status.json", pretty(&status)),
        ("settings.json", pretty(&config)),
        ("versions.txt", format!("larder {}\n{kernel}\n", context.version)),
        ("metrics.txt", metrics),
        ("recent.log", log.text()),
    ];
    Ok(files.into_iter().map(|(name, text)| (name.to_owned(), text)).collect())
}

/// Hides the query of a URL, which may have a token. No other setting can hold a secret.
fn hide_query(value: &mut Value) {
    let url = value.as_str().filter(|it| it.contains("://"));
    if let Some((address, _)) = url.and_then(|it| it.split_once('?')) {
        *value = format!("{address}?…").into();
    }
}

fn pretty(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).expect("these structs have only string keys") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_query_of_a_url_is_hidden() {
        let mut values = ["https://keys.test/jwks?token=secret", "/data/why?"].map(Value::from);
        values.iter_mut().for_each(hide_query);
        assert_eq!(values, ["https://keys.test/jwks?…", "/data/why?"]);
    }
}
