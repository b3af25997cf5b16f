// SPDX-License-Identifier: Apache-2.0
//! The process that serves a node's mount: a real file system, client and worker.
//!
//! A crash copies the mount journal and hides the staging directory, so that no destructor changes
//! what the next process finds.

use std::{
    cell::{Cell, Ref, RefCell},
    fs::{self, File},
    future::poll_fn,
    path::{Path, PathBuf},
    pin::pin,
    sync::{Arc, atomic::Ordering::SeqCst},
    task::Poll,
    time::{Duration, SystemTime},
};

use larder_async_trait::async_trait;
use larder_client::{Filesystem, FilesystemParts, Grant, write::WriteRequest};
use larder_coordination::LockService;
use larder_core::{
    ByteSize, Clock, Error, MemoryBudget, Metrics, MountName, Random, Result, StoreKind,
};
use larder_pages::{DirectoryOptions, PageStoreOptions};
use larder_protocol::{mounts::MountRecord, wire::service::Services};
use larder_staging::mount_journal::{MountJournal, Records};
use larder_ufs::mount::MountedStore;
use larder_vfs::{Request, RequestId, Vfs, VfsParts, WriteBackPolicy};
use larder_worker::{OpenedMount, Worker, WorkerParts};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::{Notify, SetOnce},
};

use crate::{
    cluster::{Activity, NodeIndex},
    kernel_caches::KernelCaches,
    kill_switch::KillSwitch,
    peers::{Endpoint, Link, Network, id},
    step::{Content, Name},
    store::{Connection, Store, key},
};

pub(crate) const MOUNT: &str = "lake";

/// The server of a mount, across its crashes.
pub(crate) struct Server {
    pub(crate) staging: PathBuf,
    pub(crate) caches: Arc<KernelCaches>,
    /// Whether the next process adopts the mount after a crash.
    pub(crate) keeps_mount: Cell<bool>,
    /// The time between a crash and the next process.
    pub(crate) downtime: Cell<Duration>,
    /// Whether a crash has ended the mount that the kernel knows.
    pub(crate) has_lost_mount: Cell<bool>,
    /// Where the next process takes the store to be.
    pub(crate) uri: Cell<&'static str>,
    pub(crate) kill_switch: Arc<KillSwitch>,
    node: NodeIndex,
    store: Arc<Store>,
    network: Arc<Network>,
    clock: Clock,
    directory: PathBuf,
    requests: Cell<u64>,
    /// Whether a request of the kernel is running, and whether it must end in a crash.
    is_serving: Cell<bool>,
    must_crash: Cell<bool>,
    process: RefCell<Option<Process>>,
}

struct Process {
    runtime: Runtime,
    is_idle: Arc<Notify>,
    connection: Arc<Connection>,
    worker: Arc<Worker>,
    vfs: Arc<Vfs>,
}

/// Chooses write-back for all files.
#[derive(Debug)]
struct Everywhere;

#[async_trait]
impl WriteBackPolicy for Everywhere {
    async fn covers(&self, _file: &larder_core::Path) -> bool {
        true
    }

    fn everywhere(self: Arc<Self>) -> Arc<dyn WriteBackPolicy> {
        self
    }
}

impl Server {
    /// Returns a server that has no process before [`Server::remount`].
    pub(crate) fn new(
        node: NodeIndex,
        store: &Arc<Store>,
        network: &Arc<Network>,
        clock: &Clock,
        directory: PathBuf,
        disk: &Path,
    ) -> Self {
        Self {
            staging: disk.join("staging"),
            caches: Arc::new(KernelCaches::new(store.settings.kernel, clock.clone())),
            keeps_mount: true.into(),
            downtime: Duration::ZERO.into(),
            has_lost_mount: false.into(),
            uri: "memory://lake".into(),
            kill_switch: Arc::default(),
            node,
            store: Arc::clone(store),
            network: Arc::clone(network),
            clock: clock.clone(),
            directory,
            requests: 0.into(),
            is_serving: false.into(),
            must_crash: false.into(),
            process: None.into(),
        }
    }

    /// Ends the process, and mounts afresh.
    pub(crate) fn remount(&self) {
        self.kill();
        self.spawn(MountJournal::create(1).expect("there is memory"), None);
    }

    /// Ends the process at once, and starts the next one.
    pub(crate) fn crash(&self) {
        self.restart(self.snapshot());
    }

    /// Returns whether a store request waits for a crash.
    pub(crate) fn wants_crash(&self) -> bool {
        self.process().connection.wants_crash.load(SeqCst)
    }

    /// Like [`Server::wants_crash`], and the crash then happens.
    pub(crate) fn crash_if_due(&self) -> bool {
        let is_due = self.wants_crash();
        match (is_due, self.is_serving.get()) {
            (true, true) => self.must_crash.set(true),
            (true, false) => self.crash(),
            (false, _) => {}
        }
        is_due
    }

    /// Puts the state of the process out of its reach, and returns its journal.
    fn snapshot(&self) -> File {
        fs::rename(&self.staging, self.hidden()).expect("the staging directory exists");
        self.kill_switch.kill();
        self.kill_switch.journal()
    }

    fn hidden(&self) -> PathBuf {
        self.staging.with_extension("hidden")
    }

    fn restart(&self, journal: File) {
        let end = if self.keeps_mount.get() { "" } else { ", and loses its mount" };
        self.store.lock().trace.push(format!("    n{} crashes{end}", self.node));
        self.store.lock().schedule.has_crashed = true;
        self.clock.advance(self.downtime.get());
        if !self.keeps_mount.get() {
            self.has_lost_mount.set(true);
            return self.remount();
        }
        let mounted = self.vfs().mounted();
        self.caches.keep_backing_files_during(|| self.kill());
        let (journal, records) = MountJournal::open(journal.into()).expect("the journal is intact");
        self.spawn(journal, Some((mounted, records)));
    }

    /// Serves a request of `thread`. After a crash it is resent.
    pub(crate) async fn request<T>(
        &self,
        thread: u32,
        call: impl AsyncFn(&Arc<Vfs>, Request) -> Result<T>,
    ) -> Result<T> {
        self.requests.update(|it| it + 2);
        let mut request = Request { thread, user: 0, group: 0, id: RequestId(self.requests.get()) };
        while !self.has_lost_mount.get() {
            let vfs = self.vfs();
            let runtime = self.process().runtime.handle().clone();
            let mut work = Box::pin(call(&vfs, request));
            self.is_serving.set(true);
            let served = poll_fn(|context| {
                if self.is_frozen() {
                    return Poll::Pending;
                }
                let _entered = runtime.enter();
                let must_crash = self.must_crash.take();
                if must_crash { Poll::Ready(None) } else { work.as_mut().poll(context).map(Some) }
            })
            .await;
            self.is_serving.set(false);
            // Dropping an unfinished call would change the journal.
            let journal = served.is_none().then(|| self.snapshot());
            drop(work);
            let is_lost = self.store.lock().loses_reply() || self.kill_switch.has_killed();
            match served {
                Some(result) if !is_lost => {
                    vfs.answered(request);
                    return result;
                }
                served => drop((served, vfs)),
            }
            self.restart(journal.unwrap_or_else(|| self.snapshot()));
            // Time passes only once the other writers have done what they can.
            if !self.downtime.get().is_zero() {
                self.clock.sleep(Duration::from_millis(1)).await;
            }
            request.id = request.id.resent();
        }
        Err(Error::unavailable("the mount is gone"))
    }

    /// Replaces or removes a file through the client, as another front end would.
    pub(crate) async fn change_on_client(
        &self,
        name: Name,
        content: Option<Content>,
    ) -> Result<()> {
        let path = larder_core::Path::new(mount_name(), key(name));
        let grant = Grant::internal();
        let change = async move |Endpoint { files, .. }| {
            let Some(content) = content else { return files.remove(&grant, path).await };
            let request = WriteRequest {
                path,
                length: content.length as u64,
                body: Box::pin(futures::stream::iter([Ok(content.bytes().into())])),
                attributes: Default::default(),
                only_if: None,
                is_bulk: false,
            };
            files.write(&grant, request).await.map(drop)
        };
        self.network.call(self.node, change).await
    }

    pub(crate) fn vfs(&self) -> Arc<Vfs> {
        Arc::clone(&self.process().vfs)
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.network.is_frozen(self.node)
    }

    /// Runs the tasks of the process until all of them wait.
    pub(crate) fn run_tasks(&self) {
        let Process { runtime, is_idle, .. } = &*self.process();
        runtime.block_on(async {
            // A notification may be left from the last run.
            _ = futures::poll!(pin!(is_idle.notified()));
            is_idle.notified().await;
        });
    }

    /// Writes the queued pages to the cache, and returns whether there were any.
    pub(crate) fn run_fills(&self) -> bool {
        let process = self.process();
        let _entered = process.runtime.enter();
        process.worker.run_fills()
    }

    fn process(&self) -> Ref<'_, Process> {
        Ref::map(self.process.borrow(), |it| it.as_ref().expect("a process is running"))
    }

    fn kill(&self) {
        let Some(process) = self.process.take() else { return };
        _ = process.connection.closed.set(());
        let endpoint = self.network.endpoints()[self.node].take();
        drop((endpoint, process));
        _ = fs::rename(self.hidden(), &self.staging);
        self.network.activity.report_news();
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.network.size > 1
    }

    fn spawn(&self, journal: MountJournal, adopted: Option<(SystemTime, Records)>) {
        let is_idle = Arc::new(Notify::new());
        let runtime = new_runtime(&self.network.activity, Arc::clone(&is_idle));
        let entered = runtime.enter();
        let connection = Arc::new(Connection {
            store: Arc::clone(&self.store),
            node: self.node,
            wants_crash: false.into(),
            closed: SetOnce::new(),
        });
        self.kill_switch.arm(&connection, &journal);
        let endpoint = self.open_node(&connection);
        let exchange = endpoint.locks.unsaved_exchange();
        exchange.iter().for_each(|it| it.carry_barriers(&endpoint.files));
        let vfs = Vfs::new(VfsParts {
            filesystem: Arc::clone(&endpoint.files),
            runtime: runtime.handle().clone(),
            kernel: Arc::clone(&self.caches) as _,
            journal,
            root: None,
            uid: None,
            gid: None,
            device: "0:0".into(),
            is_writable: true,
            mounted: adopted.as_ref().map(|(mounted, _)| *mounted),
            staging: Some(self.staging.clone()),
            keep_free_percent: 0,
            key: None,
            owners: Default::default(),
            allows_others: false,
            is_id_mappable: false,
            locks: Arc::clone(&endpoint.locks),
            is_shared: self.is_shared(),
            trash: None,
            write_back: self.store.settings.has_write_back.then(|| Arc::new(Everywhere) as _),
        })
        .expect("the staging directory is usable");
        let recovery =
            adopted.map_or_else(|| vfs.recover(), |(_, mut records)| vfs.adopt(&mut records));
        if !self.kill_switch.has_killed() {
            vfs.start(recovery.expect("the mount can be adopted"));
        }
        exchange.iter().for_each(|it| it.begin_answering(&endpoint.files));
        drop(entered);
        let worker = Arc::clone(&endpoint.worker);
        self.network.endpoints()[self.node] = Some(endpoint);
        self.process.replace(Some(Process { runtime, is_idle, connection, worker, vfs }));
    }

    fn open_node(&self, connection: &Arc<Connection>) -> Endpoint {
        let record = MountRecord {
            bucket: None,
            name: mount_name(),
            uri: self.uri.get().into(),
            endpoint: None,
            freshness: self.store.settings.freshness,
            is_freshness_chosen: true,
            kind: StoreKind::Objects,
            store_decides: None,
            is_shared: true,
            is_writable: true,
            stale_if_error: None,
            is_requester_paid: false,
            prices: None,
        };
        let budget = MemoryBudget::new(64 << 20);
        let metrics = Arc::new(Metrics::new());
        let cache =
            DirectoryOptions { path: self.directory.join("cache"), capacity: ByteSize(64 << 20) };
        let storage = MountedStore::bare(Arc::clone(connection) as _);
        let worker = Worker::open(WorkerParts {
            id: id(self.node),
            metadata: self.directory.join("meta"),
            pages: PageStoreOptions { directories: vec![cache], fill_threads: 0, ..<_>::default() },
            stores: vec![OpenedMount { record: record.clone(), storage }],
            rules: Vec::new(),
            budget: budget.clone(),
            clock: self.clock.clone(),
            metrics: Arc::clone(&metrics),
        })
        .expect("the previous process has released the directories");
        let locks = Arc::<LockService>::default();
        if self.network.size > 1 {
            let network = Arc::clone(&self.network);
            let connection = Arc::clone(connection);
            let link = Arc::new(Link { network, connection });
            worker.set_peers(Arc::clone(&link) as _);
            locks.connect(link, self.clock.clone(), Random::new());
            tokio::spawn(worker.keep_peers_consistent());
        }
        let files = Filesystem::new(FilesystemParts {
            mounts: vec![record],
            worker: Services::of(&worker),
            rights: Arc::default(),
            budget,
            clock: self.clock.clone(),
            metrics,
        });
        files.set_claims(&(Arc::clone(&locks) as _));
        Endpoint { runtime: Handle::current(), worker, files, locks }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Builds a runtime whose blocking threads end with their work, so that they can be counted.
fn new_runtime(activity: &Arc<Activity>, is_idle: Arc<Notify>) -> Runtime {
    let [start, stop] = [activity; 2].map(Arc::clone);
    let mut builder = Builder::new_current_thread();
    builder.enable_time().thread_keep_alive(Duration::ZERO);
    // Unlike `on_thread_start`, this is called before the thread that spawns it goes on.
    builder.thread_name_fn(move || {
        start.on_thread_start();
        "blocking".into()
    });
    builder.on_thread_stop(move || stop.on_thread_stop());
    builder.on_thread_park(move || is_idle.notify_one());
    builder.build().expect("a runtime without I/O can be built")
}

fn mount_name() -> MountName {
    MountName::from_user_input(MOUNT).expect("the name is valid")
}
