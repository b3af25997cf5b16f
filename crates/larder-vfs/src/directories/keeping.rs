// SPDX-License-Identifier: Apache-2.0
//! Gives a directory a marker before it loses an entry, if it would otherwise vanish or if its time
//! would not show the removal.
//!
//! Without a marker, a directory exists only while there is a key below it. The marker is written
//! within the call that removes the entry. Any later, it could bring back a directory that another
//! client has removed meanwhile, and Larder does not learn of every such removal.
//!
//! Locking: one mutex guards the table of skipped listings, and is never held across an await.

use std::{collections::HashMap, sync::Arc, time::Duration};

use larder_client::{
    Caller, Grant,
    message::{ListPage, StatRequest},
};
use larder_core::{Error, Path, Result, StoreKind, optional};
use parking_lot::Mutex;

use super::{
    markers::{first_two, new_marker},
    times::{Directories, latest_time, names_in},
};
use crate::{rename_locks::is_at_or_below, request::with_grant, store::put_small};

/// A file that is at most this much older than a change shows its time. Stores round to seconds.
const TIME_TOLERANCE: Duration = Duration::from_secs(2);
/// For how long a listing shows that further removals need no marker.
const LISTING_LIFETIME: Duration = Duration::from_secs(1);

/// How many more entries each directory can lose before it is listed again.
#[derive(Debug, Default)]
pub(super) struct SpareEntries(Mutex<HashMap<Path, Spare>>);

#[derive(Debug)]
struct Spare {
    count: usize,
    expires: Duration,
}

/// Why a directory needs a marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// It loses its last entry.
    Existence,
    /// Its time would not show the removal, or the listing does not tell what remains.
    Time,
}

impl Directories {
    /// Prepares `directory` for the removal of `entry`.
    ///
    /// Fails if the directory would vanish because the store is unavailable.
    pub(crate) async fn keep(self: &Arc<Self>, directory: &Path, entry: &Path) -> Result<()> {
        let kind = self.filesystem.kind(&directory.mount);
        if directory.key.is_root()
            || !matches!(kind, StoreKind::Objects | StoreKind::Directory)
            || self.has_marker(directory)
            || self.spare_entries.take(directory, self.filesystem.clock().elapsed())
        {
            return Ok(());
        }
        let Some(need) = self.need_of(directory, entry).await else { return Ok(()) };
        match with_grant(Grant::internal(), self.add_marker(directory, need)).await {
            Ok(()) => {}
            Err(error) if need == Need::Existence && may_pass(&error) => return Err(error),
            // A store that is full or permits no uploads must still let files be removed.
            Err(error) => {
                tracing::debug!(%directory, %error, "cannot write the marker of a directory");
                self.emptied.insert(directory);
                self.on_added(directory);
            }
        }
        self.skip_listings(directory, usize::MAX);
        Ok(())
    }

    /// Returns `None` if `directory` needs no marker, or can't be listed.
    async fn need_of(&self, directory: &Path, entry: &Path) -> Option<Need> {
        let removed = self.removed_names(directory);
        let page = match self.filesystem.leading_keys(directory, false).await {
            Some(page) => page,
            None => self.filesystem.list(&Caller::larder(), first_two(directory)).await.ok()?.page,
        };
        let name = &entry.key.as_str()[directory.key.as_str().len()..];
        let mut others = names_in(directory, &page);
        others.retain(|it| !removed.contains(*it) && it.split('/').next() != Some(name));
        if others.is_empty() {
            return Some(if page.next.is_none() { Need::Existence } else { Need::Time });
        }
        if page.entries.first().is_some_and(|it| it.key == directory.key) {
            self.skip_listings(directory, usize::MAX);
            return None;
        }
        if self.namespace.is_object_store(directory)
            && self.looks_old(directory, entry, &page).await
        {
            return Some(Need::Time);
        }
        // Other clients may be removing entries too.
        self.skip_listings(directory, others.len() / if page.next.is_some() { 2 } else { 8 });
        None
    }

    /// Returns whether the time of `directory` would be in the past, once `entry` is gone.
    async fn looks_old(&self, directory: &Path, entry: &Path, page: &ListPage) -> bool {
        let files = page.entries.iter().filter(|it| it.key != entry.key);
        let latest = match files.map(|it| it.status.modified.to_system_time()).max() {
            Some(latest) => Some(latest),
            None => {
                self.filesystem.leading_keys(directory, true).await.and_then(|it| latest_time(&it))
            }
        };
        latest.is_some_and(|it| it + TIME_TOLERANCE < self.now())
    }

    /// Writes the marker, unless the directory has one or is gone.
    async fn add_marker(&self, directory: &Path, need: Need) -> Result<()> {
        let larder = &Caller::larder();
        let is_object_store = self.namespace.is_object_store(directory);
        self.wait_for_queued(directory).await?;
        let _lock = self.lock_marker(directory).await;
        // A hierarchical store does not list the marker of a directory that has entries.
        let stat = StatRequest::with_user_metadata(directory.clone());
        if is_object_store && optional(self.filesystem.stat(larder, stat).await)?.is_some() {
            return Ok(());
        }
        let _turn = self.exclude_other_nodes(directory).await?;
        let listed = self.filesystem.list(larder, first_two(directory)).await?;
        if listed.page.entries.first().is_none_or(|it| it.key == directory.key) {
            return Ok(());
        }
        let time = (need == Need::Existence).then(|| self.now());
        let marker = new_marker(0o755, time, self.known_ownership(directory).unwrap_or_default());
        put_small(&self.filesystem, directory, &[], marker.clone(), None).await?;
        if is_object_store {
            self.set_stored(directory, &marker);
        }
        Ok(())
    }

    /// Lets `directory` lose `count` more entries without a listing, for a moment.
    fn skip_listings(&self, directory: &Path, count: usize) {
        let now = self.filesystem.clock().elapsed();
        let mut table = self.spare_entries.0.lock();
        if table.len() == table.capacity() {
            table.retain(|_, spare| now < spare.expires);
        }
        table.insert(directory.clone(), Spare { count, expires: now + LISTING_LIFETIME });
    }
}

impl SpareEntries {
    /// Counts a removal from `directory`, and returns whether it needs no listing.
    fn take(&self, directory: &Path, now: Duration) -> bool {
        let mut table = self.0.lock();
        let spare = table.get_mut(directory).filter(|it| it.count > 0 && now < it.expires);
        spare.map(|it| it.count -= 1).is_some()
    }

    /// Forgets the directories at and below `top`, whose names may now stand for others.
    pub(super) fn forget_below(&self, top: &Path) {
        self.0.lock().retain(|directory, _| !is_at_or_below(directory, top));
    }

    pub(super) fn forget(&self, directory: &Path) {
        self.0.lock().remove(directory);
    }
}

fn may_pass(error: &Error) -> bool {
    error.is_transient() && !error.is_marked_permanent()
}
