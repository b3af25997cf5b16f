// SPDX-License-Identifier: Apache-2.0
//! Checks the store proxy itself: the accuracy of its delay and rate, and that it is fast enough
//! not to distort other benchmarks.

use anyhow::Result;

use super::{data::FileSet, plan::Plan};
use crate::{
    load::{
        generator::{Load, LoadResult, Until, quantile},
        signing::{PreparedRequest, S3Credentials, Signer},
    },
    process::{cpu::cpu_seconds, nginx::Nginx, store_proxy::StoreProxy},
    proxy::control::Throttle,
    report::row::{Bound, Row},
};

const SMALL: FileSet = FileSet { size: 4 << 10, count: 50 };
const LARGE: FileSet = FileSet { size: 64 << 20, count: 2 };
const DELAY_MS: f64 = 20.0;
const BYTES_PER_S: u64 = 250_000_000;
/// Tolerance for the wake-up latency of the timer thread.
const DELAY_ERROR_MS: f64 = 1.5;
const RATE_ERROR_PERCENT: f64 = 3.0;
/// Well above the 250 MB/s that the proxy has to simulate.
const GB_PER_CPU_S_FLOOR: f64 = 1.0;

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let root = folder.path().join("files");
    SMALL.write(&root)?;
    LARGE.write(&root)?;
    let nginx = Nginx::start(&root, folder.path())?;
    let proxy = StoreProxy::start(nginx.address, folder.path())?;
    let row = |case: &str, figure| Row {
        bench: "store-proxy",
        case: case.to_owned(),
        figure,
        ..Row::default()
    };
    let bounded = |row, bound| Row { bound: Some(bound), ..row };
    let mut delay = bounded(row("20 ms", "delay error, ms"), Bound::AtMost(DELAY_ERROR_MS));
    let mut rate = bounded(row("2 Gbit/s", "rate error, %"), Bound::AtMost(RATE_ERROR_PERCENT));
    let mut speed = row("64MiB", "MB / s");
    let mut cost = bounded(row("64MiB", "GB / CPU s"), Bound::AtLeast(GB_PER_CPU_S_FLOOR));
    for _ in 0..plan.rounds() {
        set_pace(&proxy, DELAY_MS, 0)?;
        let delayed = load(&proxy, SMALL)?;
        set_pace(&proxy, 0.0, 0)?;
        let at_once = load(&proxy, SMALL)?;
        let median = |outcome: &LoadResult| quantile(&outcome.total, 0.5).as_secs_f64() * 1e3;
        delay.larder.push((median(&delayed) - median(&at_once) - DELAY_MS).abs());
        let before = cpu_seconds(proxy.server.pid())?;
        let outcome = load(&proxy, LARGE)?;
        let cpu = cpu_seconds(proxy.server.pid())? - before;
        speed.larder.push(bytes_per_s(&outcome) / 1e6);
        cost.larder.push(bytes_per_s(&outcome) * outcome.wall.as_secs_f64() / 1e9 / cpu.max(0.01));
        set_pace(&proxy, 0.0, BYTES_PER_S)?;
        let capped = bytes_per_s(&load(&proxy, LARGE)?) / 250e6;
        rate.larder.push((capped - 1.0).abs() * 100.0);
    }
    Ok(vec![delay, rate, speed, cost])
}

fn set_pace(proxy: &StoreProxy, delay_ms: f64, bytes_per_s: u64) -> Result<()> {
    proxy.set_pace(&Throttle { delay_ms: Some(delay_ms), bytes_per_s: Some(bytes_per_s) })
}

/// Requests each file of the set once through the proxy, on one connection.
fn load(proxy: &StoreProxy, set: FileSet) -> Result<LoadResult> {
    let keys = S3Credentials { access: "nobody".into(), secret: "nothing".into() };
    let signer = Signer { address: proxy.listen, keys };
    let requests: Result<Vec<PreparedRequest>> =
        set.paths().map(|path| signer.get(&format!("/{path}"), set.size)).collect();
    let address = proxy.listen;
    let until = Until::Once;
    Load { address, requests: &requests?, connections: 1, until }.run()
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn bytes_per_s(outcome: &LoadResult) -> f64 {
    outcome.bytes as f64 / outcome.wall.as_secs_f64()
}
