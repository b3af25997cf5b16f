// SPDX-License-Identifier: Apache-2.0
//! Starts the entries of a batch concurrently, and returns them in order.
//!
//! Each entry is first polled in place. A cached entry is then complete, so a warm batch is read
//! one entry at a time, without a task, into a buffer that is still in the CPU's cache. An entry
//! that has to wait moves to a task, where it progresses even while the client is slow, and the
//! entries after it are started too.
//!
//! The window is refilled when it is half empty, and not after each entry, so that many entries
//! share one request to a peer.

use std::{
    collections::VecDeque,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use futures::FutureExt;
use larder_core::{Error, MemoryLease, Result, TaskKind, request::inherit};
use larder_protocol::wire::batch::BatchScope;
use tokio::{sync::oneshot, task::coop};
use tokio_util::task::AbortOnDropHandle;

use super::memory::{BatchMemory, ENTRY_BUFFER_MAX};

/// Maximum entries in progress: the default concurrency limit of a store.
const WIDTH_MAX: u64 = 128;
/// Entries in progress while their size is unknown.
const WIDTH_INITIAL: u64 = 64;
/// Entries in progress however large they are.
const WIDTH_MIN: u64 = 4;
/// The total length at which the window aims. A large file that is started long before its turn
/// only occupies a connection to the store.
const WINDOW_BYTES: u64 = 64 << 20;

/// The result of starting an entry. It may buffer [`ENTRY_BUFFER_MAX`] bytes.
pub trait BatchEntry: Send + 'static {
    /// Returns the number of bytes in the entry.
    fn length(&self) -> u64;

    /// Drops the entry's buffers and its read. The read is repeated when the entry's turn comes.
    fn suspend(&mut self);
}

/// The entries of a batch that are in progress. Dropping it cancels them.
#[derive(derive_more::Debug)]
#[debug("BatchWindow({} started)", self.started.len())]
pub struct BatchWindow<I, T> {
    memory: Arc<BatchMemory>,
    /// The entries that have not been started.
    rest: I,
    started: VecDeque<(Started<T>, Option<MemoryLease>)>,
    /// How many of the started entries had to wait.
    waiting: usize,
    /// A moving average of the entries' lengths.
    length: u64,
}

enum Started<T> {
    Ready(T),
    Task {
        task: AbortOnDropHandle<T>,
        /// Dropped when it is the entry's turn.
        turn: oneshot::Sender<()>,
        has_waited: bool,
    },
}

impl<I, T> BatchWindow<I, T>
where
    I: Iterator<Item: Future<Output = T> + Send + 'static>,
    T: BatchEntry,
{
    pub(crate) fn new(memory: Arc<BatchMemory>, entries: I) -> Self {
        let length = WINDOW_BYTES / WIDTH_INITIAL;
        Self { memory, rest: entries, started: VecDeque::new(), waiting: 0, length }
    }

    /// Returns the next entry, or `None` after the last. Not cancel-safe.
    ///
    /// Fails with `Internal` if the entry's task was aborted.
    pub async fn next(&mut self) -> Result<Option<T>> {
        // Let other tasks run during a long warm batch.
        coop::consume_budget().await;
        if self.started.is_empty() {
            self.start(None);
        }
        let width = (WINDOW_BYTES / self.length.max(1)).clamp(WIDTH_MIN, WIDTH_MAX) as usize;
        if self.waiting > 0 && self.started.len() <= width / 2 {
            while self.started.len() < width
                && let Some(slot) = self.memory.try_slot(self.started.len())
                && self.start(Some(slot))
            {}
        }
        let Some((first, _slot)) = self.started.pop_front() else { return Ok(None) };
        let entry = match first {
            Started::Ready(entry) => entry,
            Started::Task { task, turn, has_waited } => {
                drop(turn);
                self.waiting -= usize::from(has_waited);
                let aborted = |error| Error::internal("a read was aborted").with_source(error);
                task.await.map_err(aborted)?
            }
        };
        self.length = self.length - self.length / 4 + entry.length() / 4;
        Ok(Some(entry))
    }

    /// Starts the next entry. Returns whether there was one.
    fn start(&mut self, slot: Option<MemoryLease>) -> bool {
        let Some(entry) = self.rest.next() else { return false };
        let mut entry = Box::pin(BatchScope::run(entry));
        // Unconstrained, or a warm entry would look like a miss when this task is due to yield.
        let first =
            coop::unconstrained(&mut entry).poll_unpin(&mut Context::from_waker(Waker::noop()));
        let started = match first {
            // A large entry keeps its read open, so it must be able to give that up.
            Poll::Ready(entry) if slot.is_some() && entry.length() > ENTRY_BUFFER_MAX => {
                self.spawn(std::future::ready(entry), false)
            }
            Poll::Ready(entry) => Started::Ready(entry),
            Poll::Pending => self.spawn(entry, true),
        };
        self.started.push_back((started, slot));
        true
    }

    /// Completes an entry in a task, which holds it until its turn.
    fn spawn(
        &mut self,
        entry: impl Future<Output = T> + Send + 'static,
        has_waited: bool,
    ) -> Started<T> {
        let memory = Arc::clone(&self.memory);
        let (turn, its_turn) = oneshot::channel();
        let task = TaskKind::Request.spawn(inherit(async move {
            let mut entry = entry.await;
            tokio::select! {
                biased;
                _ = its_turn => {}
                () = memory.pressure() => entry.suspend(),
            }
            entry
        }));
        self.waiting += usize::from(has_waited);
        Started::Task { task: AbortOnDropHandle::new(task), turn, has_waited }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use larder_core::{Clock, MemoryBudget};
    use tokio::sync::Notify;

    use super::*;

    struct Numbered(u64);

    impl BatchEntry for Numbered {
        fn length(&self) -> u64 {
            1
        }

        fn suspend(&mut self) {}
    }

    /// Returns how many of 1,000 entries are started while entry `slow` waits.
    async fn started_behind(slow: u64, memory: &Arc<BatchMemory>) -> u64 {
        let started = Arc::new(AtomicU64::new(0));
        let release = Arc::new(Notify::new());
        let entries = (0..1_000).map(|number| {
            started.fetch_add(1, Ordering::Relaxed);
            let release = Arc::clone(&release);
            async move {
                if number == slow {
                    release.notified().await;
                }
                Numbered(number)
            }
        });
        let mut window = BatchWindow::new(Arc::clone(memory), entries);
        let mut behind = 0;
        for number in 0..1_000 {
            let mut next = std::pin::pin!(coop::unconstrained(window.next()));
            if number == slow {
                assert_eq!(started.load(Ordering::Relaxed), slow, "warm entries start one by one");
                assert!(futures::poll!(&mut next).is_pending());
                behind = started.load(Ordering::Relaxed) - slow;
                release.notify_one();
            }
            assert_eq!(next.await.expect("no abort").expect("an entry").0, number);
        }
        assert!(window.next().await.expect("no abort").is_none());
        behind
    }

    #[tokio::test]
    async fn entries_behind_a_slow_one_start_as_far_as_memory_allows() {
        let budget = MemoryBudget::new(1 << 30);
        let memory = BatchMemory::new(&budget, &Clock::system());
        assert_eq!(started_behind(0, &memory).await, WIDTH_INITIAL);
        assert_eq!(started_behind(300, &memory).await, WIDTH_MAX);
        let small = BatchMemory::new(&MemoryBudget::new(16 << 20), &Clock::system());
        assert_eq!(started_behind(300, &small).await, 9, "half of 16 slots, and the first entry");
        let _others = budget.try_acquire(600 << 20).expect("free");
        assert_eq!(started_behind(300, &memory).await, 1);
    }
}
