// SPDX-License-Identifier: Apache-2.0
//! Which pages of a local file were compared a moment ago, and need not be again.
//!
//! A comparison is believed for [`BELIEVED_FOR`], while nothing writes to the file, and until a
//! page of the file is found to have left memory: what comes back from a disk may be anything.

use std::{
    collections::BTreeMap,
    fs::Metadata,
    os::unix::fs::MetadataExt,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use larder_core::{ByteRange, Clock, UnixMillis, page};

const BELIEVED_FOR: Duration = Duration::from_secs(60);
/// A change time older than this is told apart from one that comes now, on any file system.
const SETTLED: Duration = Duration::from_secs(1);

/// Of one file whose pages lie at their own offsets.
#[derive(Debug, Default)]
pub(crate) struct Believed(Mutex<Compared>);

#[derive(Debug, Default)]
struct Compared {
    changed: (i64, i64),
    since: Duration,
    /// A bit for each page, by region.
    good: BTreeMap<u32, u128>,
}

impl Believed {
    /// Whether these pages of one region are good; `compare` is asked unless that is known.
    pub(crate) fn are_good(
        &self,
        pages: ByteRange,
        file: &Metadata,
        clock: &Clock,
        compare: impl FnOnce() -> bool,
    ) -> bool {
        let (pages, changed, now) =
            (page::pages_of(pages), (file.ctime(), file.ctime_nsec()), clock.elapsed());
        let region = pages.start / u128::BITS;
        let bits = pages.fold(0, |bits, page| bits | 1 << (page % u128::BITS));
        let mut known = self.lock();
        if known.changed != changed || now > known.since + BELIEVED_FOR {
            *known = Compared { changed, since: now, good: BTreeMap::new() };
        }
        if known.good.get(&region).is_some_and(|good| good & bits == bits) {
            return true;
        }
        drop(known);
        let age = clock.now().since(UnixMillis(changed.0 * 1_000 + changed.1 / 1_000_000));
        let (is_good, mut known) = (compare(), self.lock());
        if is_good && age > SETTLED && known.changed == changed {
            *known.good.entry(region).or_default() |= bits;
        }
        is_good
    }

    pub(crate) fn forget(&self) {
        *self.lock() = Compared::default();
    }

    fn lock(&self) -> MutexGuard<'_, Compared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
