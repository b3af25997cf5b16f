// SPDX-License-Identifier: Apache-2.0
//! Simulated time. It jumps to the next timer once no task or thread has anything to do.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use larder_core::Clock;
use tokio::{
    runtime::{Builder, Runtime},
    sync::{Notify, oneshot},
    task::JoinHandle,
};

use crate::world::START;

/// The longest step while a program waits. It may be waiting for a timer of the product.
const BUSY_STEP: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Timer {
    pub(super) clock: Clock,
    /// The sleepers by their deadline and their number.
    sleepers: Mutex<BTreeMap<(Duration, u64), oneshot::Sender<()>>>,
    sleeps: AtomicU64,
    /// The calls of programs that are in progress.
    pub(super) calls: AtomicUsize,
    is_idle: Notify,
    blocking_threads: AtomicUsize,
    /// Whether a blocking thread has ended, and so may have woken a task.
    has_news: AtomicBool,
}

impl Timer {
    /// Returns the timer, and a runtime whose blocking threads end with their work, so that they
    /// can be counted.
    pub(super) fn new() -> (Arc<Self>, Runtime) {
        let (sleepers, sleeps, calls, is_idle, blocking_threads, has_news) = Default::default();
        let clock = Clock::manual(START);
        let timer =
            Arc::new(Self { clock, sleepers, sleeps, calls, is_idle, blocking_threads, has_news });
        let [on_start, on_stop, on_park] = [&timer; 3].map(Arc::clone);
        let runtime = Builder::new_current_thread()
            .thread_keep_alive(Duration::ZERO)
            .thread_name_fn(move || {
                on_start.blocking_threads.fetch_add(1, SeqCst);
                "blocking".into()
            })
            .on_thread_stop(move || {
                on_stop.has_news.store(true, SeqCst);
                on_stop.blocking_threads.fetch_sub(1, SeqCst);
            })
            .on_thread_park(move || on_park.is_idle.notify_one())
            .build();
        (timer, runtime.expect("a runtime without I/O can be built"))
    }

    /// Returns the time since the start of the simulation.
    pub(super) fn now(&self) -> Duration {
        self.clock.now().since(START)
    }

    pub(super) async fn sleep(&self, time: Duration) {
        let (wake, woken) = oneshot::channel();
        let key = (self.now() + time, self.sleeps.fetch_add(1, SeqCst));
        self.sleepers.lock().expect("no holder panics").insert(key, wake);
        _ = woken.await;
    }

    /// Moves the time on until all `tasks` have ended. `run_disks` does the nodes' disk work, and
    /// returns whether there was any.
    pub(super) async fn drive(&self, mut tasks: Vec<JoinHandle<()>>, run_disks: impl Fn() -> bool) {
        while let Some(task) = tasks.last() {
            if task.is_finished() {
                tasks.pop().expect("there is one").await.expect("no program panics");
                continue;
            }
            self.is_idle.notified().await;
            let has_threads = self.blocking_threads.load(SeqCst) > 0;
            if has_threads {
                std::thread::yield_now();
            }
            if !(run_disks() | self.has_news.swap(false, SeqCst) | has_threads) {
                self.step();
            }
        }
    }

    fn step(&self) {
        let mut sleepers = self.sleepers.lock().expect("no holder panics");
        let next = sleepers
            .first_key_value()
            .map(|((deadline, _), _)| deadline.saturating_sub(self.now()));
        let longest = if self.calls.load(SeqCst) > 0 { BUSY_STEP } else { Duration::MAX };
        self.clock.advance(next.unwrap_or(BUSY_STEP).min(longest));
        while let Some(due) = sleepers.first_entry()
            && let (deadline, _) = *due.key()
            && deadline <= self.now()
        {
            _ = due.remove().send(());
        }
    }
}
