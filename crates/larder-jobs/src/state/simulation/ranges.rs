// SPDX-License-Identifier: Apache-2.0
//! Simulates one job on nodes that crash, restart from their persisted state, disagree about
//! membership, split keys differently, and receive messages late, twice or never.

use larder_core::{Clock, Random, UnixMillis};
use larder_protocol::{member::WorkerId, wire::job::JobUpdate};

use super::work::{ID, Work, new_job, new_registry};
use crate::state::{registry::JobRegistry, rounds::FINISHED, tracked::TrackedJob};

const KEYS: u64 = 600;
const NODES: u64 = 4;

struct Node {
    id: WorkerId,
    board: JobRegistry,
    disk: JobUpdate,
    work: Work,
}

impl Node {
    fn start(id: WorkerId, disk: JobUpdate) -> Self {
        let registry = new_registry(&Clock::manual(UnixMillis(0)));
        registry.merge(disk.clone());
        Self { id, board: registry, disk, work: Work::new(id, NODES, KEYS) }
    }

    fn with_job<T>(&self, change: impl FnOnce(&mut TrackedJob) -> T) -> T {
        self.board.update(ID, change).expect("the node knows the job")
    }

    /// Plans a range of `length` keys, and claims a range or processes its next key.
    fn work(&mut self, length: u64, done: &mut [u32]) {
        self.board.update(ID, |tracked| {
            self.work.plan(tracked, length);
            if let Some(key) = self.work.next_key(tracked) {
                done[key as usize] += 1;
                self.work.finish_key(tracked);
            }
        });
    }
}

/// Injects faults for `fault_steps` steps, then runs the job to completion. Returns how often each
/// key was processed.
fn run(seed: u64, fault_steps: u32) -> Vec<u32> {
    let random = Random::seeded(seed);
    let job = new_job();
    let mut nodes: Vec<Node> =
        (0..NODES).map(|id| Node::start(WorkerId(id), job.clone())).collect();
    let mut done = vec![0; KEYS as usize];
    let mut late = Vec::new();
    for step in 0..fault_steps + 20_000 {
        let at = random.below(NODES) as usize;
        let injects_faults = step < fault_steps;
        let node = &mut nodes[at];
        match random.below(60) {
            _ if !injects_faults => node.work.live_nodes = (0..NODES).map(WorkerId).collect(),
            0 => *node = Node::start(node.id, node.disk.clone()),
            1..=3 => node.disk = node.with_job(|tracked| tracked.full_update()),
            4 => node.work.live_nodes.retain(|it| *it == node.id || random.below(2) == 0),
            5..=12 if !late.is_empty() => node
                .board
                .merge_remote(JobUpdate::clone(&late[random.below(late.len() as u64) as usize])),
            _ => {}
        }
        node.work(3 + random.below(5), &mut done);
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
    let first: u64 = std::env::var("LARDER_TEST_FIRST_SEED").map_or(0, |it| it.parse().unwrap());
    for number in 0..25 {
        run(first + number, 40 * number as u32);
    }
}

#[test]
fn only_the_node_that_has_started_a_job_sends_it() {
    let [first, second] = [(); 2].map(|()| new_registry(&Clock::manual(UnixMillis(0))));
    first.add(new_job());
    first.take_unsent().into_iter().for_each(|update| second.merge_remote(update));
    assert_eq!(second.active_ids(), [ID]);
    assert!(second.take_unsent().is_empty());
}

#[test]
fn nodes_that_agree_do_nothing_twice() {
    assert_eq!(run(1, 0), vec![1; KEYS as usize]);
}
