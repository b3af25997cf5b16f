// SPDX-License-Identifier: Apache-2.0
//! Compares a large cold read through Larder with one direct GET, on a store that limits the
//! bandwidth of each stream, as many do.
//!
//! The store proxy throttles each response body separately. Larder first has to detect that
//! parallel requests are faster; the first object, where that happens, is included in the results.

use anyhow::{Result, bail};

use super::{
    data::FileSet,
    plan::Plan,
    remote_store::{BUCKET, CacheOptions, MOUNT, REMOTE, RemoteStore},
};
use crate::{
    load::{
        generator::{Load, LoadResult, Until},
        signing::Signer,
    },
    report::row::{Bound, Row},
};

/// Bandwidth of a single stream.
const STREAM_BYTES_PER_S: u64 = 30_000_000;
const SIZE: u64 = 128 << 20;
/// Minimum speedup. The total bandwidth limit would allow eight streams.
const FLOOR: f64 = 2.0;
/// Allows for the data in socket buffers that is wasted when a response is cancelled.
const BYTES_CEILING: f64 = 1.05;

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    let set = FileSet { size: SIZE, count: plan.rounds() };
    set.write(&files)?;
    let store = RemoteStore::start(plan, folder.path(), &files)?;
    let front = CacheOptions { folder: folder.path().join("near"), ..CacheOptions::default() };
    let larder = store.start_cache(plan, front)?;
    store.proxy.set_pace(&REMOTE)?;
    store.proxy.slow_bodies(STREAM_BYTES_PER_S)?;
    let name = format!("{} x 1, {} MB/s a stream", set.name(), STREAM_BYTES_PER_S / 1_000_000);
    let row = |figure, bound| Row {
        bench: "streams",
        case: name.clone(),
        figure,
        bound,
        ..Row::default()
    };
    let mut speed = row("MB / s", Some(Bound::AtLeast(FLOOR)));
    let mut bytes = row("store bytes / byte", Some(Bound::AtMost(BYTES_CEILING)));
    let mut requests = row("store requests / cold GET", None);
    for (round, path) in set.paths().enumerate() {
        for turn in 0..2 {
            if (round + turn) % 2 == 0 {
                store.proxy.reset()?;
                speed.larder.push(megabytes_per_s(&get(&larder.s3, MOUNT, &path)?));
                let traffic = store.proxy.traffic()?;
                bytes.larder.push(count(traffic.reply_bytes) / count(SIZE));
                requests.larder.push(count(traffic.requests));
            } else {
                speed.reference.push(megabytes_per_s(&get(&store.direct, BUCKET, &path)?));
            }
        }
    }
    Ok(vec![speed, bytes, requests])
}

/// Reads one object once.
fn get(signer: &Signer, bucket: &str, path: &str) -> Result<LoadResult> {
    let requests = [signer.get(&format!("/{bucket}/{path}"), SIZE)?];
    let address = signer.address;
    let until = Until::Once;
    let outcome = Load { address, requests: &requests, connections: 1, until }.run()?;
    if outcome.bytes != SIZE {
        bail!("received {} of {SIZE} bytes", outcome.bytes);
    }
    Ok(outcome)
}

fn megabytes_per_s(outcome: &LoadResult) -> f64 {
    count(outcome.bytes) / 1e6 / outcome.wall.as_secs_f64()
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
