// SPDX-License-Identifier: Apache-2.0
//! Runs real replicators on nodes that have wrong clocks, crash, lose their disk or restore a
//! backup, over a network that splits and that loses, repeats and reorders messages.
//!
//! The model knows nothing of versions, only which edit each edit was made from. It requires:
//! - **Durability.** A node that has confirmed an edit never again shows one that it obsoletes,
//!   unless its disk is replaced.
//! - **No resurrection.** In the end, no node shows an edit that a surviving edit obsoletes.
//! - **Convergence.** In the end all nodes agree, also on disk, and exchange only digests.

use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures::future::{BoxFuture, poll_fn};
use larder_async_trait::async_trait;
use larder_core::{Clock, Error, Random, Result, UnixMillis};
use serde_json::json;

use crate::{
    Edit, Fingerprints, Message, Peer, Record, Replica, Replicator, Reply, Transport, VersionedMap,
    decode_entries, message::Answer,
};

const NODES: usize = 4;
const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
const MAP: &str = "simulated";
const STEP: Duration = Duration::from_millis(50);

/// An edit in the model. Its index is the id of its entry.
#[derive(Debug)]
struct Event {
    key: &'static str,
    edit: Edit,
    parent: Option<usize>,
    /// The edit that created the value which this one changes or removes. May be this one.
    origin: usize,
}

#[derive(Debug, Default)]
struct World {
    events: Vec<Event>,
    /// The edits that each node has confirmed since its disk was last replaced.
    confirmed: [Vec<usize>; NODES],
    disks: [VersionedMap; NODES],
    /// How often each disk has been replaced.
    disk_changes: [u32; NODES],
    running: [Option<(Arc<Replicator>, Arc<MemoryReplica>)>; NODES],
    /// Nodes reach each other if they are on the same side.
    sides: [u64; NODES],
    has_faults: bool,
    /// Messages that will be delivered again, with their receiver.
    duplicates: Vec<(usize, Message)>,
    /// The number of replies that were more than "in sync".
    transfers: usize,
}

#[derive(Debug)]
struct Shared {
    world: Mutex<World>,
    random: Random,
    clock: Clock,
}

#[derive(Debug)]
struct MemoryReplica {
    node: usize,
    map: Mutex<VersionedMap>,
    shared: Arc<Shared>,
    /// A key that this node drops, as if its release did not understand it.
    ignored: AtomicUsize,
}

#[derive(Debug)]
struct Network {
    node: usize,
    shared: Arc<Shared>,
}

struct Simulation {
    seed: u64,
    shared: Arc<Shared>,
    tasks: [Vec<BoxFuture<'static, ()>>; NODES],
    backups: [VersionedMap; NODES],
}

impl World {
    /// Returns whether no node that has seen the edit `newer` may show the edit `older`.
    fn obsoletes(&self, newer: usize, older: usize) -> bool {
        let stale = &self.events[older];
        let is_removal = |event: &Event| matches!(event.edit, Edit::Remove);
        std::iter::successors(Some(newer), |at| self.events[*at].parent).any(|at| {
            let event = &self.events[at];
            let removes_it =
                is_removal(event) && !is_removal(stale) && event.origin == stale.origin;
            let replaces_it =
                matches!((&event.edit, &stale.edit), (Edit::Replace(_), Edit::Put(_)))
                    && (event.origin, event.parent) == (stale.origin, stale.parent);
            event.parent == Some(older) || removes_it || replaces_it
        })
    }

    fn reflects(&self, map: &VersionedMap, event: usize) -> bool {
        map.get(self.events[event].key).is_some_and(|it| !self.obsoletes(event, it.id as usize))
    }
}

impl Shared {
    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    fn is_unlucky(&self, one_in: u64) -> bool {
        self.world().has_faults && self.random.below(one_in) == 0
    }

    async fn delay(&self) {
        let steps = if self.is_unlucky(20) { 60 } else { 3 };
        self.clock.sleep(STEP * self.random.below(steps) as u32).await;
    }
}

impl MemoryReplica {
    fn map(&self) -> MutexGuard<'_, VersionedMap> {
        self.map.lock().unwrap()
    }

    fn is_running(&self) -> bool {
        let world = self.shared.world();
        world.running[self.node].as_ref().is_some_and(|(_, it)| std::ptr::eq(&**it, self))
    }
}

#[async_trait]
impl Replica for MemoryReplica {
    fn name(&self) -> &'static str {
        MAP
    }

    fn fingerprints(&self) -> Fingerprints {
        self.map().fingerprints()
    }

    fn export(&self, key: &str) -> Vec<Record> {
        self.map().export(key)
    }

    fn import(&self, records: Vec<Record>) -> Result<()> {
        let ignored = KEYS.get(self.ignored.load(Ordering::SeqCst));
        for (key, entry) in decode_entries(records).0 {
            if ignored != Some(&key.as_str()) {
                self.map().merge(&key, entry);
            }
        }
        Ok(())
    }

    async fn save(&self) -> Result<()> {
        self.shared.delay().await;
        if !self.is_running() || self.shared.is_unlucky(8) {
            return Err(Error::unavailable("the write failed"));
        }
        self.shared.world().disks[self.node] = self.map().clone();
        Ok(())
    }
}

impl Network {
    /// Carries a message one way, and returns the replicator of the node `to`.
    async fn travel(&self, to: usize) -> Result<Arc<Replicator>> {
        self.shared.delay().await;
        if self.shared.is_unlucky(15) {
            poll_fn(|_| Poll::<()>::Pending).await;
        }
        let world = self.shared.world();
        let node = world.running[to].as_ref().filter(|_| world.sides[to] == world.sides[self.node]);
        node.map(|(replicator, _)| Arc::clone(replicator))
            .ok_or_else(|| Error::unavailable("no response"))
    }
}

#[async_trait]
impl Transport for Network {
    fn known(&self) -> Vec<Peer> {
        let others = (0..NODES).filter(|it| *it != self.node);
        others.map(|it| Peer { address: it.to_string(), ..Peer::default() }).collect()
    }

    fn isolation(&self) -> Option<String> {
        None
    }

    async fn probe(&self, _: &Peer) -> Result<()> {
        Ok(())
    }

    async fn seeds(&self) -> Vec<String> {
        Vec::new()
    }

    async fn exchange(&self, address: &str, message: &Message) -> Result<Reply> {
        let to = address.parse().unwrap();
        let message: Message = serde_json::from_value(json!(message)).unwrap();
        if self.shared.is_unlucky(10) {
            self.shared.world().duplicates.push((to, message.clone()));
        }
        let reply = self.travel(to).await?.handle(message).await;
        self.shared.world().transfers += usize::from(!matches!(reply.0, Answer::InSync));
        self.travel(to).await?;
        Ok(serde_json::from_value(json!(reply)).unwrap())
    }
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let random = Random::seeded(seed);
        let clock = Clock::manual(UnixMillis(0));
        let shared = Arc::new(Shared { world: Mutex::default(), random, clock });
        let mut this =
            Self { seed, shared, tasks: Default::default(), backups: Default::default() };
        (0..NODES).for_each(|node| this.start(node));
        this
    }

    fn start(&mut self, node: usize) {
        self.crash(node);
        let shared = Arc::clone(&self.shared);
        let replicator =
            Replicator::new(shared.clock.clone(), Random::seeded(shared.random.next()));
        replicator.set_transport(Arc::new(Network { node, shared: Arc::clone(&shared) }));
        let map = Mutex::new(shared.world().disks[node].clone());
        let ignored = usize::MAX.into();
        let replica = Arc::new(MemoryReplica { node, map, shared, ignored });
        replicator.register(&replica);
        self.shared.world().running[node] = Some((Arc::clone(&replicator), replica));
        self.tasks[node].push(Box::pin(async move {
            replicator.catch_up(MAP, Vec::new()).await;
            replicator.run().await;
        }));
    }

    fn crash(&mut self, node: usize) {
        self.tasks[node].clear();
        self.shared.world().running[node] = None;
    }

    fn replace_disk(&mut self, node: usize, disk: VersionedMap) {
        self.crash(node);
        let mut world = self.shared.world();
        (world.disks[node], world.confirmed[node]) = (disk, Vec::new());
        world.disk_changes[node] += 1;
    }

    /// Makes an edit on a node whose clock is wrong by up to a day, and records who confirms it.
    fn edit(&mut self, node: usize, key: &'static str) {
        let shared = Arc::clone(&self.shared);
        let mut world = self.shared.world();
        let Some((replicator, replica)) = world.running[node].clone() else { return };
        let id = world.events.len();
        let previous = replica.map().get(key).cloned();
        let live = previous.as_ref().filter(|it| it.value.is_some());
        let edit = match shared.random.below(4) {
            0 if live.is_some() => Edit::Remove,
            1 if live.is_some() => Edit::Replace(json!(id)),
            _ => Edit::Put(json!(id)),
        };
        let origin = live.map_or(id, |it| world.events[it.id as usize].origin);
        let parent = previous.map(|it| it.id as usize);
        world.events.push(Event { key, edit: edit.clone(), parent, origin });
        let now = UnixMillis(shared.random.below(86_400_000).cast_signed());
        let entry = replica.map().prepare(key, edit, now, id as u64).unwrap();
        assert!(replica.map().merge(key, Arc::new(entry)), "seed {}: edit is lost", self.seed);
        let disk_changes = world.disk_changes;
        drop(world);
        self.tasks[node].push(Box::pin(async move {
            let confirmation = replicator.confirm(MAP, &[key.to_owned()], None).await;
            let peers = confirmation.peers.into_iter();
            let peers = peers.map(|(peer, result)| (peer.address.parse().unwrap(), result));
            let mut world = shared.world();
            for (node, result) in peers.chain([(node, confirmation.local)]) {
                if result.is_ok() && world.disk_changes[node] == disk_changes[node] {
                    world.confirmed[node].push(id);
                }
            }
        }));
    }

    fn disturb(&mut self) {
        let shared = Arc::clone(&self.shared);
        let node = shared.random.below(NODES as u64) as usize;
        let is_down = shared.world().running[node].is_none();
        match shared.random.below(200) {
            0..40 => self.edit(node, KEYS[shared.random.below(KEYS.len() as u64) as usize]),
            40..44 => self.crash(node),
            44..64 if is_down => self.start(node),
            64..68 => shared.world().sides = [(); NODES].map(|()| shared.random.below(2)),
            68..70 => shared.world().sides = [0; NODES],
            70..73 => self.backups[node] = shared.world().disks[node].clone(),
            73..75 => self.replace_disk(node, self.backups[node].clone()),
            75 => self.replace_disk(node, VersionedMap::default()),
            76..90 => {
                let mut world = shared.world();
                let Some((to, message)) = world.duplicates.pop() else { return };
                let Some((replicator, _)) = world.running[to].clone() else { return };
                self.tasks[to]
                    .push(Box::pin(async move { drop(replicator.handle(message).await) }));
            }
            _ => {}
        }
    }

    fn run(&mut self, steps: u32) {
        let mut context = Context::from_waker(Waker::noop());
        for _ in 0..steps {
            for tasks in &mut self.tasks {
                tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
            }
            self.shared.clock.advance(STEP);
        }
    }

    fn check_durability(&self) {
        let world = self.shared.world();
        for (node, confirmed) in world.confirmed.iter().enumerate() {
            let lost = confirmed.iter().find(|event| !world.reflects(&world.disks[node], **event));
            assert_eq!(lost, None, "seed {}: node {node} lost a confirmed edit", self.seed);
        }
    }

    fn assert_idle(&mut self) {
        self.shared.world().transfers = 0;
        self.run(60);
        assert_eq!(self.shared.world().transfers, 0, "seed {}: idle traffic", self.seed);
    }
}

impl Drop for Simulation {
    /// Breaks the reference cycles through `running`.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            (0..NODES).for_each(|node| self.crash(node));
        }
    }
}

/// Returns the number of confirmations that were checked.
fn simulate(seed: u64) -> usize {
    let mut simulation = Simulation::new(seed);
    let shared = Arc::clone(&simulation.shared);
    shared.world().has_faults = true;
    for _ in 0..400 {
        simulation.disturb();
        simulation.run(1);
        simulation.check_durability();
    }
    let surviving: Vec<usize> = {
        let mut world = shared.world();
        (world.has_faults, world.sides) = (false, [0; NODES]);
        let stored =
            world.disks.iter().flat_map(VersionedMap::iter).map(|(_, entry)| entry.id as usize);
        stored.chain(world.confirmed.concat()).collect()
    };
    for node in 0..NODES {
        if shared.world().running[node].is_none() {
            simulation.start(node);
        }
    }
    simulation.run(400);
    simulation.assert_idle();
    let world = shared.world();
    for (disk, running) in world.disks.iter().zip(&world.running) {
        assert_eq!(*disk, world.disks[0], "seed {seed}: the disks differ");
        assert_eq!(*disk, *running.as_ref().unwrap().1.map(), "seed {seed}: unsaved changes");
    }
    let undone = surviving.iter().find(|event| !world.reflects(&world.disks[0], **event));
    assert_eq!(undone, None, "seed {seed}: an obsolete edit came back");
    world.confirmed.iter().map(Vec::len).sum()
}

#[test]
fn nodes_converge_and_keep_confirmed_edits_and_removals() {
    let seeds = if std::env::var_os("LARDER_TEST_FULL").is_some() { 300 } else { 40 };
    let first: u64 = std::env::var("LARDER_TEST_FIRST_SEED").map_or(0, |it| it.parse().unwrap());
    let confirmations: usize = (first..first + seeds).map(simulate).sum();
    assert!(confirmations > 10 * seeds as usize, "only {confirmations} confirmations");
}

#[test]
fn node_that_ignores_a_key_causes_no_idle_traffic() {
    let mut simulation = Simulation::new(1);
    let replica = Arc::clone(&simulation.shared.world().running[3].as_ref().unwrap().1);
    replica.ignored.store(0, Ordering::SeqCst);
    for key in KEYS {
        simulation.edit(0, key);
    }
    simulation.run(600);
    assert_eq!(replica.map().iter().count(), KEYS.len() - 1);
    simulation.assert_idle();
}
