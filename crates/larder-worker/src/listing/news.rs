// SPDX-License-Identifier: Apache-2.0
//! When this node last learnt something new below a directory. It takes no page from another node
//! that is older: that could deny what readers here have seen.
//!
//! Directories share a few places, so a time may be later than it is, and never earlier.

use std::sync::atomic::{AtomicI64, Ordering};

use larder_core::{UnixMillis, crc32c};

const PLACES: usize = 4_096;

#[derive(Debug)]
pub(crate) struct News(Box<[AtomicI64]>);

impl News {
    /// Anything may have been learnt before the start.
    pub(crate) fn since(start: UnixMillis) -> Self {
        Self((0..PLACES).map(|_| AtomicI64::new(start.0)).collect())
    }

    pub(crate) fn note(&self, key: &str, time: UnixMillis) {
        for end in key.match_indices('/').map(|(at, _)| at).chain([0]) {
            self.place(&key[..end]).fetch_max(time.0, Ordering::SeqCst);
        }
    }

    pub(crate) fn last(&self, prefix: &str) -> UnixMillis {
        UnixMillis(self.place(&prefix[..prefix.rfind('/').unwrap_or(0)]).load(Ordering::SeqCst))
    }

    fn place(&self, directory: &str) -> &AtomicI64 {
        &self.0[crc32c(directory.as_bytes()) as usize % PLACES]
    }
}
