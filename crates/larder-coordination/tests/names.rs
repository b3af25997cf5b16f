// SPDX-License-Identifier: Apache-2.0
//! Real claims on names, and lists of unsaved data, under lost and late messages, cuts, store
//! outages, freezes, restarts and drifting clocks. `LARDER_TEST_SEEDS` sets how many histories run.
//!
//! Each node has its own runtime and clock. A program acts for as long as its fence is valid, and
//! if that lapses, its last request arrives a little later. Two that conflict must never overlap.
#![cfg(test)]

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt;
use larder_async_trait::async_trait;
use larder_client::{Change, ClaimOrder, MountRecord, NameClaims, Presence, move_lock::NameGuard};
use larder_coordination::{
    Domain, DraftQuery, DraftRead, DraftReport, LockHost, LockService, Roster, StoredObject,
    UnsavedExchange, UnsavedHost,
};
use larder_core::{Clock, Error, ErrorKind, Fence, Path, Random, Result, UnixMillis, Version};
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    task::JoinHandle,
};

const STEP: Duration = Duration::from_millis(50);
/// How long the last request of a program takes. The rest of the allowed three seconds is drift.
const DELIVERY: Duration = Duration::from_millis(2_500);
const NEVER: Duration = Duration::MAX;
/// The store's place among the nodes.
const STORE: usize = usize::MAX;

#[derive(Debug)]
struct World {
    clock: Clock,
    random: Random,
    network: Handle,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    endpoints: BTreeMap<usize, (Handle, Arc<LockService>)>,
    witness: Option<Bytes>,
    ignores_conditions: bool,
    is_full: bool,
    /// When each link is down, by sender and receiver. A node that is cut from itself is frozen.
    cuts: BTreeMap<[usize; 2], std::ops::Range<Duration>>,
    is_lossy: bool,
    messages: u64,
    store_requests: u64,
    actors: BTreeMap<u64, Actor>,
    grants: u64,
}

/// A program that has a claim.
#[derive(Debug)]
struct Actor {
    node: usize,
    name: &'static str,
    fence: Option<Fence>,
    last_effect: Duration,
}

#[derive(Debug)]
struct Host {
    world: Arc<World>,
    node: usize,
}

/// A writable mount, with the URIs of its open files.
#[derive(Debug)]
struct Mount(Vec<String>);

struct Node {
    runtime: Runtime,
    clock: Clock,
    client: Client,
}

#[derive(Clone)]
struct Client {
    service: Arc<LockService>,
    clock: Clock,
}

struct Cluster {
    world: Arc<World>,
    nodes: Vec<Node>,
    network: Runtime,
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

impl World {
    fn up_to(&self, millis: u64) -> Duration {
        Duration::from_millis(self.random.below(millis))
    }

    /// Returns for how long a link has been down, if it is.
    fn outage(&self, from: usize, to: usize) -> Option<Duration> {
        let now = self.clock.elapsed();
        self.state
            .lock()
            .cuts
            .get(&[from, to])
            .filter(|it| it.contains(&now))
            .map(|it| now - it.start)
    }

    fn cut(&self, from: usize, to: usize, until: Duration) {
        self.state.lock().cuts.insert([from, to], self.clock.elapsed()..until);
    }

    fn isolate(&self, node: usize, until: Duration) {
        let count = self.state.lock().endpoints.len();
        for other in (0..count).filter(|it| *it != node) {
            self.cut(node, other, until);
            self.cut(other, node, until);
        }
    }

    async fn travel(&self, from: usize, to: usize) -> Result<()> {
        if from == to {
            return Ok(());
        }
        let is_lossy = self.state.lock().is_lossy;
        let fate = if is_lossy { self.random.below(200) } else { u64::MAX };
        match fate {
            0 => self.clock.sleep(self.up_to(8_000)).await,
            1..30 => self.clock.sleep(self.up_to(300)).await,
            _ => {}
        }
        if fate == 30 || self.outage(from, to).is_some() {
            self.clock.sleep(self.up_to(4_000)).await;
            return Err(Error::unavailable("lost"));
        }
        Ok(())
    }

    /// Returns two programs that exclude each other.
    fn violation(&self) -> Option<String> {
        let now = self.clock.elapsed();
        let actors = &mut self.state.lock().actors;
        for actor in actors.values_mut().filter(|it| it.fence.as_ref().is_none_or(Fence::is_valid))
        {
            actor.last_effect = now + DELIVERY;
        }
        let active = || actors.iter().filter(|(_, it)| now < it.last_effect);
        active().find_map(|(id, one)| {
            let (_, other) =
                active().find(|(it, other)| *it != id && other.name.starts_with(one.name))?;
            Some(format!(
                "at {now:?}: {} on {} and {} on {}",
                one.name, one.node, other.name, other.node
            ))
        })
    }
}

impl Host {
    /// Runs `work` at `to`, even if the sender gives up or crashes meanwhile.
    async fn send<T: Send + 'static>(
        &self,
        to: usize,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let world = Arc::clone(&self.world);
        let from = self.node;
        match to {
            STORE => world.state.lock().store_requests += 1,
            _ => world.state.lock().messages += 1,
        }
        let trip = self.world.network.spawn(async move {
            world.travel(from, to).await?;
            let result = work.await;
            world.travel(from, to).await.and(result)
        });
        trip.await.unwrap()
    }
}

fn version_of(content: &Bytes) -> Version {
    Version::new(str::from_utf8(content).unwrap())
}

#[async_trait]
impl LockHost for Host {
    fn node(&self) -> u64 {
        self.node as u64
    }

    /// A node's first process knows no member when it starts.
    fn roster(&self) -> Roster {
        let endpoints = &self.world.state.lock().endpoints;
        let others =
            endpoints.keys().filter(|it| **it != self.node && endpoints.contains_key(&self.node));
        Roster { nodes: others.map(|it| *it as u64).collect(), is_isolated: false }
    }

    fn presences(&self) -> BTreeMap<u64, Presence> {
        let presence = |node: usize| match self
            .world
            .outage(self.node, node)
            .max(self.world.outage(node, node))
        {
            Some(time) if time >= seconds(10) => Presence::Absent,
            Some(time) if time >= Duration::from_millis(400) => Presence::Silent,
            _ => Presence::Responding,
        };
        self.roster().nodes.into_iter().map(|node| (node, presence(node as usize))).collect()
    }

    fn nodes_behind(&self) -> Vec<u64> {
        Vec::new()
    }

    async fn expire_cache(&self) {}

    async fn obstacle(&self, _: &Domain) -> Result<Option<String>> {
        Ok(self.world.state.lock().ignores_conditions.then(|| "it ignores conditions".to_owned()))
    }

    async fn read(&self, _: &Domain, _: StoredObject) -> Result<Option<(Bytes, Version)>> {
        let world = Arc::clone(&self.world);
        let content =
            self.send(STORE, async move { Ok(world.state.lock().witness.clone()) }).await?;
        Ok(content.map(|it| (it.clone(), version_of(&it))))
    }

    async fn write(
        &self,
        _: &Domain,
        _: StoredObject,
        content: Bytes,
        expected: Option<Version>,
    ) -> Result<bool> {
        let world = Arc::clone(&self.world);
        self.send(STORE, async move {
            if world.state.lock().is_full {
                return Err(Error::unavailable("the store is full"));
            }
            let witness = &mut world.state.lock().witness;
            let is_expected = witness.as_ref().map(version_of) == expected;
            if is_expected {
                *witness = Some(content);
            }
            Ok(is_expected)
        })
        .await
    }

    async fn remove(&self, _: &Domain, _: StoredObject) -> Result<()> {
        larder_core::fence::check()?;
        let world = Arc::clone(&self.world);
        self.send(STORE, async move {
            world.state.lock().witness = None;
            Ok(())
        })
        .await
    }

    async fn call(&self, node: u64, message: Bytes) -> Result<Bytes> {
        let world = Arc::clone(&self.world);
        self.send(node as usize, async move {
            let (runtime, service) = world.state.lock().endpoints[&(node as usize)].clone();
            let reply = runtime.spawn(async move { service.serve(message).await });
            reply.await.map_err(|_| Error::unavailable("reset"))
        })
        .await
    }
}

#[async_trait]
impl UnsavedHost for Mount {
    fn open_files(&self) -> Option<Vec<String>> {
        Some(self.0.clone())
    }

    fn on_listed(&self, _: &str) {}

    async fn describe(&self, _: &DraftQuery) -> Vec<DraftReport> {
        Vec::new()
    }

    async fn read(&self, _: DraftRead) -> Option<Vec<u8>> {
        None
    }

    async fn wait_for(&self, _: &str) -> Result<()> {
        Ok(())
    }
}

impl Client {
    async fn claim(&self, action: &str, name: &str) -> Result<NameGuard> {
        let mount = serde_json::json!({
            "name": "lake", "uri": "s3://lake", "freshness": "immutable",
            "is_shared": true, "is_writable": true,
        });
        let mounts: [MountRecord; 1] = [serde_json::from_value(mount).unwrap()];
        let path: &Path = &format!("/lake/{name}").parse().unwrap();
        let to: &Path = &format!("/lake/moved-{name}").parse().unwrap();
        let change = match action {
            "create" => Change::Create(path),
            "create exclusively" => Change::CreateExclusively(path),
            "mkdir" => Change::CreateDirectory(path),
            "overwrite" => Change::Overwrite(path),
            "update" => Change::Update(path),
            "remove" => Change::Remove(path),
            "rename" if name.ends_with('/') => Change::MoveDirectory { from: path, to },
            "rename" | "go on renaming" => Change::MoveFile { from: path, to },
            _ => unreachable!("{action}"),
        };
        let order = if action == "go on renaming" { ClaimOrder::First } else { ClaimOrder::Last };
        self.service.claim(change, order, &mounts, &self.clock).await
    }
}

impl Node {
    fn start(world: &Arc<World>, node: usize, clock: Clock) -> Self {
        let runtime = Builder::new_current_thread().build().unwrap();
        let service = Arc::new(LockService::default());
        let host = Arc::new(Host { world: Arc::clone(world), node });
        service.connect(host, clock.clone(), Random::seeded(world.random.next()));
        let mut state = world.state.lock();
        state.endpoints.insert(node, (runtime.handle().clone(), Arc::clone(&service)));
        state.actors.retain(|_, it| it.node != node);
        Self { runtime, client: Client { service, clock: clock.clone() }, clock }
    }
}

impl Cluster {
    fn start(count: usize, seed: u64) -> Self {
        let clock = || Clock::manual(UnixMillis(0));
        let network = Builder::new_current_thread().build().unwrap();
        let world = Arc::new(World {
            clock: clock(),
            random: Random::seeded(seed),
            network: network.handle().clone(),
            state: Mutex::default(),
        });
        let nodes = (0..count).map(|node| Node::start(&world, node, clock())).collect();
        Self { world, nodes, network }
    }

    fn now(&self) -> Duration {
        self.world.clock.elapsed()
    }

    fn restart(&mut self, node: usize) {
        self.nodes[node] = Node::start(&self.world, node, self.nodes[node].clock.clone());
    }

    fn step(&self) {
        self.world.clock.advance(STEP);
        let mut running = vec![&self.network];
        for (at, node) in self.nodes.iter().enumerate() {
            node.clock.advance(STEP + Duration::from_millis(at as u64 % 3));
            running.extend(self.world.outage(at, at).is_none().then_some(&node.runtime));
        }
        for _ in 0..6 {
            running.iter().for_each(|it| it.block_on(tokio::task::yield_now()));
        }
    }

    fn wait(&self, time: Duration) {
        let end = self.now() + time;
        while self.now() < end {
            self.step();
        }
    }

    fn begin(
        &self,
        node: usize,
        action: &'static str,
        name: &str,
    ) -> JoinHandle<Result<NameGuard>> {
        let client = self.nodes[node].client.clone();
        let name = name.to_owned();
        self.nodes[node].runtime.spawn(async move { client.claim(action, &name).await })
    }

    #[track_caller]
    fn finish<T>(&self, task: JoinHandle<T>, limit: Duration) -> T {
        let end = self.now() + limit;
        while !task.is_finished() && self.now() < end {
            self.step();
        }
        task.now_or_never().expect("it ends in time").unwrap()
    }

    /// Takes a claim that nothing blocks.
    #[track_caller]
    fn claim(&self, node: usize, action: &'static str, name: &str) -> NameGuard {
        self.finish(self.begin(node, action, name), seconds(1)).unwrap()
    }

    fn exchange(&self, node: usize) -> Arc<UnsavedExchange> {
        self.nodes[node].client.service.unsaved_exchange().unwrap()
    }

    fn start_programs(&self, node: usize, actions: &'static [&'static str]) {
        for _ in 0..2 {
            let client = self.nodes[node].client.clone();
            self.nodes[node].runtime.spawn(program(Arc::clone(&self.world), node, client, actions));
        }
    }

    fn inject_fault(&mut self) {
        let world = Arc::clone(&self.world);
        let [node, other] = [(); 2].map(|()| world.random.below(self.nodes.len() as u64) as usize);
        let until = self.now() + world.up_to([5_000, 40_000][world.random.below(2) as usize]);
        match world.random.below(7) {
            0 => world.cut(node, other, until),
            1 => [[node, other], [other, node]]
                .into_iter()
                .for_each(|[from, to]| world.cut(from, to, until)),
            2 | 3 => world.isolate(node, until),
            4 => world.cut(node, node, until),
            5 => world.cut(node, STORE, until),
            _ => {
                self.restart(node);
                self.start_programs(node, &["rename"]);
            }
        }
    }
}

async fn program(world: Arc<World>, node: usize, client: Client, actions: &[&str]) {
    let random = &world.random;
    let rarely = |long, usual| world.up_to(if random.below(12) == 0 { long } else { usual });
    loop {
        world.clock.sleep(rarely(40_000, 500)).await;
        let name = ["a/x", "a/x", "a/y", "a/b/x", "c/x", "c/x", "a/"][random.below(7) as usize];
        let action = actions[random.below(actions.len() as u64) as usize];
        let claim = client.claim(if name.ends_with('/') { "rename" } else { action }, name);
        let Some(Ok(guard)) = world.clock.timeout(world.up_to(40_000), claim).await else {
            continue;
        };
        let id = random.next();
        let actor = Actor { node, name, fence: guard.fence.clone(), last_effect: Duration::ZERO };
        world.state.lock().actors.insert(id, actor);
        world.clock.sleep(STEP + rarely(12_000, 400)).await;
        let mut state = world.state.lock();
        state.actors.remove(&id);
        state.grants += 1;
    }
}

fn seeds() -> std::ops::Range<u64> {
    let first = std::env::var("LARDER_TEST_FIRST_SEED").map_or(0, |it| it.parse::<u64>().unwrap());
    first..first + std::env::var("LARDER_TEST_SEEDS").map_or(12, |it| it.parse::<u64>().unwrap())
}

#[test]
fn two_nodes_never_rename_one_name_at_once() {
    let mut grants = 0;
    for seed in seeds() {
        let count = 2 + seed as usize % 3;
        let mut cluster = Cluster::start(count, seed);
        cluster.world.state.lock().is_lossy = true;
        (0..count).for_each(|node| cluster.start_programs(node, &["rename"]));
        while cluster.now() < seconds(150) {
            cluster.step();
            assert_eq!(cluster.world.violation(), None, "seed {seed}");
            if cluster.world.random.below(200) == 0 {
                cluster.inject_fault();
            }
        }
        cluster.world.state.lock().cuts.clear();
        cluster.world.state.lock().is_lossy = false;
        for node in 0..count {
            cluster.finish(cluster.begin(node, "rename", "a-free-name"), seconds(10)).unwrap();
        }
        grants += cluster.world.state.lock().grants;
    }
    assert!(grants > 40 * seeds().count() as u64, "the histories are too tame: {grants}");
}

#[test]
fn nodes_that_reach_each_other_take_turns_without_a_store() {
    for seed in 0..3 {
        let cluster = Cluster::start(3, seed);
        (0..3).for_each(|node| cluster.start_programs(node, &["update", "rename"]));
        while cluster.now() < seconds(100) {
            cluster.step();
            assert_eq!(cluster.world.violation(), None, "seed {seed}");
        }
        let state = cluster.world.state.lock();
        assert!(state.grants > 40 && state.store_requests == 0, "seed {seed}: {}", state.grants);
    }
}

#[test]
fn each_pair_of_changes_goes_on_waits_or_fails() {
    const ACTIONS: [&str; 5] = ["create", "create exclusively", "mkdir", "overwrite", "update"];
    // A row for each change in progress, and a letter for each that begins: go, wait or fail.
    for (held, expected) in ACTIONS.into_iter().zip(["gffgg", "gffgg", "wwgww", "ggwgw", "ggwww"]) {
        let outcomes = ACTIONS.map(|wanted| {
            let cluster = Cluster::start(3, 0);
            let first = cluster.claim(1, held, "d/f");
            cluster.claim(2, wanted, "d/f2");
            let second = cluster.begin(2, wanted, "d/f");
            cluster.wait(seconds(3));
            let has_waited = !second.is_finished();
            drop(first);
            match cluster.finish(second, seconds(1)) {
                Ok(_) if has_waited => 'w',
                Ok(_) => 'g',
                Err(error) if error.kind() == ErrorKind::AlreadyExists => 'f',
                Err(error) => panic!("{error}"),
            }
        });
        assert_eq!(String::from_iter(outcomes), expected, "{held}");
    }
}

#[test]
fn waiters_get_a_name_in_order() {
    let cluster = Cluster::start(4, 0);
    let first = cluster.claim(0, "update", "log");
    let waiters = [3, 1, 2, 0].map(|node| {
        let waiter = cluster.begin(node, "update", "log");
        cluster.wait(seconds(2));
        waiter
    });
    drop(first);
    for waiter in waiters {
        cluster.finish(waiter, seconds(1)).unwrap();
    }
}

#[test]
fn a_directory_of_one_node_costs_no_message_for_each_file_and_none_when_idle() {
    let cluster = Cluster::start(3, 0);
    let messages = || cluster.world.state.lock().messages;
    cluster.claim(1, "create", "d/earlier");
    cluster.wait(seconds(6));
    let client = cluster.nodes[2].client.clone();
    let work = cluster.nodes[2].runtime.spawn(async move {
        for number in 0..500 {
            for action in ["create exclusively", "update", "rename"] {
                client.claim(action, &format!("d/{number}")).await.unwrap();
            }
        }
    });
    cluster.finish(work, seconds(2));
    cluster.wait(seconds(6));
    let sent = messages();
    cluster.wait(seconds(30));
    assert!(sent < 50 && messages() == sent, "{sent} and {}", messages());
}

#[test]
fn a_hundred_ranks_save_and_rename_their_shards_without_a_store() {
    let cluster = Cluster::start(100, 0);
    for action in ["create", "rename"] {
        let ranks: Vec<_> =
            (0..100).map(|it| cluster.begin(it, action, &format!("step/{it}"))).collect();
        for rank in ranks {
            cluster.finish(rank, seconds(2)).unwrap();
        }
    }
    assert!(cluster.now() < seconds(3) && cluster.world.state.lock().store_requests == 0);
}

#[test]
fn a_lost_node_delays_a_creation_briefly_and_a_rename_for_less_than_ten_seconds() {
    // The first node is the arbiter.
    for lost in [0, 1] {
        let cluster = Cluster::start(4, 0);
        let _open = cluster.claim(3, "create exclusively", "d/open");
        let _unfinished = cluster.claim(lost, "rename", "d/f");
        cluster.claim(lost, "create", "own/f");
        cluster.world.cut(lost, lost, NEVER);
        let rename = cluster.begin(2, "rename", "d/f");
        cluster.finish(cluster.begin(2, "create", "own/new"), seconds(4)).unwrap();
        let rival = cluster.begin(2, "create exclusively", "d/open");
        cluster.finish(rename, seconds(6)).unwrap();
        assert_eq!(cluster.finish(rival, seconds(1)).unwrap_err().kind(), ErrorKind::AlreadyExists);
    }
}

#[test]
fn a_node_that_is_cut_off_renames_only_while_the_majority_does_not() {
    let cluster = Cluster::start(3, 0);
    cluster.world.isolate(0, NEVER);
    let long = cluster.finish(cluster.begin(1, "rename", "a"), seconds(10)).unwrap();
    let refused = cluster.finish(cluster.begin(0, "rename", "b"), seconds(60));
    assert!(refused.is_err_and(|it| it.is_transient()) && !long.has_lapsed());
    drop(long);
    assert!(cluster.finish(cluster.begin(0, "rename", "b"), seconds(30)).unwrap().is_in_doubt);
}

#[test]
fn a_node_that_reaches_both_sides_keeps_the_witness_only_while_it_renames() {
    let cluster = Cluster::start(3, 0);
    cluster.world.cut(0, 2, NEVER);
    cluster.world.cut(2, 0, NEVER);
    cluster.finish(cluster.begin(1, "remove", "a"), seconds(10)).unwrap();
    cluster.finish(cluster.begin(2, "rename", "b"), seconds(30)).unwrap();
    cluster.world.state.lock().cuts.clear();
    cluster.wait(seconds(20));
    assert_eq!(cluster.world.state.lock().witness, None);
}

#[test]
fn without_conditional_writes_both_sides_go_on_and_say_so() {
    let cluster = Cluster::start(2, 0);
    cluster.world.state.lock().ignores_conditions = true;
    assert!(!cluster.claim(1, "rename", "a").is_in_doubt);
    cluster.world.isolate(0, NEVER);
    cluster.wait(seconds(10));
    for node in [0, 1] {
        assert!(
            cluster.finish(cluster.begin(node, "rename", "a"), seconds(3)).unwrap().is_in_doubt
        );
        let warnings = cluster.nodes[node].client.service.warnings();
        assert!(warnings.concat().contains("exclude only the nodes that reach each other"));
    }
}

#[test]
fn a_witness_of_the_first_format_is_taken_over_after_its_leases() {
    let cluster = Cluster::start(2, 0);
    let stored = r#"{"nonce":1,"arbiter":{"node":0,"process":7},"is_in_effect":true,
        "is_majority":false,"written_ms":0}"#;
    cluster.world.state.lock().witness = Some(stored.into());
    cluster.world.isolate(0, NEVER);
    cluster.wait(seconds(10));
    cluster.finish(cluster.begin(1, "rename", "a"), seconds(10)).unwrap();
    assert!(cluster.now() > seconds(17));
}

#[test]
fn a_rename_stays_ahead_of_its_rivals_when_the_arbiter_restarts() {
    let mut cluster = Cluster::start(3, 0);
    let lapsing = cluster.claim(1, "rename", "f");
    let rivals = [1, 2].map(|node| cluster.begin(node, "rename", "f"));
    cluster.restart(0);
    cluster.wait(seconds(6));
    assert!(lapsing.has_lapsed());
    assert!(!cluster.claim(1, "go on renaming", "f").has_lapsed());
    assert!(!rivals.iter().any(JoinHandle::is_finished));
    let refused = cluster.finish(cluster.begin(0, "go on renaming", "f"), seconds(2));
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Exhausted);
    assert_eq!(cluster.world.state.lock().store_requests, 0);
}

#[test]
fn a_full_store_allows_removals_while_a_node_is_away_and_warns_until_it_returns() {
    let cluster = Cluster::start(2, 0);
    let warnings = || cluster.nodes[0].client.service.warnings().concat();
    cluster.world.state.lock().is_full = true;
    cluster.world.isolate(1, seconds(20));
    cluster.finish(cluster.begin(0, "rename", "f"), seconds(20)).unwrap();
    assert!(warnings().contains("the store is full") && cluster.now() > seconds(10));
    cluster.wait(seconds(10));
    cluster.claim(0, "rename", "f");
    assert_eq!(warnings(), "");
}

#[test]
fn a_removal_loses_its_claim_when_its_node_is_cut_off() {
    let cluster = Cluster::start(3, 0);
    let removal = cluster.claim(1, "remove", "f");
    cluster.world.isolate(1, NEVER);
    cluster.wait(seconds(5));
    assert!(removal.has_lapsed());
}

#[test]
fn a_restarted_arbiter_learns_of_unsaved_files_before_its_first_grant() {
    let mut cluster = Cluster::start(3, 0);
    let _open = cluster.claim(1, "create exclusively", "f");
    cluster.restart(0);
    let rival = cluster.finish(cluster.begin(2, "create exclusively", "f"), seconds(3));
    assert_eq!(rival.unwrap_err().kind(), ErrorKind::AlreadyExists);
}

#[test]
fn the_rename_of_a_directory_waits_a_minute_for_a_change_below_it() {
    let cluster = Cluster::start(2, 0);
    cluster.wait(seconds(60));
    let _upload = cluster.claim(0, "update", "d/f");
    let rename = cluster.begin(1, "rename", "d/");
    cluster.wait(seconds(55));
    assert!(!rename.is_finished());
    assert_eq!(cluster.finish(rename, seconds(10)).unwrap_err().kind(), ErrorKind::Exhausted);
}

#[test]
fn a_directory_of_two_nodes_is_delegated_only_after_a_quiet_time() {
    let cluster = Cluster::start(3, 0);
    let messages_of_20_updates = || {
        let before = cluster.world.state.lock().messages;
        (0..20).for_each(|_| drop(cluster.claim(1, "update", "d/f")));
        cluster.world.state.lock().messages - before
    };
    cluster.claim(1, "update", "d/f");
    cluster.claim(2, "update", "d/g");
    cluster.wait(seconds(4));
    assert!(messages_of_20_updates() >= 20);
    cluster.wait(seconds(10));
    assert!(messages_of_20_updates() < 5);
}

#[test]
fn a_delegation_and_its_lease_are_used_only_while_the_arbiter_confirms_them() {
    let cluster = Cluster::start(3, 0);
    cluster.wait(seconds(5));
    cluster.claim(1, "rename", "f");
    cluster.wait(Duration::from_millis(2_500));
    cluster.world.cut(0, 0, NEVER);
    cluster.claim(1, "rename", "f");
    cluster.wait(Duration::from_millis(1_700));
    let creation = cluster.begin(1, "create exclusively", "g");
    cluster.step();
    assert!(!creation.is_finished());
}

#[test]
fn open_files_cost_each_node_one_message_a_second_and_outlast_the_arbiter() {
    const NODES: usize = 12;
    let cluster = Cluster::start(NODES, 0);
    let log = |node: usize| format!("s3://lake/logs/{node}");
    let mount = |node: usize| {
        let mount: Arc<dyn UnsavedHost> = Arc::new(Mount(vec![log(node)]));
        cluster.exchange(node).add_host(&mount, cluster.nodes[node].runtime.handle());
        mount
    };
    let _mounts = Vec::from_iter((0..NODES).map(mount));
    let holders = || Vec::from_iter(cluster.exchange(5).listed_holders("s3://lake/logs/"));
    cluster.wait(seconds(10));
    assert!(cluster.world.state.lock().messages <= 10 * NODES as u64);
    assert_eq!(holders(), [0, 1, 2, 3, 4, 6, 7, 8, 9, 10, 11]);
    cluster.world.isolate(0, NEVER);
    cluster.world.isolate(7, NEVER);
    cluster.wait(seconds(10));
    assert_eq!(holders(), [1, 2, 3, 4, 6, 8, 9, 10, 11]);
}

#[test]
fn a_queue_is_known_before_its_first_change_and_reaches_a_node_with_another_arbiter() {
    let cluster = Cluster::start(4, 0);
    let knows_queue =
        |node| cluster.exchange(node).peer_directories().iter().any(|it| it.node == 1);
    cluster.world.isolate(3, NEVER);
    cluster.wait(seconds(11));
    let _claim = cluster.claim(1, "create", "d/f");
    let exchange = cluster.exchange(1);
    let permit =
        cluster.nodes[1].runtime.spawn(async move { exchange.permit("s3://lake/d/").await });
    let _permit = cluster.finish(permit, seconds(1)).unwrap();
    assert_eq!([0, 2, 3].map(knows_queue), [true, true, false]);
    cluster.world.state.lock().cuts.retain(|link, _| link.contains(&0));
    cluster.wait(seconds(2));
    assert!(knows_queue(3));
}

#[test]
fn a_vote_does_not_count_for_a_session_that_began_after_it() {
    let cluster = Cluster::start(3, 0);
    cluster.claim(1, "rename", "a/f");
    cluster.world.cut(0, 1, NEVER);
    let rename = cluster.begin(2, "rename", "b/f");
    cluster.wait(Duration::from_millis(800));
    assert!(!rename.is_finished());
}

#[test]
fn a_restarted_node_outwaits_the_vote_that_it_may_have_given() {
    let mut cluster = Cluster::start(2, 0);
    cluster.world.isolate(0, NEVER);
    cluster.restart(1);
    cluster.finish(cluster.begin(1, "rename", "f"), seconds(12)).unwrap();
    assert!(cluster.now() > seconds(7));
}
