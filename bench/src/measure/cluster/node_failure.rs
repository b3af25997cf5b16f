// SPDX-License-Identifier: Apache-2.0
//! Measures tail latency at one node while another node fails. Each object is read once, so a third
//! of the reads are for data that the failed node owns.

use std::{thread, time::Duration};

use anyhow::{Result, anyhow};
use larder_core::Clock;
use rustix::process::Signal;

use super::{BUCKET, Cluster};
use crate::{
    load::generator::{Load, Until, quantile},
    measure::{data::FileSet, plan::Plan},
    process::{larder::LaunchOptions, wait::wait_for},
    report::row::{Bound, Row},
};

const SET: FileSet = FileSet { size: 64 << 10, count: 8_000 };
const CONNECTIONS: usize = 8;
/// How long the load runs before the node fails.
const FAIL_AFTER: Duration = Duration::from_millis(300);

pub(super) fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    SET.write(&files)?;
    let mut rows = Vec::new();
    for (how, signal) in [("is killed", Signal::KILL), ("hangs", Signal::STOP)] {
        let directory = folder.path().join(how);
        std::fs::create_dir_all(&directory)?;
        let cluster = Cluster::start(plan, &directory, &files, vec![LaunchOptions::default(); 3])?;
        let [reader, _, dying] = &cluster.nodes[..] else { unreachable!("three were started") };
        reader.load(&format!("/{BUCKET}"))?;
        let get = |path: String| reader.s3.get(&format!("/{BUCKET}/{path}"), SET.size);
        let requests = SET.paths().map(get).collect::<Result<Vec<_>>>()?;
        let address = reader.s3.address;
        let load =
            Load { address, requests: &requests, connections: CONNECTIONS, until: Until::Once };
        let outcome = thread::scope(|scope| -> Result<_> {
            let reading = scope.spawn(|| load.run());
            let clock = Clock::system();
            let limit = 2 * FAIL_AFTER;
            wait_for("the middle of a load", limit, || {
                Ok((clock.elapsed() >= FAIL_AFTER).then_some(()))
            })?;
            dying.server.signal(signal)?;
            reading.join().map_err(|_| anyhow!("the load panicked"))?
        });
        if signal == Signal::STOP {
            dying.server.signal(Signal::CONT)?;
        }
        let total = outcome?.total;
        let row = |figure, share, bound| Row {
            bench: "cluster",
            case: format!("64KiB while a node {how}"),
            figure,
            larder: vec![quantile(&total, share).as_secs_f64() * 1e3],
            bound,
            ..Row::default()
        };
        rows.push(row("ms, p99.9", 0.999, Some(Bound::AtMost(500.0))));
        rows.push(row("ms, longest", 1.0, None));
    }
    Ok(rows)
}
