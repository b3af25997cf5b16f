// SPDX-License-Identifier: Apache-2.0
//! Returns freed memory to the kernel.
//!
//! mimalloc purges pages that have been free for a second, but only during later allocations.
//! Without this task, a node that goes idle after a job would stay at the job's peak memory usage.

use std::time::Duration;

use larder_core::Clock;

const PURGE_INTERVAL: Duration = Duration::from_secs(3);

/// mimalloc uses less memory and time than the system allocator for many short-lived buffers of
/// mixed sizes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// SAFETY: This is the declaration in `mimalloc.h`, and the global allocator links the library. The
// function has no precondition, and any thread may call it.
#[expect(unsafe_code, reason = "the mimalloc crate does not wrap this function")]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Periodically purges free pages, until the future is dropped.
pub(crate) async fn purge_freed_memory(clock: Clock) {
    loop {
        clock.tick(PURGE_INTERVAL).await;
        mi_collect(true);
    }
}
