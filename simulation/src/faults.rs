// SPDX-License-Identifier: Apache-2.0
//! Crashes, restarts, freezes, partitions, one-way cuts, clock steps, and nodes that leave.

use larder_core::Freshness;

use crate::{
    history::{Freeze, NodeIndex},
    run::Cluster,
    world::NODES_MAX,
};

/// In how many of a thousand ticks each kind of fault happens.
const FAULT_RATE: u64 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    Crash,
    Restart,
    /// The node stops, is no member for a while, and joins again.
    Leave,
    Freeze,
    Partition,
    /// Connections fail in one direction, as behind a firewall, and work in the other.
    OneWayCut,
    ClockStep,
}

#[derive(Debug, Clone, Copy)]
enum Direction {
    Out,
    In,
}

impl FaultKind {
    pub(crate) const ALL: [Self; 7] = [
        Self::Crash,
        Self::Restart,
        Self::Leave,
        Self::Freeze,
        Self::Partition,
        Self::OneWayCut,
        Self::ClockStep,
    ];
}

impl Cluster {
    /// Injects at most one fault of each of the history's kinds.
    pub(crate) fn inject_fault(&mut self) {
        for kind in self.world.settings.faults.clone() {
            let index = self.world.random.below(self.world.settings.nodes as u64) as usize;
            if !self.world.chance(FAULT_RATE) || self.running(index).is_none() {
                continue;
            }
            let is_long = !self.world.settings.pauses_ms.is_empty() && self.world.chance(400);
            let ticks =
                if is_long { self.world.random.below(2_400) } else { self.world.delay(300) };
            let ms = 50 * (1 + ticks);
            self.world.lock().note("", format!("FAULT {kind:?} of n{index} for {ms}"));
            match kind {
                FaultKind::Crash | FaultKind::Restart | FaultKind::Leave => {
                    self.stop(index, kind, ms)
                }
                FaultKind::Freeze => self.freeze(index, ms),
                FaultKind::Partition => self.cut(index, &[Direction::Out, Direction::In], ms),
                FaultKind::OneWayCut => {
                    self.cut(index, &[self.world.pick(&[Direction::Out, Direction::In])], ms);
                }
                FaultKind::ClockStep => {
                    let step = self.world.pick(&[-3_600_000, -30_000, -900, 900, 30_000]);
                    let machine = &mut self.machines[index];
                    machine.skew_ms += step;
                    if let Some(node) = &machine.node {
                        node.clock.step_wall(step);
                    }
                }
            }
        }
    }

    fn freeze(&self, index: NodeIndex, ms: u64) {
        let mut state = self.world.lock();
        state.nodes[index].frozen_until_ms = state.now.ms + ms;
        let freeze = Freeze { node: index, at: state.now, ms };
        state.history.freezes.push(freeze);
        for other in 0..NODES_MAX {
            state.disrupt(index, other, ms);
            // There a node that can't ask a writer keeps its cache, and waits to be told.
            if self.world.settings.freshness == Some(Freshness::Immutable) {
                state.disrupt(other, index, ms);
            }
        }
    }

    fn stop(&mut self, index: NodeIndex, kind: FaultKind, ms: u64) {
        let mut state = self.world.lock();
        state.nodes[index].endpoint = None;
        state.nodes[index].is_member = kind != FaultKind::Leave;
        (0..NODES_MAX).for_each(|to| state.disrupt(index, to, ms));
        let requests = state.history.requests.iter_mut();
        requests.filter(|it| it.node == index && it.is_pending()).for_each(|it| it.is_lost = true);
        let machine = &mut self.machines[index];
        machine.starts_at_ms = state.now.ms + ms;
        drop(state);
        if let Some(node) = machine.node.take().filter(|_| kind != FaultKind::Crash) {
            node.endpoint.worker.close().expect("the node's directories are usable");
        }
    }

    /// Cuts the links between a node and some or all of the others.
    fn cut(&self, index: NodeIndex, directions: &[Direction], ms: u64) {
        let share = self.world.pick(&[500, 1_000]);
        let mut state = self.world.lock();
        for other in (0..NODES_MAX).filter(|it| *it != index && self.world.chance(share)) {
            for direction in directions {
                let (from, to) = match direction {
                    Direction::Out => (index, other),
                    Direction::In => (other, index),
                };
                let until_ms = state.nodes[from].cut_until_ms[to].max(state.now.ms + ms);
                state.nodes[from].cut_until_ms[to] = until_ms;
                state.disrupt(from, to, ms);
                state.note("", format!("  the link from n{from} to n{to} is cut"));
            }
        }
    }
}
