// SPDX-License-Identifier: Apache-2.0
//! Nodes whose stores are directories, with a manual clock and a network that can be partitioned.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs,
    path::PathBuf,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use larder_async_trait::async_trait;
use larder_client::{Filesystem, FilesystemParts, MountRecord};
use larder_cluster::MountPeers;
use larder_control::{MountChangeBody, MountChangeResult, MountOperation, MountOrigin};
use larder_core::{
    ByteSize, Clock, Error, MemoryBudget, Metrics, MountName, Random, Result, UnixMillis,
};
use larder_pages::{DirectoryOptions, PageStoreOptions};
use larder_protocol::member::WorkerId;
use larder_replication::{Message, Peer, Replicator, Reply, Transport};
use larder_ufs::mount::StoreContext;
use larder_worker::{Worker, WorkerParts};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    Definition, InitialMounts, MountRegistry, MountUsers, NodeSettings, OwnLocations, Rejection,
    UnfinishedWork,
};

/// The stores, state directories and network of one test.
pub(super) struct Site {
    root: TempDir,
    pub(super) clock: Clock,
    members: Mutex<BTreeMap<String, Weak<Node>>>,
    /// During a partition, the only nodes that reach each other.
    connected: Mutex<Option<Vec<String>>>,
}

pub(super) struct Node {
    pub(super) registry: Arc<MountRegistry>,
    pub(super) worker: Arc<Worker>,
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) work: Arc<Work>,
    replicator: Arc<Replicator>,
    _cache: TempDir,
}

/// The mounts that have a job, and a pending upload.
#[derive(Default)]
pub(super) struct Work {
    pub(super) job: Mutex<Option<&'static str>>,
    pub(super) upload: Mutex<Option<&'static str>>,
}

/// One node's view of the network.
struct Link {
    site: Arc<Site>,
    address: String,
}

impl Site {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            root: tempfile::tempdir().unwrap(),
            clock: Clock::manual(UnixMillis(1_800_000_000_000)),
            members: Mutex::default(),
            connected: Mutex::default(),
        })
    }

    /// Creates a directory, and returns its path.
    pub(super) fn directory(&self, name: &str) -> PathBuf {
        let path = self.root.path().join(name);
        fs::create_dir_all(&path).unwrap();
        path
    }

    /// Creates a store, and returns its URI.
    pub(super) fn store(&self, name: &str) -> String {
        format!("file://{}", self.directory(name).display())
    }

    /// Returns a `[[mount]]` table of a file, with `more` lines.
    pub(super) fn configured(&self, name: &str, store: &str, more: &str) -> Definition {
        let text = format!("name = '{name}'\nuri = '{}'\n{more}", self.store(store));
        Definition::parse(text.parse().unwrap(), MountOrigin::File).unwrap()
    }

    pub(super) fn settings(&self, address: &str) -> NodeSettings {
        let state = self.directory(address);
        let own = OwnLocations {
            mountpoint: Some(self.directory("mnt")),
            directories: vec![state.clone()],
            s3_listener: "127.0.0.1:9710".parse().unwrap(),
        };
        let upload_journal = state.join("journal");
        NodeSettings { state, upload_journal, own, via: None, is_clustered: true }
    }

    pub(super) fn context(&self) -> StoreContext {
        StoreContext::new(self.clock.clone(), Metrics::new().into(), MemoryBudget::new(8 << 20))
    }

    /// Starts the node at `address`, or starts it again with the same state directory.
    pub(super) async fn start(self: &Arc<Self>, address: &str, mounts: &[Definition]) -> Arc<Node> {
        self.start_with(address, self.settings(address), mounts).await
    }

    pub(super) async fn start_with(
        self: &Arc<Self>,
        address: &str,
        settings: NodeSettings,
        mounts: &[Definition],
    ) -> Arc<Node> {
        let context = self.context();
        let is_clustered = settings.is_clustered;
        let initial = InitialMounts::open(settings, mounts.to_vec(), context.clone()).unwrap();
        let cache = tempfile::tempdir().unwrap();
        let StoreContext { clock, metrics, memory, .. } = context;
        let pages =
            DirectoryOptions { path: cache.path().join("pages"), capacity: ByteSize(1 << 26) };
        let worker = Worker::open(WorkerParts {
            id: WorkerId(1),
            metadata: cache.path().join("meta"),
            pages: PageStoreOptions { directories: vec![pages], ..PageStoreOptions::default() },
            stores: initial.stores(),
            rules: Vec::new(),
            budget: memory.clone(),
            clock: clock.clone(),
            metrics: Arc::clone(&metrics),
        });
        let worker = worker.unwrap();
        let work = Arc::new(Work::default());
        let replicator = Replicator::new(clock.clone(), Random::seeded(1));
        let filesystem = Filesystem::new(FilesystemParts {
            mounts: initial.stores().into_iter().map(|it| it.record).collect(),
            worker: larder_protocol::wire::service::Services::of(&worker),
            rights: Arc::default(),
            budget: memory,
            clock,
            metrics,
        });
        let users = MountUsers {
            worker: worker.clone(),
            filesystem: filesystem.clone(),
            work: work.clone(),
        };
        let registry = MountRegistry::new(initial, users, &replicator);
        registry.start(Rejection::Fatal).await.unwrap();
        if is_clustered {
            let link = Arc::new(Link { site: Arc::clone(self), address: address.to_owned() });
            replicator.set_transport(link.clone());
            registry.set_peers(link);
        }
        let node = Arc::new(Node { registry, worker, filesystem, work, replicator, _cache: cache });
        self.members.lock().unwrap().insert(address.to_owned(), Arc::downgrade(&node));
        node
    }

    /// Lets only these nodes reach each other.
    pub(super) fn connect(&self, addresses: &[&str]) {
        *self.connected.lock().unwrap() = Some(addresses.iter().map(|it| (*it).into()).collect());
    }

    pub(super) fn forget(&self, address: &str) {
        self.members.lock().unwrap().remove(address);
    }

    /// Lets time pass until `is_done`.
    pub(super) async fn wait_until(&self, is_done: impl Fn() -> bool) {
        let wait = async {
            while !is_done() {
                self.clock.advance(Duration::from_secs(1));
                Clock::system().sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), wait).await.expect("the condition is met");
    }
}

impl Node {
    pub(super) async fn change(
        &self,
        verb: MountOperation,
        name: &str,
        settings: Value,
        force: bool,
    ) -> Result<MountChangeResult> {
        let name = name.to_owned();
        let settings = serde_json::from_value(settings).unwrap();
        Arc::clone(&self.registry).change(MountChangeBody { name, verb, settings, force }).await
    }

    /// Adds a shared mount.
    pub(super) async fn add(&self, name: &str, uri: &str) -> Result<MountChangeResult> {
        self.change(MountOperation::Add, name, json!({ "uri": uri, "shared": true }), false).await
    }

    pub(super) async fn set(&self, name: &str, settings: Value) -> Result<MountChangeResult> {
        self.change(MountOperation::Set, name, settings, false).await
    }

    pub(super) async fn remove(&self, name: &str) -> Result<MountChangeResult> {
        self.change(MountOperation::Remove, name, json!({}), false).await
    }

    /// Returns the mount that the client serves. The worker must have it exactly if the client has.
    pub(super) fn record(&self, name: &str) -> Option<MountRecord> {
        let name = MountName::new(name).unwrap();
        let record = self.filesystem.mount(&name).ok();
        assert_eq!(self.worker.storage(&name).is_ok(), record.is_some(), "{name} in the worker");
        record
    }

    /// Returns `NAME=STORE` for each mount that the client serves.
    pub(super) fn served(&self) -> Vec<String> {
        let show = |it: &MountRecord| {
            format!("{}={}", it.display_name(), it.uri.rsplit('/').next().unwrap())
        };
        self.filesystem.mounts().iter().map(show).collect()
    }
}

#[track_caller]
pub(super) fn assert_refused(result: Result<impl fmt::Debug>, why: &str) {
    let error = result.unwrap_err();
    assert!(error.to_string().contains(why), "{error}");
}

impl UnfinishedWork for Work {
    fn job_in(&self, mount: &MountRecord) -> Option<String> {
        (*self.job.lock().unwrap() == Some(mount.name.as_str())).then(|| "j1".to_owned())
    }

    fn pending_file(&self, directory: &larder_core::Path) -> Option<larder_core::Path> {
        let draft = format!("/{}/draft", (*self.upload.lock().unwrap())?).parse().unwrap();
        directory.covers(&draft).then_some(draft)
    }
}

impl Link {
    fn reach(&self, address: &str) -> Option<Arc<Node>> {
        let has_both =
            |it: &Vec<String>| it.contains(&self.address) && it.contains(&address.into());
        let is_connected = self.site.connected.lock().unwrap().as_ref().is_none_or(has_both);
        self.site.members.lock().unwrap().get(address).filter(|_| is_connected)?.upgrade()
    }

    fn member_addresses(&self) -> BTreeSet<String> {
        let members = self.site.members.lock().unwrap();
        members.keys().filter(|it| **it != self.address).cloned().collect()
    }
}

#[async_trait]
impl MountPeers for Link {
    fn seeds(&self) -> Vec<String> {
        self.member_addresses().into_iter().collect()
    }

    async fn ask_about_mounts(&self, question: &Value, _: Duration) -> Vec<(String, Value)> {
        let mut answers = Vec::new();
        for address in self.member_addresses() {
            let Some(node) = self.reach(&address) else { continue };
            let answer = node.registry.answer_peer(question.to_string().as_bytes()).await;
            answers.push((address, serde_json::from_slice(&answer.unwrap()).unwrap()));
        }
        answers
    }

    async fn ask_seeds_about_mounts(&self, question: &Value) -> Vec<(String, Value)> {
        self.ask_about_mounts(question, Duration::MAX).await
    }

    async fn wait_for_mount_reports(&self, _: &str, _: Option<String>) {}
}

#[async_trait]
impl Transport for Link {
    fn known(&self) -> Vec<Peer> {
        self.member_addresses()
            .into_iter()
            .map(|address| Peer { address, ..Peer::default() })
            .collect()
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
        let node = self.reach(address).ok_or_else(|| Error::unavailable("unreachable"))?;
        Ok(node.replicator.handle(message.clone()).await)
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}
