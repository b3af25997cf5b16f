// SPDX-License-Identifier: Apache-2.0
//! Simulates a destructive job on nodes that crash, freeze, are partitioned and are restored from
//! backups, while an administrator pauses, resumes and stops it on any of them. Some freezes and
//! slow replies fall between the start of a poll and its evaluation.
//!
//! The invariant: once any node has reported the job's end, which a confirmed stop waits for, no
//! request of the job reaches the store unless it has been resumed since. Once the faults cease,
//! the job ends, and it is done only if every key is.
//!
//! `LARDER_TEST_SEEDS=10000` runs more seeds.

use std::time::Duration;

use larder_core::{Clock, Random, UnixMillis, fence::REQUEST_DEADLINE};
use larder_protocol::{
    member::WorkerId,
    wire::job::{JobCounters, JobState, Voter},
};

use super::{
    node::{Disk, KEYS, Message, Node, Request, Sabotage},
    work::{ID, new_job},
};

const TICK: Duration = Duration::from_millis(500);
const FAULT_TICKS: u64 = 160;
const TICKS_MAX: u64 = FAULT_TICKS + 1_000;
/// How long the simulation goes on without faults, at least.
const QUIET_TICKS: u64 = 20;
const SEEDS: u64 = 200;

/// What can happen to a machine in a tick.
#[derive(Debug, Clone, Copy)]
enum Event {
    Freeze,
    /// A freeze between a poll's replies and its evaluation.
    FreezeInPoll,
    /// The last reply of a poll is slow, while the process goes on.
    SlowReply,
    Partition,
    Reconnect,
    Restart,
    Outage,
    Backup,
    Restore,
    Order(JobState),
    EndLaterJobs,
    DetectFailures,
}

/// The events, each with its odds in a thousand.
const EVENTS: [(Event, usize); 14] = [
    (Event::Freeze, 25),
    (Event::FreezeInPoll, 30),
    (Event::SlowReply, 30),
    (Event::Partition, 15),
    (Event::Reconnect, 16),
    (Event::Restart, 8),
    (Event::Outage, 15),
    (Event::Backup, 4),
    (Event::Restore, 10),
    (Event::Order(JobState::Stopped), 12),
    (Event::Order(JobState::Paused), 3),
    (Event::Order(JobState::Running), 8),
    (Event::EndLaterJobs, 60),
    (Event::DetectFailures, 100),
];

/// A machine, with what outlives its process.
struct Machine {
    node: Node,
    backup: Disk,
    /// Machines reach each other if this is equal.
    side: u64,
    /// The process does nothing until this tick, because it is frozen or has not started.
    idle_until: u64,
    /// Until this tick its peers take it for dead, and send it nothing.
    shunned_until: u64,
}

struct World {
    random: Random,
    sabotage: Option<Sabotage>,
    /// The events of this run, repeated by their odds. Each run has only some kinds of event,
    /// because all together would rarely let a job end while a node is away.
    events: Vec<Event>,
    /// In most runs, one machine has most of the faults.
    victim: Option<usize>,
    tick: u64,
    machines: Vec<Machine>,
    /// Messages with the tick of their arrival, and their receiver.
    network: Vec<(u64, usize, Message)>,
    /// Requests with the tick at which the store applies them.
    requests: Vec<(u64, Request)>,
    is_done: Vec<bool>,
    /// The number of the latest state change that any node has reported as the job's end.
    reported_end: Option<u64>,
    /// How many later jobs end on each node: none, enough to evict this one, or enough to drop its
    /// tombstone too.
    later_jobs: u64,
}

impl World {
    fn new(seed: u64, sabotage: Option<Sabotage>) -> Self {
        let random = Random::seeded(seed);
        let count = [1, 2, 3, 3, 3, 3, 4, 5][random.below(8) as usize];
        let ids = (0..count).map(|id| Voter { node: WorkerId(id), instance: random.next() });
        let ids = ids.collect::<Vec<_>>();
        let mut job = new_job();
        // The last node sometimes works without being a voter.
        job.job.voters = ids[..ids.len() - usize::from(count > 3 && random.below(2) == 0)].to_vec();
        let mut disk = Disk::default();
        disk.job = Some(job);
        let machines = ids.iter().map(|id| {
            let clock = Clock::manual(UnixMillis(random.below(1_000_000) as i64));
            let node = Node::start(*id, count, clock, disk.clone(), sabotage);
            Machine { node, backup: disk.clone(), side: 0, idle_until: 0, shunned_until: 0 }
        });
        let events = EVENTS.into_iter().filter(|(_, odds)| *odds > 50 || random.below(2) == 0);
        Self {
            machines: machines.collect(),
            events: events.flat_map(|(event, odds)| [event].repeat(odds)).collect(),
            later_jobs: [0, 12, 12, 20][random.below(4) as usize],
            victim: (random.below(4) > 0).then(|| random.below(count) as usize),
            random,
            sabotage,
            tick: 0,
            network: Vec::new(),
            requests: Vec::new(),
            is_done: vec![false; KEYS as usize],
            reported_end: None,
        }
    }

    fn run(mut self) -> Result<(), String> {
        while self.tick < FAULT_TICKS + QUIET_TICKS || !self.has_ended() {
            self.tick += 1;
            if self.tick > TICKS_MAX {
                return Err("the job never ended".to_owned());
            }
            self.machines.iter().for_each(|machine| machine.node.me.clock.advance(TICK));
            self.apply_requests()?;
            for at in 0..self.machines.len() {
                match self.has_faults() {
                    true => self.inject_fault(at),
                    false => self.heal(at),
                }
                if self.tick >= self.machines[at].idle_until {
                    self.step(at)?;
                }
            }
        }
        Ok(())
    }

    fn has_faults(&self) -> bool {
        self.tick < FAULT_TICKS
    }

    /// A node that returns after the tombstone was dropped keeps waiting for a lease.
    fn has_ended(&self) -> bool {
        let mut states = self.machines.iter().map(|it| state_of(&it.node));
        states.all(|state| state.is_none_or(JobState::has_ended))
            || (self.later_jobs > 12 && self.reported_end.is_some())
    }

    fn apply_requests(&mut self) -> Result<(), String> {
        for (_, request) in self.requests.extract_if(.., |(due, _)| *due <= self.tick) {
            if self.reported_end.is_some_and(|end| request.number <= end) {
                return Err(format!(
                    "tick {}: a request reached the store after the end",
                    self.tick
                ));
            }
            self.is_done[request.key as usize] = true;
            let node = &mut self.machines[request.from.node.0 as usize].node;
            if node.me.id == request.from {
                node.on_answer(&request);
            }
        }
        Ok(())
    }

    fn step(&mut self, at: usize) -> Result<(), String> {
        let count = self.machines.len() as u64;
        let tick = self.tick;
        let node = &mut self.machines[at].node;
        // A process that wakes goes on with its work before it reads its messages.
        let request = node.step(3 + self.random.below(5));
        for (.., message) in self.network.extract_if(.., |(due, to, _)| *to == at && *due <= tick) {
            node.receive(message);
        }
        match node
            .registry
            .with_job(ID, |it| (it.report(JobCounters::default()).state, it.last_change.number))
        {
            Some((JobState::Done, _)) if self.is_done.contains(&false) => {
                return Err(format!("tick {tick}: the job was reported done too early"));
            }
            Some((state, number)) if state.has_ended() => {
                self.reported_end = self.reported_end.max(Some(number));
            }
            _ => {}
        }
        if self.random.below(5) == 0 {
            node.flush();
        }
        if self.random.below(8) == 0 {
            node.gossip(WorkerId(self.random.below(count)));
        }
        if let Some(request) = request {
            let slowest = REQUEST_DEADLINE.div_duration_f32(TICK) as u64;
            self.requests.push((tick + 1 + self.delay(slowest), request));
        }
        self.send_messages(at);
        Ok(())
    }

    fn send_messages(&mut self, from: usize) {
        for (receiver, message) in std::mem::take(&mut self.machines[from].node.outbox) {
            for (to, machine) in self.machines.iter().enumerate() {
                let is_addressed = to != from && receiver.is_none_or(|it| it.0 == to as u64);
                let is_lost = machine.side != self.machines[from].side
                    || self.tick < machine.shunned_until
                    || (self.has_faults() && self.random.below(12) == 0);
                if is_addressed && !is_lost {
                    self.network.push((self.tick + self.delay(80), to, message.clone()));
                }
            }
        }
    }

    /// Returns a delay in ticks, which is usually zero and always below `limit`.
    fn delay(&self, limit: u64) -> u64 {
        if self.has_faults() && self.random.below(10) == 0 { self.random.below(limit) } else { 0 }
    }

    fn inject_fault(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let random = &self.random;
        let until = self.tick + random.below(120);
        let Some(event) = self.events.get(random.below(1_000) as usize) else { return };
        let is_spared = self.victim.is_some_and(|it| it != at) && random.below(10) > 0;
        match *event {
            Event::Freeze | Event::Partition | Event::Restart | Event::Outage | Event::Restore
                if is_spared => {}
            Event::Freeze => machine.idle_until = machine.idle_until.max(until),
            Event::FreezeInPoll | Event::SlowReply
                if is_spared
                    || self.tick < machine.idle_until
                    || !machine.node.is_inside_poll() => {}
            Event::FreezeInPoll => {
                (machine.idle_until, machine.shunned_until) = (until, until + random.below(8));
            }
            Event::SlowReply => {
                let delay = TICK * (until - self.tick) as u32;
                machine.node.slow_until = machine.node.me.clock.since_boot() + delay;
                machine.shunned_until = until + random.below(8);
            }
            Event::Partition => machine.side = 1 + random.below(2),
            Event::Reconnect => machine.side = 0,
            Event::Restart => self.restart(at, self.tick),
            Event::Outage => self.restart(at, until),
            Event::Backup => machine.backup = machine.node.disk.clone(),
            Event::Restore => self.restore(at),
            _ if self.tick < machine.idle_until => {}
            // A job that is older than all tombstones can't be resumed.
            Event::Order(JobState::Running) if self.later_jobs > 12 => {}
            Event::Order(state) => order(&machine.node, state),
            Event::EndLaterJobs => end_later_jobs(&machine.node, self.later_jobs),
            Event::DetectFailures => self.detect_failures(at),
        }
    }

    fn heal(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        (machine.side, machine.idle_until, machine.shunned_until) = (0, 0, 0);
        if state_of(&machine.node) == Some(JobState::Paused) {
            order(&machine.node, JobState::Running);
        }
        self.detect_failures(at);
    }

    fn detect_failures(&mut self, at: usize) {
        let side = self.machines[at].side;
        let live = self.machines.iter().filter(|it| it.side == side && self.tick >= it.idle_until);
        self.machines[at].node.work.live_nodes = live.map(|it| it.node.me.id.node).collect();
    }

    /// Kills a process, and starts the next at tick `start`. Requests that have left still arrive.
    fn restart(&mut self, at: usize, start: u64) {
        let count = self.machines.len() as u64;
        let Machine { node, idle_until, .. } = &mut self.machines[at];
        let id = Voter { instance: self.random.next(), ..node.me.id };
        *node = Node::start(id, count, node.me.clock.clone(), node.disk.clone(), self.sabotage);
        *idle_until = start;
    }

    /// Restores a backup, unless a majority of the voters would then lack something that this
    /// machine had saved. No protocol survives that.
    fn restore(&mut self, at: usize) {
        let latest = self.machines[at].node.disk.latest;
        let backup = self.machines[at].backup.clone();
        let Some(voters) = backup.job.as_ref().map(|it| it.job.voters.len()) else { return };
        let others = self.machines[..voters].iter().enumerate().filter(|(other, _)| *other != at);
        let informed = others.filter(|(_, it)| it.node.disk.latest >= latest).count();
        if backup.latest == latest || informed * 2 >= voters {
            self.machines[at].node.disk = backup;
            self.restart(at, self.tick);
        }
    }
}

fn state_of(node: &Node) -> Option<JobState> {
    node.registry.with_job(ID, |tracked| tracked.report(JobCounters::default()).state)
}

/// Gives an administrator's order, if the job's state on this node allows it.
fn order(node: &Node, state: JobState) {
    node.registry.with_job_mut(ID, |tracked| {
        let is_resumed =
            state == JobState::Running && tracked.last_change.target() != JobState::Done;
        if is_resumed || !tracked.is_over() {
            tracked.set_state(state, None, node.me.clock.now());
        }
    });
}

fn end_later_jobs(node: &Node, count: u64) {
    if count == 0 || node.registry.with_job(&format!("later{count}"), |_| ()).is_some() {
        return;
    }
    let mut update = new_job();
    update.state_change.state = JobState::Done;
    for number in 1..=count {
        let time = UnixMillis(10_000_000 + number as i64);
        (update.job.id, update.job.began, update.state_change.at) =
            (format!("later{number}"), time, time);
        node.registry.merge(update.clone());
    }
}

fn first_failure(mut seeds: std::ops::Range<u64>, sabotage: Option<Sabotage>) -> Option<String> {
    let failure = |seed| Some(format!("seed {seed}: {}", World::new(seed, sabotage).run().err()?));
    seeds.find_map(failure)
}

#[test]
fn no_request_reaches_the_store_after_the_end() {
    let seeds = std::env::var("LARDER_TEST_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    let first: u64 = std::env::var("LARDER_TEST_FIRST_SEED").map_or(0, |it| it.parse().unwrap());
    assert_eq!(first_failure(first..first + seeds, None), None);
}

#[test]
fn a_missing_safeguard_is_noticed() {
    for sabotage in [Sabotage::LeaseCheck, Sabotage::Tombstones, Sabotage::LeaseStart] {
        let failure = first_failure(0..SEEDS, Some(sabotage)).unwrap_or_default();
        println!("{sabotage:?}: {failure}");
        assert!(failure.ends_with("after the end"), "{sabotage:?}: {failure}");
    }
}
