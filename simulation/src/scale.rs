// SPDX-License-Identifier: Apache-2.0
//! Counts the messages that a request costs in a healthy cluster of any size.
//!
//! All nodes are real workers on one runtime and one clock, and call each other directly. Each
//! request goes to a random node, so few find the leases that they need in place.

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use larder_core::{Clock, Random, RangeSpec};
use larder_doubles::MemoryStore;
use tokio::{runtime::Builder, sync::Notify};

use crate::{
    direct::Cluster,
    history::Operation,
    node::open_node,
    store::content,
    workload::{key, perform},
    world::START,
};

/// The requests of each kind.
const REQUESTS: u64 = 500;
/// The mean time between two requests to one node. It is too long for a writer to get tokens.
const INTERVAL: Duration = Duration::from_secs(2);
/// Shorter than a freeze.
const TICK: Duration = Duration::from_millis(200);

/// A kind of request: its description, and the steps of the `n`th.
type Kind = (&'static str, fn(u64) -> Vec<(Operation, String)>);

const KINDS: [Kind; 5] = [
    ("write into one directory", |n| vec![(Operation::Write(1), format!("out/2027/01/{n}"))]),
    ("cold read of a new file", |n| vec![(Operation::Get(RangeSpec::All), new_file(n))]),
    ("cold listing", |n| vec![(Operation::List(false, false, 1_000), new_file(n))]),
    ("path lookup and write", |n| {
        let name = format!("home/{n}/file");
        vec![(Operation::Lookup, name.clone()), (Operation::Write(1), name)]
    }),
    ("missing file and new file", |n| {
        vec![
            (Operation::Stat, format!("missing/{n}/file")),
            (Operation::Stat, new_file(REQUESTS + n)),
        ]
    }),
];

fn new_file(number: u64) -> String {
    format!("in/{number}/file")
}

/// Prints the messages for each kind of request in a cluster of `size` nodes.
pub(crate) fn run(size: usize, directory: &Path) {
    let is_idle = Arc::new(Notify::new());
    let on_park = Arc::clone(&is_idle);
    let runtime =
        Builder::new_current_thread().on_thread_park(move || on_park.notify_one()).build();
    let runtime = runtime.expect("it has no I/O");
    let clock = Clock::manual(START);
    let store = Arc::new(MemoryStore::new("lake", clock.clone()));
    let cluster = Cluster::new(size);
    let pass = async |time| {
        clock.advance(time);
        is_idle.notified().await;
        is_idle.notified().await;
    };
    runtime.block_on(async {
        let open = |node: usize| {
            let directory = directory.join(node.to_string());
            open_node(node, &directory, store.clone(), None, cluster.link(node), &clock)
        };
        let nodes = cluster.endpoints.get_or_init(|| (0..size).map(open).collect());
        // Until all have registered.
        for _ in 0..10 + size / 3 {
            pass(TICK).await;
        }
        let random = Random::seeded(0);
        for (description, steps) in KINDS {
            let before = cluster.messages.load(Relaxed);
            for number in 0..REQUESTS {
                for new in [number, REQUESTS + number] {
                    store.put(&key(&new_file(new)), content(1));
                }
                let node = &nodes[random.below(size as u64) as usize];
                for (operation, name) in steps(number) {
                    let files = Arc::clone(&node.files);
                    let request =
                        tokio::spawn(
                            async move { perform(&files, &[], name.leak(), operation).await },
                        );
                    while !request.is_finished() {
                        pass(Duration::from_millis(1)).await;
                        nodes.iter().for_each(|node| _ = node.worker.run_fills());
                    }
                    request.await.expect("it has finished").expect("nothing fails");
                }
                pass(TICK.min(INTERVAL / size as u32)).await;
            }
            let messages = (cluster.messages.load(Relaxed) - before) as f64 / REQUESTS as f64;
            println!("{size} nodes, {description}: {messages:.2}");
        }
    });
    // The process ends now, which is faster than closing the stores.
    std::mem::forget(runtime);
}
