// SPDX-License-Identifier: Apache-2.0
//! Cluster benchmarks: the cost of reading from a peer (`peer_read`), read latency during a node
//! failure (`node_failure`), the store traffic of a cold read on all nodes (`one_fetch`), and how
//! throughput scales with the number of nodes (`scale`). `far_writes`, `rollout`, `serial`,
//! `small_writes` and `tasks` run by themselves.

mod far_mounts;
pub mod far_writes;
mod node_failure;
mod one_fetch;
mod peer_read;
pub mod rollout;
mod scale;
pub mod serial;
pub mod small_writes;
pub mod tasks;

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Result;

use super::plan::Plan;
use crate::{
    process::{
        larder::{Larder, LaunchOptions, Settings, Store},
        wait::{free_address, wait_for},
    },
    report::row::Row,
};

/// Name of the mount, a directory that all nodes share.
const BUCKET: &str = "bench";
const KEY_FILE: &str = "cluster-key";
/// Timeout for all nodes to join the cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the cluster benchmarks. The scaling benchmark requires root and is skipped without it.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let mut rows = peer_read::measure(plan)?;
    rows.extend(node_failure::measure(plan)?);
    rows.extend(one_fetch::measure(plan)?);
    match scale::measure(plan) {
        Ok(scaled) => rows.extend(scaled),
        Err(error) => eprintln!("bench: skipping the scaling benchmark: {error:#}"),
    }
    Ok(rows)
}

/// A cluster whose nodes all serve the same directory or bucket.
pub(super) struct Cluster {
    pub(super) nodes: Vec<Larder>,
    folder: PathBuf,
    uri: String,
    store: Option<Store>,
    /// The address of the first node.
    seed: Option<String>,
}

impl Cluster {
    fn start(
        plan: &Plan,
        folder: &Path,
        files: &Path,
        node_options: Vec<LaunchOptions>,
    ) -> Result<Self> {
        Self::start_on(plan, folder, &format!("file://{}", files.display()), None, node_options)
    }

    pub(super) fn start_on(
        plan: &Plan,
        folder: &Path,
        uri: &str,
        store: Option<Store>,
        node_options: Vec<LaunchOptions>,
    ) -> Result<Self> {
        fs::write(folder.join(KEY_FILE), "a key that guards nothing but this bench")?;
        let folder = folder.to_owned();
        let uri = uri.to_owned();
        let mut cluster = Self { nodes: Vec::new(), folder, uri, store, seed: None };
        node_options.into_iter().try_for_each(|options| cluster.add(plan, options))?;
        for node in &cluster.nodes {
            wait_for("cluster formation", JOIN_TIMEOUT, || {
                Ok((node.peer_count()? + 1 == cluster.nodes.len()).then_some(()))
            })?;
        }
        Ok(cluster)
    }

    /// Starts one more node.
    pub(super) fn add(&mut self, plan: &Plan, mut options: LaunchOptions) -> Result<()> {
        let listen = match options.launcher.is_empty() {
            true => free_address()?.to_string(),
            false => format!("{}:9712", options.address),
        };
        let seed = self.seed.get_or_insert_with(|| listen.clone());
        let key = self.folder.join(KEY_FILE).display().to_string();
        let arguments =
            ["--shared", BUCKET, "--peer-listen", &listen, "--join", seed, "--cluster-key", &key];
        options.arguments.extend(arguments.map(str::to_owned));
        let folder = self.folder.join(format!("node-{}", self.nodes.len()));
        let fuse = options.has_fuse.then(|| folder.join("mount"));
        let settings = Settings {
            program: &plan.larder,
            folder,
            mount: (BUCKET, self.uri.clone()),
            store: self.store.clone(),
            fuse,
            memory_group: None,
        };
        self.nodes.push(Larder::start_with(&settings, &options)?);
        Ok(())
    }
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
