// SPDX-License-Identifier: Apache-2.0
//! Keeps random page faults in a mapped file from fetching the kernel's *read-around*.
//!
//! For a page fault, the kernel reads a window of the mount's read-ahead size centered on the page.
//! With 4 MiB, that is four requests that look like those of a long read(2). The size is fixed for
//! the whole mount, and sequential readers need it to be large.
//!
//! But read-ahead is allowed to fail: the kernel then requests just the page that the program
//! needs. So a request is *declined* with an error if all of these hold:
//! - Its data is not cached, and it does not continue a sequential read.
//! - Its thread is blocked in a page fault. If /proc does not show that, the request is served.
//! - It cannot be the request for a single folio, whose failure the program would see.
//! - It is not part of a burst that is too long for a fault. A shorter `MADV_WILLNEED` whose thread
//!   touches the range at once looks exactly like read-around, and is declined.
//!
//! The declined pages stay in the kernel's cache without data, and are read one at a time from then
//! on. Invalidating them could hang a killed process, so if there are many,
//! a later open drops the file's kernel cache instead (`inodes`). `history` detects runs of such
//! reads, gives them read-ahead, and stops declining once one is long.
//!
//! Without root the window is 128 KiB, and nothing is declined.

mod history;
mod inodes;

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use larder_client::{FileHandle, Filesystem};
use larder_core::{ByteRange, Clock};
use parking_lot::Mutex;

use self::history::FaultHistory;
pub(crate) use self::inodes::DeclinedInodes;
use crate::process::{ProcessTask, ThreadState};

/// A smaller file is covered by two windows.
const FILE_LENGTH_MIN: u64 = 8 << 20;
/// Only a longer request can start the declining.
const LONG_REQUEST: u64 = 256 << 10;
/// A request up to this length costs about as much as its one page, and is never declined.
const SHORT_REQUEST: u64 = 64 << 10;
/// The length from which a stream counts as sequential, unless requests are being declined.
const STREAM_MIN: u64 = 256 << 10;
/// A run of this length ends the declining. So does a stream of twice this length, which is more
/// than one window.
const RUN_MAX: u64 = 3 << 20;
/// The limit for a slice of a tensor, which is known to end soon.
const SLICE_MAX: u64 = 64 << 20;
/// A thread blocks right after it has sent its requests, unless it is preempted.
const BLOCK_POLL_INTERVAL: Duration = Duration::from_millis(1);
const BLOCK_WAIT_MAX: Duration = Duration::from_millis(100);
/// A thread that has used this much CPU time without blocking is not in a page fault.
const BLOCK_CPU_MAX: Duration = Duration::from_millis(5);

/// What to do with a read request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadDecision {
    Serve,
    /// Serve it, and on a cache miss fetch exactly this many more bytes.
    ServeWithAhead(u64),
    Decline,
}

/// The page faults seen through one open file.
#[derive(Debug, Default)]
pub(crate) struct FaultFilter {
    /// Whether requests are being declined. Changed only while `history` is locked.
    is_declining: AtomicBool,
    history: Mutex<FaultHistory>,
}

impl FaultFilter {
    /// Returns whether the request needs [`Self::decide`]. Takes no lock.
    pub(crate) fn applies_to(&self, range: ByteRange) -> bool {
        self.is_declining() || (range.length() > LONG_REQUEST && !may_be_one_folio(range))
    }

    /// Decides whether to serve a request that `thread` has sent through the page cache.
    pub(crate) async fn decide(
        &self,
        filesystem: &Filesystem,
        handle: &FileHandle,
        thread: ProcessTask,
        range: ByteRange,
    ) -> ReadDecision {
        let is_declining = self.is_declining();
        let run_max = if is_declining && handle.is_in_tensor_slice() { SLICE_MAX } else { RUN_MAX };
        if range.length() <= SHORT_REQUEST {
            let ahead = self.update(|history| history.record_page_read(range, run_max));
            return ReadDecision::ServeWithAhead(ahead);
        }
        let stream_min = if is_declining { 2 * run_max } else { STREAM_MIN };
        if handle.is_expected(range, stream_min) {
            if is_declining {
                self.update(FaultHistory::pause);
            }
            return ReadDecision::Serve;
        }
        if may_be_one_folio(range) {
            return ReadDecision::ServeWithAhead(0);
        }
        if handle.status().length < FILE_LENGTH_MIN
            || is_shared_library(handle.path().key.name())
            || filesystem.handles().is_cached(handle, range).await
            || self.update(FaultHistory::skips_request)
        {
            return ReadDecision::Serve;
        }
        self.update(|history| history.record_long_request(range));
        // A running thread may have triggered more read-ahead by touching a declined page.
        let state = blocked_state(filesystem.clock(), thread, !is_declining).await;
        if !(state == ThreadState::InPageFault || (is_declining && state == ThreadState::Running)) {
            self.update(FaultHistory::pause);
            return ReadDecision::Serve;
        }
        if self.update(FaultHistory::try_decline) {
            ReadDecision::Decline
        } else {
            ReadDecision::Serve
        }
    }

    fn is_declining(&self) -> bool {
        self.is_declining.load(Ordering::Relaxed)
    }

    fn update<T>(&self, change: impl FnOnce(&mut FaultHistory) -> T) -> T {
        let mut history = self.history.lock();
        let result = change(&mut history);
        self.is_declining.store(history.is_declining(), Ordering::Relaxed);
        result
    }
}

/// A folio's size is a power of two and its offset a multiple of its size. The end of the file may
/// cut the request for a folio short.
fn may_be_one_folio(range: ByteRange) -> bool {
    range.start.is_multiple_of(range.length().next_power_of_two())
}

/// Code is faulted in at random, but so much of it that read-around pays off.
fn is_shared_library(name: &str) -> bool {
    name.ends_with(".so") || name.contains(".so.")
}

/// Returns the state of `thread`, if `waits` only once it has blocked or is evidently computing.
async fn blocked_state(clock: &Clock, thread: ProcessTask, waits: bool) -> ThreadState {
    let poll = async {
        let mut first_cpu_time = None;
        loop {
            // In this order, the thread is still running after it has used the CPU time.
            let sample = tokio::task::spawn_blocking(move || (thread.cpu_time(), thread.state()));
            let Ok((cpu_time, state)) = sample.await else { return ThreadState::Other };
            let used = cpu_time.saturating_sub(*first_cpu_time.get_or_insert(cpu_time));
            if !waits || state != ThreadState::Running || used >= BLOCK_CPU_MAX {
                return state;
            }
            clock.sleep(BLOCK_POLL_INTERVAL).await;
        }
    };
    clock.timeout(BLOCK_WAIT_MAX, poll).await.unwrap_or(ThreadState::Running)
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use larder_core::UnixMillis;

    use super::*;

    #[tokio::test]
    async fn a_computing_thread_is_not_waited_for() {
        let path = std::fs::read_link("/proc/thread-self").unwrap();
        let thread = ProcessTask(path.file_name().unwrap().to_str().unwrap().parse().unwrap());
        let clock = Clock::manual(UnixMillis(0));
        let mut state = pin!(blocked_state(&clock, thread, true));
        while state.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            let until = thread.cpu_time() + 2 * BLOCK_CPU_MAX;
            assert!((0..1_000_000).any(|_| thread.cpu_time() >= until), "no CPU time is shown");
            clock.advance(BLOCK_POLL_INTERVAL);
        }
        assert!(clock.elapsed() < BLOCK_WAIT_MAX);
    }

    #[test]
    fn no_folio_can_start_the_declining() {
        let filter = FaultFilter::default();
        for size in (12..=21).map(|order| 1_u64 << order) {
            for length in [size, size / 2 + 1, size / 4] {
                assert!(may_be_one_folio(ByteRange::new(7 * size, 7 * size + length)));
                assert!(!filter.applies_to(ByteRange::new(7 * size, 7 * size + length)));
            }
        }
        assert!(filter.applies_to(ByteRange::new(4096, 4096 + (1 << 20))));
    }
}
