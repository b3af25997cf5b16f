// SPDX-License-Identifier: Apache-2.0
//! Runs queries on Larder's mount and on those of its peers, with the store on loopback: first with
//! empty caches, then after the kernel has dropped its pages, so that everything comes from the
//! local disk.

use std::{fs, path::Path};

use anyhow::{Result, ensure};

use super::{Tables, duckdb::QueryResult};
use crate::{
    measure::{
        peers::Peer,
        remote_store::{CacheOptions, MOUNT},
    },
    report::row::{Bound, Row},
};

const DROPPED: &str = "s, page cache dropped";

/// Measures what `query` does with a directory of tables. Returns no rows without root.
pub(super) fn measure(
    tables: &Tables<'_>,
    rounds: usize,
    query: impl Fn(&Path) -> Result<QueryResult>,
) -> Result<Vec<Row>> {
    if !drop_pages() {
        return Ok(Vec::new());
    }
    let plan = tables.plan;
    let store = &tables.store;
    let expected = query(tables.files)?.digest;
    let run = |root: &Path| {
        drop_pages();
        let result = query(root)?;
        ensure!(result.digest == expected, "wrong query results on {}", root.display());
        Ok(result.seconds)
    };
    let row = |figure, reference: &str, goal| Row {
        bench: "parquet",
        case: format!("{}, not loaded, on the mount, against {reference}", tables.case),
        figure,
        goal: Some(Bound::AtMost(goal)),
        ..Row::default()
    };
    let peers = Peer::all(plan, store)?;
    let mut local = row(DROPPED, "local files", 1.5);
    let rows_of = |peer: &Peer| ["s, cold", DROPPED].map(|it| row(it, peer.name(), 1.0));
    let mut rows = Vec::from_iter(peers.iter().map(rows_of));
    for _ in 0..rounds {
        let folder = plan.scratch_folder()?;
        let home = folder.path().join("larder");
        let mount = folder.path().join("mount");
        let options = CacheOptions { folder: home, fuse: Some(mount.clone()), memory_group: None };
        let larder = store.start_cache(plan, options)?;
        let root = mount.join(MOUNT);
        let ours = [run(&root)?, run(&root)?];
        drop(larder);
        local.larder.push(ours[1]);
        local.reference.push(run(tables.files)?);
        for (rows, peer) in rows.iter_mut().zip(&peers) {
            let mount = peer.mount(plan, store)?;
            for (row, seconds) in rows.iter_mut().zip(ours) {
                row.larder.push(seconds);
                row.reference.push(run(&mount.root)?);
            }
        }
    }
    Ok([local].into_iter().chain(rows.into_iter().flatten()).collect())
}

/// Drops the kernel's page cache, and returns whether that was permitted.
pub(super) fn drop_pages() -> bool {
    rustix::fs::sync();
    fs::write("/proc/sys/vm/drop_caches", "3\n").is_ok()
}
