// SPDX-License-Identifier: Apache-2.0
//! Starts one cold model on 32 nodes with equal, throttled links, and compares that with one node
//! that reads it alone. Requires root.

use std::{fs::File, io::Read as _, path::Path, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use larder_core::Clock;

use super::{BUCKET, Cluster, count};
use crate::{
    measure::{
        data::FileSet,
        plan::Plan,
        remote_store::{self, DISTANT, RemoteStore},
    },
    process::{
        larder::{Larder, LaunchOptions, Store},
        network::Network,
        store_proxy::StoreProxy,
    },
    report::row::{Bound, Row},
};

const READERS: u8 = 32;
const SHARDS: FileSet = FileSet { size: 40 << 20, count: 4 };
/// Low enough for two cores to serve all nodes.
const RATE: &str = "32mbit";
/// These cache-only readers are killed, one after each interval.
const VICTIMS: [usize; 2] = [7, 19];
const KILL_INTERVAL: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
    /// One cache-only node reads from the server.
    Alone,
    /// All nodes but the server are cache-only, and two are killed.
    CacheOnly,
    /// Each node owns a part of the ring.
    Equal,
    LoadEverywhere,
}

#[derive(Debug, Clone, Copy)]
struct Outcome {
    seconds: f64,
    store_copies: f64,
}

/// Runs the benchmark. The links decide the times, so one round is enough.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    SHARDS.write(&files)?;
    let mut store = RemoteStore::start(plan, folder.path(), &files)?;
    store.bypass_proxy();
    let network = Network::new(1 + READERS, RATE)?;
    let alone = run(plan, &store, &network, Case::Alone)?;
    let cases = [
        (Case::CacheOnly, "cache-only", "32 cache-only readers, two killed"),
        (Case::Equal, "equal", "32 readers that are owners too"),
        (Case::LoadEverywhere, "everywhere", "load --everywhere of the cached model"),
    ];
    let mut rows = Vec::new();
    for (case, part, name) in cases {
        if plan.part.as_ref().is_some_and(|it| it != part) {
            continue;
        }
        let outcome = run(plan, &store, &network, case)?;
        let row = Row { bench: "rollout", case: name.into(), ..Row::default() };
        rows.push(Row {
            figure: "seconds, vs one reader",
            larder: vec![outcome.seconds],
            reference: vec![alone.seconds],
            bound: Some(Bound::AtMost(2.0)),
            ..row.clone()
        });
        rows.push(Row {
            figure: "store bytes / byte",
            larder: vec![outcome.store_copies],
            bound: Some(Bound::AtMost(1.1)),
            goal: Some(Bound::AtMost(1.01)),
            ..row
        });
    }
    Ok(rows)
}

fn run(plan: &Plan, store: &RemoteStore, network: &Network, case: Case) -> Result<Outcome> {
    let home = plan.scratch_folder()?;
    let proxy = StoreProxy::start_at(network.gateway(), store.direct.address, home.path())?;
    proxy.set_pace(&DISTANT)?;
    let readers = if case == Case::Alone { 1 } else { READERS };
    let options = (0..=readers).map(|host| {
        let is_cache_only = host > 0 && case != Case::Equal;
        LaunchOptions {
            address: network.address(host),
            launcher: network.launcher(host),
            cache: "2GiB",
            arguments: is_cache_only.then(|| "--cache-only".to_owned()).into_iter().collect(),
            has_fuse: true,
            ..LaunchOptions::default()
        }
    });
    let uri = format!("s3://{}", remote_store::BUCKET);
    let endpoint = Store { address: proxy.listen, ..store.endpoint() };
    let cluster = Cluster::start_on(plan, home.path(), &uri, Some(endpoint), options.collect())?;
    let (server, readers) = cluster.nodes.split_first().expect("there is a server");
    let model = format!("/{BUCKET}/{}", SHARDS.name());
    if case == Case::LoadEverywhere {
        server.load(&model)?;
    }
    let clock = Clock::system();
    match case {
        Case::LoadEverywhere => drop(server.load_with(&model, &["--everywhere"])?),
        Case::CacheOnly => read_everywhere(readers, &store.files, &VICTIMS)?,
        Case::Alone | Case::Equal => read_everywhere(readers, &store.files, &[])?,
    }
    let seconds = clock.elapsed().as_secs_f64();
    let model_bytes = SHARDS.size * SHARDS.count as u64;
    Ok(Outcome { seconds, store_copies: count(proxy.traffic()?.reply_bytes) / count(model_bytes) })
}

/// Reads the model on all `readers` at once, and kills the `victims` meanwhile.
fn read_everywhere(readers: &[Larder], originals: &Path, victims: &[usize]) -> Result<()> {
    thread::scope(|scope| {
        let reads: Vec<_> =
            readers.iter().map(|node| scope.spawn(|| read_model(node, originals))).collect();
        for victim in victims {
            thread::park_timeout(KILL_INTERVAL);
            readers[*victim].kill()?;
        }
        for (number, read) in reads.into_iter().enumerate() {
            let result = read.join().expect("no reader panics");
            if !victims.contains(&number) {
                result?;
            }
        }
        Ok(())
    })
}

/// Reads each shard on the node's mount, and compares it with its original.
fn read_model(node: &Larder, originals: &Path) -> Result<()> {
    let root = node.mount_point().context("the node has no mount")?.join(BUCKET);
    let mut found = vec![0; 1 << 20];
    let mut expected = found.clone();
    for path in SHARDS.paths() {
        let mut shard = File::open(root.join(&path))?;
        let mut original = File::open(originals.join(&path))?;
        for _ in 0..SHARDS.size >> 20 {
            shard.read_exact(&mut found).with_context(|| format!("failed to read {path}"))?;
            original.read_exact(&mut expected)?;
            ensure!(found == expected, "{path} has wrong bytes");
        }
    }
    Ok(())
}
