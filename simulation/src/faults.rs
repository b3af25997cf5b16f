// SPDX-License-Identifier: Apache-2.0
//! Crashes, restarts, freezes, partitions, clock steps, and nodes that leave and join.

use crate::{history::NodeIndex, run::Cluster, world::NODES_MAX};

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
    ClockStep,
}

impl FaultKind {
    pub(crate) const ALL: [Self; 6] =
        [Self::Crash, Self::Restart, Self::Leave, Self::Freeze, Self::Partition, Self::ClockStep];
}

impl Cluster {
    /// Injects at most one fault of each of the history's kinds.
    pub(crate) fn inject_fault(&mut self) {
        for kind in self.world.settings.faults.clone() {
            let index = self.world.random.below(self.world.settings.nodes as u64) as usize;
            if !self.world.chance(FAULT_RATE) || self.running(index).is_none() {
                continue;
            }
            let ms = 50 * (1 + self.world.delay(300));
            self.world.lock().note("", format!("FAULT {kind:?} of n{index} for {ms}"));
            match kind {
                FaultKind::Crash | FaultKind::Restart | FaultKind::Leave => {
                    self.stop(index, kind, ms)
                }
                FaultKind::Freeze => {
                    let mut state = self.world.lock();
                    state.nodes[index].frozen_until_ms = state.now.ms + ms;
                    (0..NODES_MAX).for_each(|to| state.disrupt(index, to, ms));
                }
                FaultKind::Partition => self.cut(index, ms),
                FaultKind::ClockStep => {
                    let step = self.world.pick(&[-3_600_000, -30_000, -900, 900, 30_000]);
                    let machine = &mut self.machines[index];
                    machine.skew_ms += step;
                    machine.node.as_ref().inspect(|node| node.clock.step_wall(step));
                }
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

    /// Cuts the links from a node to some or all of the others.
    fn cut(&self, index: NodeIndex, ms: u64) {
        let share = self.world.pick(&[500, 1_000]);
        let mut state = self.world.lock();
        for other in (0..NODES_MAX).filter(|it| *it != index && self.world.chance(share)) {
            for (from, to) in [(index, other), (other, index)] {
                let until_ms = state.nodes[from].cut_until_ms[to].max(state.now.ms + ms);
                state.nodes[from].cut_until_ms[to] = until_ms;
                state.disrupt(from, to, ms);
            }
            state.note("", format!("  the link from n{index} to n{other} is cut"));
        }
    }
}
