// SPDX-License-Identifier: Apache-2.0
//! The nodes on one store and one manual clock, and the loop that runs them.
//!
//! The nodes run until all of their tasks and threads wait. Only then does a held store request go
//! on, and only if there is none does time pass.

use std::{
    cell::Cell,
    fs,
    pin::pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
    time::Duration,
};

use larder_core::{Clock, UnixMillis};
use larder_doubles::MemoryStore;
use tempfile::TempDir;

use crate::{disk::Disk, peers::Network, server::Server, step::Settings, store::Store};

/// The index of a node.
pub(crate) type NodeIndex = usize;

pub(crate) const NODES_MAX: usize = 3;
/// The number of nodes in a race.
pub(crate) const RACING_NODES: usize = 2;
/// The resolution of timers. It gets coarser in a long wait.
const TICK: Duration = Duration::from_millis(100);
/// The longest clock step: shorter than the lease of a claim, which must not expire.
const TICK_MAX: Duration = Duration::from_secs(3);
/// Calls that take longer hang.
pub(crate) const CALL_TIME_MAX: Duration = Duration::from_secs(300);
/// A thread that outlasts this many pauses in real time is taken to wait for a timer or the store.
const THREAD_PAUSES_MAX: u32 = 200;
const THREAD_PAUSE: Duration = Duration::from_micros(500);

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Rc<Server>>,
    pub(crate) store: Arc<Store>,
    pub(crate) network: Arc<Network>,
    pub(crate) clock: Clock,
    /// The longest step of the clock. A node takes one of over 250 ms for a freeze.
    pub(crate) tick_max: Cell<Duration>,
    /// The staging disk of all nodes.
    pub(crate) disk: Disk,
    activity: Arc<Activity>,
    _directory: TempDir,
}

/// Tells when no node has anything to do.
#[derive(Debug)]
pub(crate) struct Activity {
    threads: AtomicUsize,
    /// Whether something may have woken a task since the nodes last ran.
    has_news: AtomicBool,
    driver: Thread,
}

impl Cluster {
    pub(crate) fn start(settings: Settings) -> Self {
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let directory = directory.expect("a temporary directory can be created");
        // Recovery compares it with the times of staged files, so it must be in the real past.
        let clock = Clock::manual(UnixMillis(1_700_000_000_000));
        let disk = Disk::new(directory.path());
        let activity = Arc::new(Activity {
            threads: 0.into(),
            has_news: false.into(),
            driver: thread::current(),
        });
        let objects = MemoryStore::new("lake", clock.clone());
        let store = Arc::new(Store::new(objects, settings, Arc::clone(&activity)));
        let network = Arc::new(Network::new(settings.nodes, Arc::clone(&activity), clock.clone()));
        let start = |node: NodeIndex| {
            let [state, staging] =
                [directory.path(), &disk.path].map(|it| it.join(node.to_string()));
            fs::create_dir(&state).and(fs::create_dir(&staging)).expect("the directories are new");
            // A writer can take over a cache file only on the same file system.
            let staging = if settings.kernel.has_passthrough { state.clone() } else { staging };
            Rc::new(Server::new(node, &store, &network, &clock, state, &staging))
        };
        let nodes: Vec<_> = (0..settings.nodes).map(start).collect();
        nodes.iter().for_each(|node| node.remount());
        let tick_max = Cell::new(TICK_MAX);
        Self { nodes, store, network, clock, tick_max, disk, activity, _directory: directory }
    }

    /// Runs the nodes until `work` is done.
    pub(crate) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.run_for(CALL_TIME_MAX, work).expect("a call hangs")
    }

    /// Lets the background work run.
    pub(crate) fn wait(&self, time: Duration) {
        self.run_for(time, std::future::pending::<()>());
    }

    /// Runs the nodes until `work` is done, or they are idle after `time`.
    pub(crate) fn run_for<T>(&self, time: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let start = self.clock.elapsed();
        let waker = Waker::from(Arc::clone(&self.activity));
        let mut pauses = 0;
        let mut step = TICK;
        loop {
            if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(result);
            }
            self.running().for_each(|node| node.run_tasks());
            // A thread reports news before it is no longer counted.
            let has_threads = self.activity.threads.load(SeqCst) > 0;
            if self.activity.has_news.swap(false, SeqCst) {
                continue;
            }
            if has_threads && pauses < THREAD_PAUSES_MAX {
                pauses += 1;
                thread::park_timeout(THREAD_PAUSE);
                continue;
            }
            pauses = 0;
            if self.running().any(|node| node.run_fills() || node.crash_if_due())
                || self.store.lock().schedule.release_one()
            {
                continue;
            }
            let passed = self.clock.elapsed() - start;
            if passed >= time {
                return None;
            }
            // With only long steps, the random pauses of two rivals would always end together.
            step = if step > 2 * TICK { TICK } else { TICK.max(passed / 8) };
            step = step.min(self.tick_max.get());
            self.clock.advance(step.min(time - passed));
        }
    }

    fn running(&self) -> impl Iterator<Item = &Rc<Server>> {
        self.nodes.iter().filter(|node| !node.is_frozen())
    }

    pub(crate) fn note(&self, text: String) {
        self.store.lock().trace.push(text);
    }

    /// Returns the trace so far, and then `reason`.
    pub(crate) fn report(&self, reason: &str) -> String {
        format!("{:?}\n{}\n{reason}", self.store.settings, self.store.lock().trace.join("\n"))
    }
}

impl Activity {
    /// Has the nodes run again before anything else happens.
    pub(crate) fn report_news(&self) {
        self.has_news.store(true, SeqCst);
        self.driver.unpark();
    }

    pub(crate) fn on_thread_start(&self) {
        self.threads.fetch_add(1, SeqCst);
    }

    pub(crate) fn on_thread_stop(&self) {
        self.has_news.store(true, SeqCst);
        self.threads.fetch_sub(1, SeqCst);
        self.driver.unpark();
    }
}

impl Wake for Activity {
    fn wake(self: Arc<Self>) {
        self.report_news();
    }
}
