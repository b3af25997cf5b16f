// SPDX-License-Identifier: Apache-2.0
//! Days of several teams on three real nodes with a full cache, in simulated time, with a bill.
//!
//! Admission, eviction, prefetching, revalidation, pins and shares all act on the same reads. A
//! seed draws the shape of each workload. Each must wait about as seldom as with a plain LRU cache
//! of the same size and freshness, and cost little more than going to the store directly.
//!
//! | module | responsibility |
//! |---|---|
//! | `workloads` | draws the sessions of each team |
//! | `programs` | runs a session on the nodes |
//! | `timer` | simulated time, which passes only while all tasks wait |
//! | `store` | a store with a latency and a bill |
//! | `lru` | the cache to compare with |
//! | `report` | the table of results, and its bounds |

mod lru;
mod programs;
mod report;
mod store;
mod timer;
mod workloads;

use std::sync::Arc;

use larder_core::{ByteSize, Random};
use larder_worker::Rule;

use self::{programs::Site, store::BilledStore, timer::Timer, workloads::Mix};
use crate::{direct::Cluster, node::open_idle_node, run::temporary_directory};

const NODES: usize = 3;
const NODE_CAPACITY: u64 = 32 << 20;

/// Runs one mix of workloads, prints its table, and returns the bounds that it breaks.
pub(crate) fn run(seed: u64, days: u64) -> Result<(), String> {
    let mix = Mix::draw(&Random::seeded(seed), days);
    let directory = temporary_directory();
    let (timer, runtime) = Timer::new();
    let store = Arc::new(BilledStore::new(&timer));
    let cluster = Cluster::new(NODES);
    let results = runtime.block_on(async {
        let open = |node: usize| {
            let directory = directory.path().join(node.to_string());
            let endpoint = open_idle_node(
                node,
                &directory,
                ByteSize(NODE_CAPACITY),
                store.clone(),
                mix.freshness,
                cluster.link(node),
                &timer.clock,
            );
            let shares =
                mix.shares.iter().map(|it| Rule::share(it.to_string(), NODE_CAPACITY / 2, false));
            endpoint.worker.set_shares(shares.collect()).expect("the shares are valid");
            endpoint
        };
        let nodes = cluster.endpoints.get_or_init(|| (0..NODES).map(open).collect());
        let freshness = mix.freshness.unwrap_or_default();
        let site = Arc::new(Site::new(nodes.clone(), &store, &timer, freshness));
        let sessions = mix.sessions.into_iter().map(|it| tokio::spawn(Arc::clone(&site).run(it)));
        timer
            .drive(sessions.collect(), || {
                nodes.iter().filter(|it| it.worker.run_fills()).count() > 0
            })
            .await;
        nodes.iter().for_each(|it| _ = it.worker.close());
        site.results()
    });
    let title = format!("simulate --cache {days} --first {seed} --count 1: {}", mix.description);
    let table = report::table(&results);
    println!("{title}\n{table}");
    match report::violations(&results).join("\n") {
        violations if violations.is_empty() => Ok(()),
        violations => Err(format!("{title}\n{violations}\n")),
    }
}
