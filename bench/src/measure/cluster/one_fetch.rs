// SPDX-License-Identifier: Apache-2.0
//! Measures the bytes that the store sends when three nodes read the same cold file at once.

use std::thread;

use anyhow::{Result, ensure};

use super::{BUCKET, Cluster, count};
use crate::{
    load::connection::Connection,
    measure::{
        data::FileSet,
        plan::Plan,
        remote_store::{self, LOOPBACK, REMOTE, RemoteStore},
    },
    process::larder::{Larder, LaunchOptions},
    report::row::{Bound, Row},
};

const NODES: usize = 3;
/// Four pieces, so that several nodes own some.
const FILE: FileSet = FileSet { size: 512 << 20, count: 1 };

pub(super) fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    FILE.write(&files)?;
    let store = RemoteStore::start(plan, folder.path(), &files)?;
    let uri = format!("s3://{}", remote_store::BUCKET);
    let mut rows = Vec::new();
    for (link, pace) in [("2 Gbit/s", REMOTE), ("loopback", LOOPBACK)] {
        store.proxy.set_pace(&pace)?;
        let mut row = Row {
            bench: "cluster",
            case: format!("a cold file on {NODES} nodes at once, {link}"),
            figure: "store bytes / byte",
            bound: Some(Bound::AtMost(1.1)),
            goal: Some(Bound::AtMost(1.01)),
            ..Row::default()
        };
        for _ in 0..plan.rounds() {
            let home = plan.scratch_folder()?;
            let options = vec![LaunchOptions::default(); NODES];
            let cluster =
                Cluster::start_on(plan, home.path(), &uri, Some(store.endpoint()), options)?;
            store.proxy.reset()?;
            thread::scope(|scope| {
                let readers: Vec<_> =
                    cluster.nodes.iter().map(|it| scope.spawn(|| read(it))).collect();
                readers.into_iter().try_for_each(|it| it.join().expect("a reader does not panic"))
            })?;
            row.larder.push(count(store.proxy.traffic()?.reply_bytes) / count(FILE.size));
        }
        rows.push(row);
    }
    Ok(rows)
}

fn read(node: &Larder) -> Result<()> {
    let request = node.s3.get(&format!("/{BUCKET}/{}", FILE.path(0)), FILE.size)?;
    let reply = Connection::open(node.s3.address)?.exchange(&request.bytes, |_| ())?;
    ensure!((reply.status, reply.length) == (200, FILE.size), "unexpected reply: {reply:?}");
    Ok(())
}
