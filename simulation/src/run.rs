// SPDX-License-Identifier: Apache-2.0
//! Draws the settings of one history, and drives it.

use std::{path::Path, process, sync::Arc, time::Duration};

use larder_core::{Freshness, Random};
use tempfile::TempDir;

use crate::{
    faults::FaultKind,
    history::{History, NodeIndex},
    network::{greet, heartbeat},
    node::Node,
    store::ModelStore,
    workload::Workload,
    world::{NODES_MAX, World, pick},
};

/// The resolution of the nodes' timers.
const TICK_MS: u64 = 50;
/// For how long clients send requests, and how long the last ones may take.
const WORK_MS: u64 = 20_000;
const DRAIN_MS: u64 = 30_000;

/// What distinguishes one history from another. Each leaves out some faults, so that the others
/// can reach states which those would disturb.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) nodes: usize,
    /// `None` for the default.
    pub(crate) freshness: Option<Freshness>,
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
        let freshness = [None, None, seconds(2), seconds(5), seconds(600), Some(Freshness::Always)];
        Self {
            nodes: pick(random, &[3, 3, 4, 5]),
            freshness: pick(random, &freshness),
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
        }
    }

    /// Returns the node, unless it is down or frozen.
    pub(crate) fn running(&mut self, index: NodeIndex) -> Option<&mut Node> {
        self.machines[index].node.as_mut().filter(|_| !self.world.lock().is_frozen(index))
    }

    fn start(&mut self, index: NodeIndex) {
        let (machine, directory) =
            (&mut self.machines[index], self.directory.path().join(index.to_string()));
        let mut state = self.world.lock();
        state.note("", format!("n{index} starts"));
        greet(&mut state, index);
        drop(state);
        let node = Node::start((&self.world, &self.store), index, &directory, machine.skew_ms);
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

    /// Starts the nodes that are due, and lets the timers of all fire.
    fn tick(&mut self, now_ms: u64) {
        for index in 0..self.world.settings.nodes {
            let machine = &self.machines[index];
            if machine.node.is_none() && machine.starts_at_ms <= now_ms {
                self.start(index);
            }
            let mut state = self.world.lock();
            let has_resumed =
                (0..TICK_MS).contains(&now_ms.wrapping_sub(state.nodes[index].frozen_until_ms));
            let is_due = has_resumed || (now_ms + 200 * index as u64).is_multiple_of(1_000);
            if is_due && state.answers(index, index) {
                heartbeat(&mut state, index);
            }
            let is_busy = state.history.requests.iter().rev().take(8).any(|it| it.is_pending());
            drop(state);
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
    let (mut builder, prefix) = (tempfile::Builder::new(), format!("larder-{}", process::id()));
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
    for now_ms in (0..WORK_MS + DRAIN_MS).step_by(TICK_MS as usize) {
        cluster.run_until(now_ms);
        cluster.tick(now_ms);
        if now_ms < WORK_MS {
            cluster.inject_fault();
            workload.step(cluster.machines.each_ref().map(|it| it.runs));
        } else if !world.lock().history.requests.iter().any(|it| it.is_pending()) {
            break;
        }
    }
    let history = std::mem::take(&mut world.lock().history);
    // The process ends now, which is faster than closing the stores.
    std::mem::forget(cluster.machines);
    (world.settings.clone(), history)
}
