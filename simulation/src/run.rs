// SPDX-License-Identifier: Apache-2.0
//! Draws the settings of one history, and drives it.

use std::{path::Path, process, sync::Arc, time::Duration};

use larder_core::{Freshness, Random};
use tempfile::TempDir;

use crate::{
    excuses::CATCH_UP_MS,
    faults::FaultKind,
    history::{History, NodeIndex, Request},
    layout::Layout,
    network::{greet, heartbeat},
    node::Node,
    store::ModelStore,
    workload::Workload,
    world::{NODES_MAX, World, pick},
};

/// The resolution of the nodes' timers.
const TICK_MS: u64 = 50;
/// The resolution of the timers while no client waits. A node would mistake a much longer time
/// without a tick for a freeze.
const IDLE_TICK_MS: u64 = 200;
/// The pauses in a long history, in seconds. Most end near a minute: the default freshness, and the
/// time after which an interest lease is renewed.
const PAUSES: [u64; 8] = [5, 15, 40, 48, 52, 56, 60, 115];
/// For how long clients send requests, and how long the last ones may take.
const WORK_MS: u64 = 16_000;
const DRAIN_MS: u64 = 30_000;

/// What distinguishes one history from another. Each leaves out some faults, so that the others
/// can reach states which those would disturb.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) nodes: usize,
    /// `None` for the default.
    pub(crate) freshness: Option<Freshness>,
    pub(crate) layout: Layout,
    /// The pauses that interrupt the requests and faults, at equal distances.
    pub(crate) pauses_ms: Vec<u64>,
    pub(crate) has_outside_writers: bool,
    pub(crate) has_notifications: bool,
    pub(crate) faults: Vec<FaultKind>,
    pub(crate) store_delay_ms: u64,
    pub(crate) store_skew_ms: i64,
    /// How many of a thousand requests or responses are lost.
    pub(crate) store_errors: u64,
    /// How many of a thousand messages are lost, and how many are late.
    pub(crate) message_faults: u64,
    /// With 0, even these few nodes register their interests.
    pub(crate) broadcast_max: usize,
}

/// The nodes of one history.
pub(crate) struct Cluster {
    pub(crate) world: Arc<World>,
    pub(crate) store: Arc<ModelStore>,
    pub(crate) machines: [Machine; NODES_MAX],
    directory: TempDir,
    /// When the nodes' timers last fired.
    ticked_ms: u64,
}

/// A node, and what outlasts its process.
#[derive(Default)]
pub(crate) struct Machine {
    pub(crate) node: Option<Node>,
    pub(crate) runs: u32,
    pub(crate) skew_ms: i64,
    pub(crate) starts_at_ms: u64,
}

impl Settings {
    fn draw(random: &Random) -> Self {
        let seconds = |seconds| Some(Freshness::MaxAge(Duration::from_secs(seconds)));
        let always = Some(Freshness::Always);
        let immutable = Some(Freshness::Immutable);
        let pauses = pick(random, &[0, 0, 3]);
        let freshness = match pauses {
            0 => [None, None, seconds(2), seconds(5), seconds(600), always, immutable],
            _ => [None, None, seconds(5), seconds(50), seconds(600), seconds(600), immutable],
        };
        Self {
            nodes: pick(random, &[3, 3, 4, 5]),
            freshness: pick(random, &freshness),
            layout: pick(random, &[Layout::Plain, Layout::Plain, Layout::Delta, Layout::Iceberg]),
            pauses_ms: (0..pauses).map(|_| 1_000 * pick(random, &PAUSES)).collect(),
            has_outside_writers: random.below(2) == 0,
            has_notifications: random.below(3) == 0,
            faults: FaultKind::ALL.into_iter().filter(|_| random.below(3) == 0).collect(),
            store_delay_ms: pick(random, &[4, 60, 60, 400]),
            store_skew_ms: pick(random, &[0, 0, -3_600_000, 3_600_000]),
            store_errors: pick(random, &[0, 0, 0, 20]),
            message_faults: pick(random, &[0, 0, 0, 5]),
            broadcast_max: pick(random, &[0, 0, NODES_MAX]),
        }
    }
}

impl Cluster {
    fn new(world: &Arc<World>) -> Self {
        Self {
            world: Arc::clone(world),
            store: ModelStore::new(world),
            machines: <_>::default(),
            directory: temporary_directory(),
            ticked_ms: 0,
        }
    }

    /// Returns the node, unless it is down or frozen.
    pub(crate) fn running(&mut self, index: NodeIndex) -> Option<&mut Node> {
        self.machines[index].node.as_mut().filter(|_| !self.world.lock().is_frozen(index))
    }

    fn runs(&self) -> [u32; NODES_MAX] {
        self.machines.each_ref().map(|it| it.runs)
    }

    fn start(&mut self, index: NodeIndex) {
        let machine = &mut self.machines[index];
        let directory = self.directory.path().join(index.to_string());
        let mut state = self.world.lock();
        state.note("", format!("n{index} starts"));
        greet(&mut state, index);
        drop(state);
        let node = Node::start(&self.world, &self.store, index, &directory, machine.skew_ms);
        let mut state = self.world.lock();
        (state.nodes[index].endpoint, state.nodes[index].is_member) =
            (Some(node.endpoint.clone()), true);
        (machine.node, machine.runs) = (Some(node), machine.runs + 1);
    }

    /// Handles all events up to `until_ms`.
    fn run_until(&mut self, until_ms: u64) {
        loop {
            let before_ms = self.world.lock().now.ms;
            let event = self.world.next_event(until_ms);
            let now_ms = self.world.lock().now.ms;
            self.store.advance(now_ms - before_ms);
            let Some((wakes, action)) = event else { return };
            action();
            let uses_disk = self.world.chance(100);
            match wakes.and_then(|index| self.running(index)) {
                Some(node) if uses_disk => node.run_disk(now_ms),
                Some(node) => node.run(now_ms),
                None => {}
            }
        }
    }

    /// Lets time pass without new requests or faults.
    fn pause(&mut self, ms: u64) {
        let until_ms = self.ticked_ms + ms;
        while self.ticked_ms < until_ms {
            let step_ms = if self.is_busy() { TICK_MS } else { IDLE_TICK_MS };
            self.tick((self.ticked_ms + 1).next_multiple_of(step_ms));
        }
    }

    /// Returns whether one of the latest requests is pending on a node that runs.
    fn is_busy(&self) -> bool {
        let state = self.world.lock();
        let mut latest = state.history.requests.iter().rev().take(8);
        latest.any(|it| it.is_pending() && !state.is_frozen(it.node))
    }

    /// Handles the events up to `now_ms`, starts the nodes that are due, and lets all timers fire.
    fn tick(&mut self, now_ms: u64) {
        self.run_until(now_ms);
        let passed = std::mem::replace(&mut self.ticked_ms, now_ms) + 1..=now_ms;
        for index in 0..self.world.settings.nodes {
            let machine = &self.machines[index];
            if machine.node.is_none() && machine.starts_at_ms <= now_ms {
                self.start(index);
            }
            let mut state = self.world.lock();
            let has_resumed = passed.contains(&state.nodes[index].frozen_until_ms);
            let is_due = has_resumed || (now_ms + 200 * index as u64).is_multiple_of(1_000);
            if is_due && state.answers(index, index) {
                heartbeat(&mut state, index);
            }
            drop(state);
            let is_busy = self.is_busy();
            match self.running(index) {
                Some(node) if is_busy || is_due => node.run_disk(now_ms),
                Some(node) => node.run(now_ms),
                None => {}
            }
        }
    }
}

/// Creates a directory, in memory if possible.
pub(crate) fn temporary_directory() -> TempDir {
    let shared_memory = Some(Path::new("/dev/shm")).filter(|it| it.is_dir());
    let mut builder = tempfile::Builder::new();
    let prefix = format!("larder-{}", process::id());
    builder.prefix(&prefix);
    let directory = shared_memory.map_or_else(|| builder.tempdir(), |it| builder.tempdir_in(it));
    directory.expect("a temporary directory can be created")
}

/// Runs the history of `seed`.
pub(crate) fn run(seed: u64) -> (Settings, History) {
    let random = Random::seeded(seed);
    let world = World::new(Settings::draw(&random), random);
    let mut cluster = Cluster::new(&world);
    let mut workload = Workload::new(&world, &cluster.store);
    let pauses_ms = &world.settings.pauses_ms;
    for pause_ms in [0].iter().chain(pauses_ms) {
        cluster.pause(*pause_ms);
        for tick in 0..WORK_MS / TICK_MS / (pauses_ms.len() as u64 + 1) {
            cluster.tick(cluster.ticked_ms + TICK_MS);
            if tick == 0 {
                workload.audit(cluster.runs());
            }
            cluster.inject_fault();
            workload.step(cluster.runs());
        }
    }
    let healed_ms = world.lock().history.disruptions.iter().map(|it| it.end_ms + CATCH_UP_MS).max();
    cluster.pause(healed_ms.unwrap_or(0).saturating_sub(cluster.ticked_ms));
    workload.audit(cluster.runs());
    cluster.pause(TICK_MS);
    let end_ms = cluster.ticked_ms + DRAIN_MS;
    while cluster.ticked_ms < end_ms
        && world.lock().history.requests.iter().any(Request::is_pending)
    {
        cluster.pause(TICK_MS);
    }
    let history = std::mem::take(&mut world.lock().history);
    // The process ends now, which is faster than closing the stores.
    std::mem::forget(cluster.machines);
    (world.settings.clone(), history)
}
