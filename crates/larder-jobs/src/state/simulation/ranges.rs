// SPDX-License-Identifier: Apache-2.0
//! Simulates one job on nodes that crash, restart from their persisted state, disagree about
//! membership, split keys differently, and receive messages late, twice or never.

use larder_core::Random;
use larder_protocol::{
    member::WorkerId,
    wire::job::{JobUpdate, KeyRange},
};

use crate::state::{
    range_table::Coverage,
    registry::{JobRegistry, TrackedJob},
    rounds::FINISHED,
};

const KEYS: u64 = 600;
const NODES: u64 = 4;
const JOB: &str = r#"{"job":{"id":"j","work":{"remove":{"path":"/lake/"}},"uid":0,"began":0,
    "node":0},"order":{"number":0,"at":0,"course":"running"},"ranges":[]}"#;

struct Node {
    id: WorkerId,
    board: JobRegistry,
    disk: JobUpdate,
    /// The nodes that this node considers alive.
    live_nodes: Vec<WorkerId>,
    /// The range in progress and the last key completed.
    work: Option<(KeyRange, u64)>,
}

impl Node {
    fn start(id: WorkerId, disk: JobUpdate) -> Self {
        let registry = JobRegistry::default();
        registry.merge(disk.clone());
        Self {
            id,
            board: registry,
            disk,
            live_nodes: (0..NODES).map(WorkerId).collect(),
            work: None,
        }
    }

    fn with_job<T>(&self, change: impl FnOnce(&mut TrackedJob) -> T) -> T {
        self.board.update("j", change).expect("the node knows the job")
    }

    fn plan(&self, length: u64) {
        self.with_job(|tracked| {
            let Coverage::Key(after) = tracked.table.coverage(0, false) else { return };
            let end = after.parse().unwrap_or(0) + length;
            let (end, number) =
                ((end < KEYS).then(|| format!("{end:04}")), tracked.table.next_number(0));
            tracked.publish(KeyRange { after, end, number, ..KeyRange::default() });
        });
    }

    /// Claims a range, or processes its next key.
    fn work(&mut self, done: &mut [u32]) {
        let (mut range, at) = match self.work.take() {
            Some((range, _)) if self.with_job(|tracked| tracked.is_taken(&range)) => return,
            Some((range, at)) => {
                done[at as usize] += 1;
                let end = range.end.as_ref().map_or(KEYS, |end| end.parse().unwrap());
                (KeyRange { is_done: at + 1 == end, ..range }, at + 1)
            }
            None => {
                let next = self.with_job(|it| {
                    it.table.next_for(0, self.id, &self.live_nodes, |_| false).cloned()
                });
                let Some(next) = next else { return };
                let at = next.after.parse().unwrap_or(0);
                (KeyRange { by: Some(self.id), ..next }, at)
            }
        };
        if self.with_job(|tracked| tracked.advance(&mut range)) && !range.is_done {
            self.work = Some((range, at));
        }
    }
}

/// Injects faults for `fault_steps` steps, then runs the job to completion. Returns how often each
/// key was processed.
fn run(seed: u64, fault_steps: u32) -> Vec<u32> {
    let (random, job) = (Random::seeded(seed), serde_json::from_str::<JobUpdate>(JOB).unwrap());
    let mut nodes: Vec<Node> =
        (0..NODES).map(|id| Node::start(WorkerId(id), job.clone())).collect();
    let (mut done, mut late) = (vec![0; KEYS as usize], Vec::new());
    for step in 0..fault_steps + 20_000 {
        let (at, injects_faults) = (random.below(NODES) as usize, step < fault_steps);
        let node = &mut nodes[at];
        match random.below(60) {
            _ if !injects_faults => node.live_nodes = (0..NODES).map(WorkerId).collect(),
            0 => *node = Node::start(node.id, node.disk.clone()),
            1..=3 => node.disk = node.with_job(|tracked| tracked.full_update()),
            4 => node.live_nodes.retain(|it| *it == node.id || random.below(2) == 0),
            5..=12 if !late.is_empty() => node
                .board
                .merge_remote(JobUpdate::clone(&late[random.below(late.len() as u64) as usize])),
            _ => {}
        }
        if node.live_nodes[0] == node.id {
            node.plan(3 + random.below(5));
        }
        node.work(&mut done);
        let mut messages = node.board.take_unsent();
        messages.extend((step % 97 == 0).then(|| node.with_job(|tracked| tracked.full_update())));
        for message in messages {
            let receivers = nodes.iter().filter(|_| !injects_faults || random.below(3) > 0);
            receivers.for_each(|node| node.board.merge_remote(message.clone()));
            late.push(message);
        }
        let over = nodes
            .iter()
            .filter(|node| node.with_job(|tracked| tracked.round(|_, _| false) == FINISHED))
            .count();
        assert!(over == 0 || !done.contains(&0), "seed {seed}: job was reported done too early");
        if over == nodes.len() {
            return done;
        }
    }
    panic!("seed {seed}: the job never ended");
}

#[test]
fn job_finishes_on_all_nodes_only_after_every_key_is_done() {
    for seed in 0..25 {
        run(seed, 40 * seed as u32);
    }
}

#[test]
fn nodes_that_agree_do_nothing_twice() {
    assert_eq!(run(1, 0), vec![1; KEYS as usize]);
}
