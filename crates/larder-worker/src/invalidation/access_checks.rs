// SPDX-License-Identifier: Apache-2.0
//! Lets a denial at the store reach the files whose metadata only listings renew.
//!
//! A listing shows that a file is unchanged, but not that it may still be read. So each time a page
//! is listed again, a few of its files become *due*, in rotation. The next use of a due file sends
//! a request for that file in the background. A turn lapses after two rounds, or a reader that
//! seldom returns to a file would pay for nearly each of its hits.
//!
//! If the store denies a revalidation, no listing renews that file until the store allows it again.
//! For a while, listings renew no other file of the mount either ([`Mount::doubts_access`]).

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use larder_core::{FileId, FixedCache, Freshness, Path, UnixMillis, freshness::DEFAULT_MAX_AGE};
use larder_meta::{MetadataEntry, PathState};
use larder_protocol::wire::message::{ListEntry, ListPage, ListRequest};

use super::invalidator::Invalidator;
use crate::mount::Mount;

/// The most files of a page that become due in one round. A full page takes 128 rounds.
const DUE_PER_ROUND: usize = 8;
/// The fewest rounds that a rotation takes, so that listings save requests in small directories.
const ROUNDS_MIN: usize = 4;
const PAGES_MAX: usize = 32_768;
const DUE_FILES_MAX: usize = 32_768;
/// The validation time of a denied file. It is older than any freshness, but differs from the zero
/// of an outdated entry, which a listing may renew.
const DENIED: UnixMillis = UnixMillis(1);

/// The files whose turn has come, and how far each listing page is in its rotation.
#[derive(Debug, Default)]
pub(super) struct AccessChecks {
    rounds: FixedCache<PageId, Round, PAGES_MAX>,
    /// The due files, with the start and the length of their turn.
    due: FixedCache<FileId, (UnixMillis, Duration), DUE_FILES_MAX>,
    /// Until a file has become due, a read need not look for it.
    has_due_files: AtomicBool,
}

/// Identifies a page from one listing to the next, whatever continuation token asks for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct PageId {
    first_file: FileId,
    rounds: usize,
    is_recursive: bool,
}

#[derive(Debug, Clone, Copy)]
struct Round {
    number: usize,
    began: UnixMillis,
}

impl Invalidator {
    /// Makes the next few files of a page due, at most twice in a freshness period. Call it before
    /// the page renews their metadata.
    pub(super) fn rotate_access_checks(
        &self,
        mount: &Mount,
        request: &ListRequest,
        page: &ListPage,
    ) {
        // An index is no store, and the version of a local file changes with its mode.
        let needs_checks = !mount.has_index() && !mount.storage.is_directory();
        let Some(first) = page.entries.first().filter(|_| needs_checks) else { return };
        let interval = match mount.freshness_of(first.key.name()) {
            Freshness::MaxAge(period) => period / 2,
            Freshness::Always | Freshness::Immutable => DEFAULT_MAX_AGE / 2,
        };
        let rounds = page.entries.len().div_ceil(DUE_PER_ROUND).next_power_of_two().max(ROUNDS_MIN);
        let is_recursive = request.delimiter.is_none();
        let id = PageId { first_file: mount.file_id(&first.key), rounds, is_recursive };
        let now = self.clock.steady();
        let checks = &self.access_checks;
        let (number, age_min) = match checks.rounds.get(&id) {
            Some(last) if now.since(last.began) < interval => return,
            Some(last) => (last.number.wrapping_add(1), Duration::ZERO),
            // Starting from the clock keeps a page rotating even if it is forgotten each time.
            None => ((now.0 as u128 / interval.as_millis().max(1)) as usize, interval),
        };
        checks.rounds.insert(id, Round { number, began: now });
        let is_renewed = |entry: &&ListEntry| {
            let known =
                self.metadata.cached_metadata(&Path::new(request.mount.clone(), entry.key.clone()));
            matches!(mount.freshness_of(entry.key.name()), Freshness::MaxAge(_))
                && known.is_some_and(|known| now.since(known.checked_at) >= age_min)
        };
        let in_turn = page.entries.iter().skip(offset(number, rounds)).step_by(rounds);
        for entry in in_turn.filter(is_renewed) {
            checks.due.insert(mount.file_id(&entry.key), (now, interval * 2));
            checks.has_due_files.store(true, Relaxed);
        }
    }

    /// Returns whether any file may be due for a request of its own.
    pub(crate) fn has_access_checks(&self) -> bool {
        self.access_checks.has_due_files.load(Relaxed)
    }

    /// Returns whether a file is due for a request of its own, which the caller must then send.
    pub(crate) fn take_access_check(&self, mount: &Mount, path: &Path) -> bool {
        let file = mount.file_id(&path.key);
        let due = &self.access_checks.due;
        let is_current = |(began, length)| self.clock.steady().since(began) < length;
        // Looking first spares the other reads an exclusive lock.
        due.contains_key(&file) && due.remove(&file).is_some_and(|(_, turn)| is_current(turn))
    }

    /// Records that the store has denied the revalidation of a file. Its pages stay, because the
    /// cause may be credentials that have expired.
    pub(crate) fn record_denial(&self, mount: &Mount, path: &Path) {
        let _learning = mount.history.lock();
        if let Some(known) = self.metadata.cached_metadata(path)
            && known.state != PathState::Absent
            && known.checked_at != DENIED
            && !mount.is_retired()
        {
            mount.record_denial(self.clock.steady());
            self.put_entry(path, MetadataEntry { checked_at: DENIED, ..known });
        }
    }

    /// Returns whether only this node's own request for a file can renew its cached metadata.
    pub(crate) fn is_access_in_doubt(&self, mount: &Mount, path: &Path) -> bool {
        let known = self.metadata.cached_metadata(path);
        known.is_some_and(|known| self.needs_own_request(mount, path, &known))
    }

    /// Like [`Self::is_access_in_doubt`], for a caller that has read the entry `known`.
    pub(super) fn needs_own_request(
        &self,
        mount: &Mount,
        path: &Path,
        known: &MetadataEntry,
    ) -> bool {
        known.state != PathState::Absent
            && (known.checked_at == DENIED
                || mount.doubts_access(path.key.name(), self.clock.steady()))
    }
}

/// Returns the index of the first file that is due in a round. Reversing the bits puts each round
/// between the earlier ones, so that a denied subdirectory is found long before the rotation ends.
fn offset(round: usize, rounds: usize) -> usize {
    round.reverse_bits() >> (usize::BITS - rounds.ilog2())
}
