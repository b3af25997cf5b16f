// SPDX-License-Identifier: Apache-2.0
//! A fourth node joins three that have a data set cached, while clients read it.

use std::time::Duration;

use anyhow::Result;

use super::{MOUNT, member, readers, row, start_cluster};
use crate::{
    generated::FileSet,
    measure::plan::Plan,
    process::{generated_store::GeneratedStore, wait::idle},
    report::row::{Bound, Row},
};

/// Enough to keep the machine busy.
const CLIENTS: usize = 128;

pub(super) fn measure(plan: &Plan, files: u64) -> Result<Vec<Row>> {
    let shares = (0..plan.rounds()).map(|_| refetched(plan, files)).collect::<Result<Vec<_>>>()?;
    let most = shares.iter().copied().fold(0.0, f64::max);
    let row = row("a fourth node joins under load", "% of the moved data fetched again", most);
    Ok(vec![Row { larder: shares, bound: Some(Bound::AtMost(1.0)), ..row }])
}

fn refetched(plan: &Plan, files: u64) -> Result<f64> {
    let folder = plan.scratch_folder()?;
    let set = FileSet::tree("set", files, 100 << 10);
    let store = GeneratedStore::start(vec![set.clone()])?;
    let mut cluster = start_cluster(plan, folder.path(), &store, vec![member("2GiB"); 3])?;
    cluster.nodes[0].load(&format!("/{}/set/", MOUNT.0))?;
    let signers: Vec<_> = cluster.nodes.iter().map(|node| node.s3.clone()).collect();
    let before = store.sent_bytes();
    readers::under_load(&signers, CLIENTS, &set, || {
        cluster.add(plan, member("2GiB"))?;
        idle(Duration::from_secs(3));
        readers::read_all(&cluster.nodes[3].s3, &set, 0, 1)
    })?;
    let moved = files as f64 * set.length as f64 / 4.0;
    Ok(100.0 * (store.sent_bytes() - before) as f64 / moved)
}
