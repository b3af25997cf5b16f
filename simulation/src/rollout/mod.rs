// SPDX-License-Identifier: Apache-2.0
//! Starts one model on many nodes: real workers read a cold file from one owner at about the same
//! time, over equal links.
//!
//! A seed chooses when each node starts, and which two are killed when. With an odd seed, three
//! more send corrupt data, send nothing, or send slowly. Those may cost time, and nothing else.

mod links;

use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::TryStreamExt;
use larder_client::{Caller, ReadOptions};
use larder_core::{ByteSize, Clock, Error, PAGE_SIZE, Random};
use larder_doubles::{
    MemoryStore,
    fault::{Faults, Faulty},
};
use larder_ufs::layer::Operation;
use tokio::{runtime::Builder, sync::Notify, task::JoinHandle};

use self::links::{Fault, Link, Links, OWNER, TICK};
use crate::{
    history::NodeIndex,
    network::Endpoint,
    node::open_idle_node,
    run::temporary_directory,
    store::content,
    workload::{key, path},
    world::START,
};

const MODEL: &str = "model";
const MODEL_BYTES: u64 = 24 << 20;
/// The ticks in which one link carries the model.
const TICKS_ALONE: u64 = MODEL_BYTES / PAGE_SIZE;
/// The nodes start within this many ticks.
const START_TICKS: u64 = TICKS_ALONE / 10;
/// A run that takes this many times as long as one node alone has hung.
const HUNG_FACTOR: u64 = 30;

/// A fault that a seed has chosen.
#[derive(Debug, Clone, Copy)]
struct PlannedFault {
    fault: Fault,
    node: NodeIndex,
    tick: u64,
}

/// The nodes of one run.
struct Rollout {
    links: Arc<Links>,
    clock: Clock,
    is_idle: Arc<Notify>,
    /// Counts what the readers themselves ask of the store.
    store_calls: Faults,
    model: Bytes,
}

/// Runs the rollout of `seed` on this many `readers`, and prints its figures.
pub(crate) fn run(seed: u64, readers: usize) -> Result<(), String> {
    let directory = temporary_directory();
    let is_idle = Arc::new(Notify::new());
    let on_park = Arc::clone(&is_idle);
    let runtime = Builder::new_current_thread()
        .max_blocking_threads(1)
        .on_thread_park(move || on_park.notify_one())
        .build()
        .expect("it has no I/O");
    let has_bad_relays = seed % 2 == 1;
    let random = Random::seeded(seed);
    let faults = plan_faults(&random, readers, has_bad_relays);
    let rollout = runtime.block_on(async { Rollout::open(readers, directory.path(), is_idle) });
    let ticks = runtime.block_on(rollout.read_everywhere(&random, &faults));
    let time = ticks.map_err(|error| format!("seed {seed}: {error}"))? as f64 / TICKS_ALONE as f64;
    let most_sent = rollout.links.hosts().iter().map(|it| it.sent_bytes).max().unwrap_or(0);
    let copies = most_sent as f64 / MODEL_BYTES as f64;
    let store_reads = rollout.store_calls.calls(Operation::Read);
    for endpoint in rollout.endpoints() {
        endpoint.worker.close().map_err(|error| error.to_string())?;
    }
    let report = format!(
        "seed {seed}: {readers} readers took {time:.2} times as long as one link; the busiest node \
         sent {copies:.2} copies; readers went to the store {store_reads} times"
    );
    if store_reads > 0 || (time > 2.0 && !has_bad_relays) {
        return Err(report);
    }
    println!("{report}");
    Ok(())
}

fn plan_faults(random: &Random, readers: usize, has_bad_relays: bool) -> Vec<PlannedFault> {
    let mut faults = vec![Fault::Killed; 2];
    if has_bad_relays {
        faults.extend([Fault::Corrupt, Fault::Stalled, Fault::Slow]);
    }
    // The times of their starts are random, and so are their places in the chain.
    let plan = |(fault, node)| PlannedFault {
        fault,
        node,
        tick: START_TICKS + random.below(TICKS_ALONE / 2),
    };
    faults.into_iter().zip(1..readers).map(plan).collect()
}

impl Rollout {
    fn open(readers: usize, directory: &Path, is_idle: Arc<Notify>) -> Self {
        let clock = Clock::manual(START);
        let links = Links::new(1 + readers, &clock);
        let model = content(MODEL_BYTES);
        let store = Arc::new(MemoryStore::new("lake", clock.clone()));
        store.put(&key(MODEL), model.clone());
        let store_calls = Faults::default();
        let open = |node: NodeIndex| {
            let calls = if node == OWNER { Faults::default() } else { store_calls.clone() };
            let store = Arc::new(Faulty::new(Arc::clone(&store), calls, clock.clone()));
            let link = Arc::new(Link { links: Arc::clone(&links), node });
            let directory = directory.join(node.to_string());
            let capacity = ByteSize(4 * MODEL_BYTES);
            open_idle_node(node, &directory, capacity, store, None, link, &clock)
        };
        links.endpoints.get_or_init(|| (0..=readers).map(open).collect());
        Self { links, clock, is_idle, store_calls, model }
    }

    fn endpoints(&self) -> &[Endpoint] {
        self.links.endpoints.get().expect("all nodes have started")
    }

    /// Returns the number of ticks after which all survivors have read the model.
    async fn read_everywhere(
        &self,
        random: &Random,
        faults: &[PlannedFault],
    ) -> Result<u64, Error> {
        let start = |node| self.read_model(node, TICK * random.below(START_TICKS) as u32);
        let reads: Vec<_> = self.endpoints()[1..].iter().map(start).collect();
        let mut tick = 0;
        while !reads.iter().all(JoinHandle::is_finished) {
            for planned in faults.iter().filter(|it| it.tick == tick) {
                self.links.hosts()[planned.node].fault = Some(planned.fault);
                if planned.fault == Fault::Killed {
                    reads[planned.node - 1].abort();
                }
            }
            self.pass_tick().await;
            tick += 1;
            if tick > HUNG_FACTOR * TICKS_ALONE {
                return Err(Error::internal("a read hangs"));
            }
        }
        for read in reads {
            match read.await {
                Err(error) if error.is_cancelled() => {}
                ended => ended.map_err(Error::from_join)??,
            }
        }
        Ok(tick)
    }

    fn read_model(&self, node: &Endpoint, delay: Duration) -> JoinHandle<Result<(), Error>> {
        let files = Arc::clone(&node.files);
        let clock = self.clock.clone();
        let mut rest = self.model.clone();
        tokio::spawn(async move {
            clock.sleep(delay).await;
            let reading = files.read(&Caller::node(), &path(MODEL), ReadOptions::default()).await?;
            let mut chunks = reading.into_stream();
            while let Some(chunk) = chunks.try_next().await? {
                if rest.split_to(chunk.len().min(rest.len())) != chunk {
                    return Err(Error::corrupt("a reader got wrong bytes"));
                }
            }
            if rest.is_empty() { Ok(()) } else { Err(Error::corrupt("a read ended early")) }
        })
    }

    /// Advances the clock, and waits until the nodes and their disks have nothing left to do.
    async fn pass_tick(&self) {
        self.clock.advance(TICK);
        for _ in 0..2 {
            self.is_idle.notified().await;
            self.is_idle.notified().await;
            tokio::task::spawn_blocking(|| ()).await.expect("it does nothing");
        }
        for endpoint in self.endpoints() {
            endpoint.worker.run_fills();
        }
    }
}
