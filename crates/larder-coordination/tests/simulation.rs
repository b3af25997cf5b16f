// SPDX-License-Identifier: Apache-2.0
//! Real sessions under lost and late messages, one-way cuts, store outages, freezes, restarts, lost
//! machines, drifting clocks, denials, deleted registers and changing mounts. `LARDER_TEST_SEEDS`
//! sets the number of histories.
//!
//! Each node has its own runtime and clock. A program holds its lock for as long as it has a valid
//! fence, and for the deadline of a request after that. Two that conflict must never overlap, and
//! after the loss of a machine at the end, every other node must get locks again. A rename
//! must see a lock that another node holds all the while, unless a register is deleted.

#![cfg(test)]

use std::{
    collections::BTreeMap, fs::File, future::ready, os::unix::fs::FileExt, sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt;
use larder_async_trait::async_trait;
use larder_client::Presence;
use larder_coordination::{
    Blocking, Domain, HeldLock, Lock, LockHost, LockService, LockTarget, MountId, MountLocks,
    Roster, Session, Span, StoredObject,
};
use larder_core::{
    Clock, Error, Fence, MountName, Random, Result, UnixMillis, Version, fence::REQUEST_DEADLINE,
};
use larder_staging::mount_journal::{MountJournal, RecordKind};
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    task::JoinHandle,
};

const NODES: usize = 4;
const STEP: Duration = Duration::from_millis(50);
const FAULTS_END: Duration = Duration::from_secs(240);
/// Where mounts differ, how long a new process gets to hear of the roots before it is cut off.
const SETTLING: Duration = Duration::from_secs(15);
/// The directories that a node may mount. All files are in the last.
const ROOTS: [&str; 2] = ["s3://lake/", "s3://lake/team/"];
const LEASE: Duration = Duration::from_secs(10);
const NEVER: Duration = Duration::MAX;

#[derive(Debug)]
struct World {
    clock: Clock,
    random: Random,
    network: Handle,
    has_several_roots: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By root.
    registers: BTreeMap<String, (Bytes, Version)>,
    /// Each node's outermost mount, as an index of [`ROOTS`].
    mounts: [usize; NODES],
    endpoints: [Option<(Handle, Arc<LockService>)>; NODES],
    /// Until when a node can't send to another, or in the last column to the store.
    cuts: [[Duration; NODES + 1]; NODES],
    denials: [Denial; NODES],
    last_deletion: Option<Duration>,
    /// A lock that a rename has not seen.
    overlooked: Option<String>,
    /// Until when no fault begins.
    calm_until: Duration,
    holders: Vec<Holder>,
    last_granted: [Duration; NODES],
    cache_expiries: [u64; NODES],
    revalidations: u64,
    grants: u64,
    lapses: u64,
}

/// The requests of a node that the store refuses.
#[derive(Debug, Default)]
struct Denial {
    until: Duration,
    spares_reads: bool,
    spares_inner_root: bool,
}

#[derive(Debug)]
struct Holder {
    node: usize,
    name: u64,
    lock: Lock,
    fence: Option<Fence>,
    last_write: Duration,
}

#[derive(Debug)]
struct Host(Arc<World>, usize);

struct Node {
    runtime: Option<Runtime>,
    clock: Clock,
    journal: MountJournal,
    frozen_until: Duration,
}

impl World {
    fn up_to(&self, millis: u64) -> Duration {
        Duration::from_millis(self.random.below(millis))
    }

    fn is_faulty(&self) -> bool {
        (self.state.lock().calm_until..FAULTS_END).contains(&self.clock.elapsed())
    }

    fn target(&self, node: usize, name: u64) -> LockTarget {
        let mount = MountId { name: MountName::new("lake").unwrap(), location: String::new() };
        let root = ROOTS[self.state.lock().mounts[node]].to_owned();
        let outermost = Domain { mount, endpoint: None, root };
        LockTarget { outermost, uri: format!("{}{name}", ROOTS[1]), name }
    }

    async fn travel(&self, from: usize, to: usize) -> Result<()> {
        let is_faulty = self.is_faulty();
        self.clock
            .sleep(match self.random.below(60) {
                0 if is_faulty => self.up_to(8_000),
                1..15 if is_faulty => self.up_to(400),
                _ => Duration::ZERO,
            })
            .await;
        let is_cut = self.clock.elapsed() < self.state.lock().cuts[from][to];
        if is_faulty && (is_cut || self.random.below(60) == 0) {
            self.clock.sleep(self.up_to(4_000)).await;
            return Err(Error::unavailable("lost"));
        }
        Ok(())
    }

    /// Returns two holders that exclude each other.
    fn violation(&self) -> Option<String> {
        let now = self.clock.elapsed();
        let holders = &mut self.state.lock().holders;
        holders
            .iter_mut()
            .filter(|it| it.fence.as_ref().is_some_and(Fence::is_valid))
            .for_each(|it| it.last_write = now + REQUEST_DEADLINE);
        let active = || {
            holders.iter().filter(|it| now < it.last_write).map(|it| (it.node, it.name, it.lock))
        };
        active().flat_map(|one| active().map(move |other| (one, other))).find_map(|(one, other)| {
            let a = one.2.span;
            let b = other.2.span;
            let conflicts =
                one.1 == other.1 && a.start.max(b.start) < a.end.min(b.end) && a.is_exclusive;
            (conflicts && one.2.owner != other.2.owner)
                .then(|| format!("at {now:?}: {one:?} and {other:?}"))
        })
    }
}

impl Host {
    fn check_access(&self, domain: &Domain, is_spared: fn(&Denial) -> bool) -> Result<()> {
        let denial = &self.0.state.lock().denials[self.1];
        let is_allowed = denial.until <= self.0.clock.elapsed()
            || is_spared(denial)
            || (denial.spares_inner_root && domain.root == ROOTS[1]);
        if is_allowed { Ok(()) } else { Err(Error::denied("AccessDenied")) }
    }

    /// Runs `work` at `to`, even if the sender gives up or crashes meanwhile.
    async fn send<T: Send + 'static>(
        &self,
        to: usize,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let world = Arc::clone(&self.0);
        let from = self.1;
        let trip = self.0.network.spawn(async move {
            world.travel(from, to).await?;
            let result = work.await;
            world.travel(from, to).await.and(result)
        });
        trip.await.unwrap()
    }
}

#[async_trait]
impl LockHost for Host {
    fn node(&self) -> u64 {
        self.1 as u64
    }

    fn roster(&self) -> Roster {
        let nodes = (0..NODES as u64).filter(|it| *it != self.node()).collect();
        Roster { nodes, is_isolated: false }
    }

    fn presences(&self) -> BTreeMap<u64, Presence> {
        self.roster().nodes.into_iter().map(|node| (node, Presence::Responding)).collect()
    }

    fn nodes_behind(&self) -> Vec<u64> {
        Vec::new()
    }

    async fn expire_cache(&self) {
        self.0.state.lock().cache_expiries[self.1] += 1;
    }

    async fn obstacle(&self, domain: &Domain) -> Result<Option<String>> {
        if self.read(domain, StoredObject::Register).await?.is_none() {
            self.check_access(domain, |_| false)?;
        }
        Ok(None)
    }

    async fn read(&self, domain: &Domain, _: StoredObject) -> Result<Option<(Bytes, Version)>> {
        self.check_access(domain, |it| it.spares_reads)?;
        let world = Arc::clone(&self.0);
        let root = domain.root.clone();
        self.send(NODES, async move { Ok(world.state.lock().registers.get(&root).cloned()) }).await
    }

    async fn write(
        &self,
        domain: &Domain,
        _: StoredObject,
        content: Bytes,
        expected: Option<Version>,
    ) -> Result<bool> {
        self.check_access(domain, |_| false)?;
        let world = Arc::clone(&self.0);
        let version = Version::new(str::from_utf8(&content).unwrap());
        let root = domain.root.clone();
        self.send(NODES, async move {
            let registers = &mut world.state.lock().registers;
            let is_expected = registers.get(&root).map(|(_, it)| it) == expected.as_ref();
            if is_expected {
                registers.insert(root, (content, version));
            }
            Ok(is_expected)
        })
        .await
    }

    async fn remove(&self, domain: &Domain, _: StoredObject) -> Result<()> {
        self.check_access(domain, |_| false)?;
        larder_core::fence::check()?;
        let world = Arc::clone(&self.0);
        let root = domain.root.clone();
        self.send(NODES, async move {
            world.state.lock().registers.remove(&root);
            Ok(())
        })
        .await
    }

    async fn call(&self, node: u64, message: Bytes) -> Result<Bytes> {
        let world = Arc::clone(&self.0);
        self.send(node as usize, async move {
            let (runtime, service) = world.state.lock().endpoints[node as usize].clone().unwrap();
            runtime
                .spawn(async move { service.serve(message).await })
                .await
                .map_err(|_| Error::unavailable("reset"))
        })
        .await
    }
}

impl Node {
    /// Ends the process, if any, and starts another. It `adopts` the mount or has a new one.
    fn restart(&mut self, world: &Arc<World>, node: usize, adopts: bool) {
        let file =
            |it: &MountJournal| File::from(it.descriptor().unwrap().try_clone_to_owned().unwrap());
        let old = file(&self.journal);
        let copy = file(&MountJournal::create(0).unwrap());
        if adopts {
            let mut bytes = vec![0; old.metadata().unwrap().len() as usize];
            old.read_exact_at(&mut bytes, 0).unwrap();
            copy.write_all_at(&bytes, 0).unwrap();
        }
        let (journal, mut records) = MountJournal::open(copy.into()).unwrap();
        let runtime = self.runtime.insert(Builder::new_current_thread().build().unwrap());
        let service = Arc::new(LockService::default());
        let _entered = runtime.enter();
        service.connect(
            Arc::new(Host(Arc::clone(world), node)),
            self.clock.clone(),
            Random::seeded(world.random.next()),
        );
        let locks =
            Arc::new(MountLocks::new(Arc::clone(&service), journal.clone(), self.clock.clone()));
        locks.restore(&records.take(RecordKind::Locks), |_| unreachable!()).unwrap();
        self.journal = journal;
        let mut state = world.state.lock();
        if world.has_several_roots {
            state.calm_until = world.clock.elapsed() + SETTLING;
        }
        let clock = self.clock.clone();
        runtime.spawn(renamer(Arc::clone(world), node, Arc::clone(&service), clock));
        state.endpoints[node] = Some((runtime.handle().clone(), service));
        state.holders.iter_mut().filter(|it| it.node == node).for_each(|it| it.fence = None);
        for HeldLock { session, name, lock } in locks.find(|_| true) {
            runtime.spawn(hold(Arc::clone(world), node, session, name, lock));
        }
        for _ in 0..2 {
            runtime.spawn(program(Arc::clone(world), node, Arc::clone(&locks)));
        }
    }
}

async fn program(world: Arc<World>, node: usize, locks: Arc<MountLocks>) {
    let random = &world.random;
    loop {
        let may_idle =
            world.is_faulty() && world.clock.elapsed() < FAULTS_END / 2 && random.below(10) == 0;
        world.clock.sleep(world.up_to(if may_idle { 120_000 } else { 500 })).await;
        let name = 2 + random.below(2);
        let start = random.below(3);
        let span = Span {
            is_flock: false,
            is_exclusive: random.below(3) > 0,
            start,
            end: start + 1 + random.below(2),
        };
        let lock = Lock { owner: random.next(), handle: 1, ..Lock::of(span) };
        let Ok(session) = locks.session(Some(world.target(node, name))).await else { continue };
        let blocking = [Blocking::Wait, Blocking::Fail][random.below(2) as usize];
        let request = session.lock(name, lock, blocking, || ready(Ok(())));
        let is_granted = tokio::select! {
            biased;
            result = request => matches!(result, Ok(None)),
            () = world.clock.sleep(world.up_to(40_000)) => false,
        };
        if !locks.is_session_of(&session, &world.target(node, name)) {
            session.unlock(name, &lock);
        } else if is_granted {
            hold(Arc::clone(&world), node, session, name, lock).await;
        }
    }
}

/// Renames on a FUSE mount of its own. That is often a new one, which has to read the register.
async fn renamer(world: Arc<World>, node: usize, service: Arc<LockService>, clock: Clock) {
    let mount = || MountLocks::new(Arc::clone(&service), MountJournal::default(), clock.clone());
    let mut locks = mount();
    let held_elsewhere = |name| {
        let holders = &world.state.lock().holders;
        let others = holders.iter().filter(|it| it.node != node && it.name == name);
        Vec::from_iter(
            others.filter(|it| it.fence.as_ref().is_some_and(Fence::is_valid)).map(|it| it.lock),
        )
    };
    loop {
        world.clock.sleep(world.up_to(6_000)).await;
        if world.random.below(3) == 0 {
            locks = mount();
        }
        let name = 2 + world.random.below(2);
        let began = world.clock.elapsed();
        let before = held_elsewhere(name);
        let is_locked = locks.is_locked_elsewhere(&[world.target(node, name)]).await;
        let was_held = held_elsewhere(name).iter().any(|it| before.contains(it));
        let mut state = world.state.lock();
        let was_deleted = state.last_deletion.is_some_and(|at| began < at + LEASE);
        if matches!(is_locked, Ok(false)) && was_held && !was_deleted && world.has_several_roots {
            state.overlooked = Some(format!("at {began:?}: node {node} and {before:?}"));
        }
    }
}

async fn hold(world: Arc<World>, node: usize, session: Arc<Session>, name: u64, lock: Lock) {
    let is_long = world.clock.elapsed() < FAULTS_END * 3 / 4 && world.random.below(30) == 0;
    let mut end = world.clock.elapsed() + world.up_to(if is_long { 50_000 } else { 600 });
    loop {
        // A lock that is held when its node loses the store is held until after the cut.
        let cut_until = world.state.lock().cuts[node][NODES];
        if world.clock.elapsed() < cut_until {
            end = end.max(cut_until + LEASE);
        }
        if let Ok(fence) = session.fence().await {
            let mut state = world.state.lock();
            state.holders.retain(|it| it.lock != lock);
            state.holders.push(Holder { node, name, lock, fence, last_write: Duration::ZERO });
            state.last_granted[node] = world.clock.elapsed();
        }
        if end < world.clock.elapsed() || session.has_ended() {
            break;
        }
        world.clock.sleep(4 * STEP).await;
    }
    let mut state = world.state.lock();
    state.holders.retain(|it| it.lock != lock);
    state.grants += 1;
    state.lapses += u64::from(session.has_ended());
    session.unlock(name, &lock);
}

fn inject_fault(world: &Arc<World>, nodes: &mut [Node]) {
    let node = world.random.below(NODES as u64) as usize;
    let other = world.random.below(NODES as u64 + 1) as usize;
    let until = FAULTS_END.min(world.clock.elapsed() + world.up_to(70_000));
    let is_any_frozen = nodes.iter().any(|it| it.frozen_until > world.clock.elapsed());
    match world.random.below(11) {
        0 => world.state.lock().cuts[node][other] = until,
        1 => {
            let cuts = &mut world.state.lock().cuts;
            cuts[node].fill(until);
            cuts.iter_mut().for_each(|it| it[node] = until);
        }
        2 => nodes[node].frozen_until = until,
        3 | 4 => {
            let mut state = world.state.lock();
            state.registers.clear();
            state.last_deletion = Some(world.clock.elapsed());
        }
        9 | 10 => {
            let spares_reads = world.random.below(2) == 0;
            let spares_inner_root = world.has_several_roots && world.random.below(2) == 0;
            world.state.lock().denials[node] = Denial { until, spares_reads, spares_inner_root };
        }
        5 if world.has_several_roots => world.state.lock().mounts[node] ^= 1,
        _ if world.has_several_roots && is_any_frozen => {}
        kind => nodes[node].restart(world, node, kind > 6),
    }
}

/// Runs one history, and returns how many locks were granted and how many have lapsed.
fn run(seed: u64) -> [u64; 2] {
    let network = Builder::new_current_thread().build().unwrap();
    let clock = || Clock::manual(UnixMillis(0));
    let world = Arc::new(World {
        clock: clock(),
        random: Random::seeded(seed),
        network: network.handle().clone(),
        has_several_roots: seed.is_multiple_of(3),
        state: Mutex::default(),
    });
    let new = |_| Node {
        runtime: None,
        clock: clock(),
        journal: MountJournal::create(0).unwrap(),
        frozen_until: Duration::ZERO,
    };
    let mut nodes: [Node; NODES] = std::array::from_fn(new);
    nodes.iter_mut().enumerate().for_each(|(at, it)| it.restart(&world, at, false));
    let lost = seed as usize % NODES;
    let loss = FAULTS_END + Duration::from_secs(60);
    while world.clock.elapsed() < loss + Duration::from_secs(33) {
        world.clock.advance(STEP);
        let now = world.clock.elapsed();
        nodes
            .iter()
            .zip([0, 0, 1, 2])
            .for_each(|(it, drift)| it.clock.advance(STEP + Duration::from_millis(drift)));
        if world.is_faulty() && world.random.below(300) == 0 {
            inject_fault(&world, &mut nodes);
        }
        if now == loss {
            nodes[lost].frozen_until = NEVER;
        }
        for _ in 0..4 {
            let running =
                nodes.iter().filter(|it| it.frozen_until <= now).flat_map(|it| &it.runtime);
            running.chain([&network]).for_each(|it| it.block_on(tokio::task::yield_now()));
        }
        assert_eq!(world.violation(), None, "seed {seed}");
    }
    let state = std::mem::take(&mut *world.state.lock());
    assert_eq!(state.overlooked, None, "seed {seed}");
    let is_live =
        |node: usize| node == lost || state.last_granted[node] > loss + Duration::from_secs(20);
    assert!((0..NODES).all(is_live), "seed {seed}: {:?}", state.last_granted);
    [state.grants, state.lapses]
}

#[test]
fn a_lock_never_has_two_holders() {
    let seeds: u64 = std::env::var("LARDER_TEST_SEEDS").map_or(12, |it| it.parse().unwrap());
    let first: u64 = std::env::var("LARDER_TEST_FIRST_SEED").map_or(0, |it| it.parse().unwrap());
    let [grants, lapses] =
        (first..first + seeds).map(run).fold([0, 0], |all, it| [all[0] + it[0], all[1] + it[1]]);
    assert!(grants > 100 * seeds && lapses > 0, "the histories are too tame: {grants}, {lapses}");
}

#[test]
fn an_idle_session_removes_its_register_although_its_first_attempt_fails() {
    let runtime = Builder::new_current_thread().build().unwrap();
    let clock = Clock::manual(UnixMillis(0));
    let world = Arc::new(World {
        clock: clock.clone(),
        random: Random::seeded(1),
        network: runtime.handle().clone(),
        has_several_roots: false,
        state: Mutex::default(),
    });
    let service = Arc::new(LockService::default());
    service.connect(Arc::new(Host(Arc::clone(&world), 0)), clock.clone(), Random::seeded(2));
    world.state.lock().endpoints.fill(Some((runtime.handle().clone(), Arc::clone(&service))));
    // A session ends after ten idle seconds, and the store is out of reach around that time.
    world.state.lock().calm_until = Duration::from_secs(8);
    world.state.lock().cuts[0][NODES] = Duration::from_secs(30);
    let locks = MountLocks::new(service, MountJournal::default(), clock.clone());
    let target = world.target(0, 2);
    runtime.spawn(async move { locks.session(Some(target)).await });
    let sessions_at = |seconds| {
        while clock.elapsed() < Duration::from_secs(seconds) {
            clock.advance(STEP);
            runtime.block_on(tokio::task::yield_now());
        }
        let (content, _) = world.state.lock().registers.get(ROOTS[0])?.clone();
        let register: serde_json::Value = serde_json::from_slice(&content).unwrap();
        Some(register["sessions"].as_array()?.iter().filter(|it| it["session"] != 0).count())
    };
    assert_eq!(sessions_at(25), Some(1));
    assert_eq!(sessions_at(120), None);
}

/// Nodes on one clock that meet only the faults that a test names.
struct Script {
    world: Arc<World>,
    network: Runtime,
    nodes: [(Runtime, Arc<MountLocks>); NODES],
    frozen: Option<usize>,
}

impl Script {
    /// The first three nodes join the register in their order, so the first is the arbiter.
    fn start() -> Self {
        let runtime = || Builder::new_current_thread().build().unwrap();
        let network = runtime();
        let world = Arc::new(World {
            clock: Clock::manual(UnixMillis(0)),
            random: Random::seeded(1),
            network: network.handle().clone(),
            has_several_roots: false,
            state: Mutex::new(State { calm_until: NEVER, ..State::default() }),
        });
        let nodes = std::array::from_fn(|node| {
            let runtime = runtime();
            let service = Arc::new(LockService::default());
            let host = Arc::new(Host(Arc::clone(&world), node));
            service.connect(host, world.clock.clone(), Random::seeded(node as u64));
            world.state.lock().endpoints[node] =
                Some((runtime.handle().clone(), Arc::clone(&service)));
            let locks = MountLocks::new(service, MountJournal::default(), world.clock.clone());
            (runtime, Arc::new(locks))
        });
        let script = Self { world, network, nodes, frozen: None };
        for node in 0..3 {
            script.hold(node, 10 + node as u64);
        }
        script
    }

    fn step(&self) {
        self.world.clock.advance(STEP);
        let running = self.nodes.iter().enumerate().filter(|(at, _)| Some(*at) != self.frozen);
        let running = running.map(|(_, (runtime, _))| runtime).chain([&self.network]);
        for _ in 0..4 {
            running.clone().for_each(|it| it.block_on(tokio::task::yield_now()));
        }
    }

    fn wait(&self, seconds: u32) {
        (0..seconds * 20).for_each(|_| self.step());
    }

    /// Like [`Self::lock`], without waiting for the outcome.
    fn request(
        &self,
        node: usize,
        name: u64,
        blocking: Blocking,
    ) -> JoinHandle<Option<Arc<Session>>> {
        let (runtime, locks) = &self.nodes[node];
        let world = Arc::clone(&self.world);
        let locks = Arc::clone(locks);
        runtime.spawn(async move {
            let session = locks.session(Some(world.target(node, name))).await.ok()?;
            let revalidate = || {
                world.state.lock().revalidations += 1;
                ready(Ok(()))
            };
            let conflict = session.lock(name, Lock::of(Span::WHOLE), blocking, revalidate).await;
            matches!(conflict, Ok(None)).then_some(session)
        })
    }

    /// Returns the session if it gets an exclusive lock of the file `name`.
    fn lock(&self, node: usize, name: u64, blocking: Blocking) -> Option<Arc<Session>> {
        let request = self.request(node, name, blocking);
        let end = self.world.clock.elapsed() + Duration::from_secs(90);
        while !request.is_finished() && self.world.clock.elapsed() < end {
            self.step();
        }
        request.now_or_never().expect("it ends in time").unwrap()
    }

    #[track_caller]
    fn hold(&self, node: usize, name: u64) -> Arc<Session> {
        self.lock(node, name, Blocking::Wait).unwrap()
    }

    fn has_suspect(&self) -> bool {
        let (content, _) = &self.world.state.lock().registers[ROOTS[0]];
        let register: serde_json::Value = serde_json::from_slice(content).unwrap();
        register["sessions"].as_array().unwrap().iter().any(|it| !it["suspicion"].is_null())
    }

    /// Deletes the register. The other sessions enter the new one before that of `node`.
    fn reorder(&mut self, node: usize) {
        self.frozen = Some(node);
        self.world.state.lock().registers.clear();
        self.wait(5);
        self.frozen = None;
        self.wait(4);
    }
}

#[test]
fn a_lock_revalidates_its_file_unless_this_node_had_it_last() {
    let script = Script::start();
    let revalidations = [1, 1, 2, 1].map(|node| {
        script.world.state.lock().revalidations = 0;
        script.hold(node, 2).unlock(2, &Lock::of(Span::WHOLE));
        script.world.state.lock().revalidations
    });
    assert_eq!(revalidations, [1, 0, 1, 1]);
}

#[test]
fn a_lost_holder_is_outwaited_with_its_requests_and_its_successor_expires_its_cache() {
    let mut script = Script::start();
    script.hold(1, 2);
    script.frozen = Some(1);
    let lost = script.world.clock.elapsed();
    script.world.state.lock().cache_expiries = [0; NODES];
    script.hold(2, 2);
    assert!(script.world.clock.elapsed() > lost + LEASE + REQUEST_DEADLINE);
    assert_eq!(script.world.state.lock().cache_expiries[2], 1);
}

#[test]
fn a_suspected_holder_that_returns_in_time_keeps_its_lock() {
    let mut script = Script::start();
    let session = script.hold(1, 2);
    script.frozen = Some(1);
    let rival = script.request(2, 2, Blocking::Wait);
    script.wait(8);
    assert!(script.has_suspect());
    script.frozen = None;
    script.wait(40);
    assert!(!session.has_ended() && !rival.is_finished());
}

#[test]
fn a_session_without_a_lease_ends_if_its_register_was_deleted() {
    let mut script = Script::start();
    let session = script.hold(1, 2);
    script.frozen = Some(1);
    script.wait(12);
    script.world.state.lock().registers.clear();
    script.frozen = None;
    script.wait(2);
    assert!(session.has_ended());
}

#[test]
fn an_arbiter_that_returns_learns_what_another_has_granted() {
    let mut script = Script::start();
    script.reorder(0);
    script.hold(1, 2);
    // Only the first node enters the next register at once.
    for node in [1, 2] {
        let until = script.world.clock.elapsed() + Duration::from_secs(5);
        script.world.state.lock().denials[node] = Denial { until, ..Denial::default() };
    }
    script.reorder(1);
    assert!(script.lock(0, 2, Blocking::Fail).is_none());
}

#[test]
fn a_session_reports_to_a_new_arbiter_only_after_reading_the_register() {
    let mut script = Script::start();
    script.reorder(0);
    let until = script.world.clock.elapsed() + Duration::from_secs(4);
    script.world.state.lock().denials[0] = Denial { until, ..Denial::default() };
    script.hold(1, 2);
    assert!(script.world.clock.elapsed() >= until);
}
