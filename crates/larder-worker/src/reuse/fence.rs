// SPDX-License-Identifier: Apache-2.0
//! Lets a purge stop writes and fetches from caching further pages. The transfers continue.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use larder_core::{Error, Path, Result};
use parking_lot::{Condvar, Mutex};

/// How long a purge waits for queued pages to be written to disk.
const DISK_WAIT_MAX: Duration = Duration::from_secs(30);

/// The fences of all writes, open uploads and fetches that cache their bytes.
#[derive(Debug, Default)]
pub(crate) struct Fences(Mutex<Vec<Weak<Fence>>>);

/// Lets a purge stop one transfer from caching pages. Counts its queued pages, and admits no more
/// once it is closed.
#[derive(Debug)]
pub(crate) struct Fence {
    path: Path,
    state: Mutex<FenceState>,
    written: Condvar,
}

#[derive(Debug, Default)]
struct FenceState {
    queued: usize,
    is_closed: bool,
}

/// Guard for a page that has passed the fence; held until the page is written.
pub(crate) struct QueuedPage(Arc<Fence>);

impl Fences {
    pub(crate) fn add(&self, path: &Path) -> Arc<Fence> {
        let (state, written) = Default::default();
        let fence = Arc::new(Fence { path: path.clone(), state, written });
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|fence| fence.strong_count() > 0);
            // Leave room, so that a nearly full list is not scanned for each new fence.
            let live = all.len();
            all.reserve(live);
        }
        all.push(Arc::downgrade(&fence));
        fence
    }

    /// Closes the fences of all transfers at or below `path`, and blocks until their queued pages
    /// are written.
    pub(crate) fn close(&self, path: &Path) -> Result<()> {
        let all = self.0.lock().clone();
        for fence in all.iter().filter_map(Weak::upgrade).filter(|it| path.covers(&it.path)) {
            let mut state = fence.state.lock();
            state.is_closed = true;
            if fence
                .written
                .wait_while_for(&mut state, |it| it.queued > 0, DISK_WAIT_MAX)
                .timed_out()
            {
                return Err(Error::unavailable(
                    "a cache directory is not responding; check its disk",
                ));
            }
        }
        Ok(())
    }
}

impl Fence {
    /// Admits one page, or returns `None` if the file has been purged.
    pub(crate) fn admit(self: &Arc<Self>) -> Option<QueuedPage> {
        let mut state = self.state.lock();
        (!state.is_closed).then(|| {
            state.queued += 1;
            QueuedPage(Arc::clone(self))
        })
    }

    /// Closes a fence that has admitted nothing yet.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
    }
}

impl Drop for QueuedPage {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.queued -= 1;
        if state.is_closed {
            self.0.written.notify_all();
        }
    }
}
