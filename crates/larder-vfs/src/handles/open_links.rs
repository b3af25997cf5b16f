// SPDX-License-Identifier: Apache-2.0
//! The names that were linked to files that are still open for writing.
//!
//! Locking: one mutex guards the table, and is held only for a single lookup or update.
//! A rename that moves a link excludes the writes to all links, or one could go to the old name
//! after it was copied. That lock is taken before any draft's operation lock.

use std::collections::HashMap;

use larder_core::{Key, Path, Result};
use larder_staging::{
    StatFields, journal_field,
    mount_journal::{JournalField, MountJournal, Record, RecordKind, Slot},
};
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// A name that receives what is written to a draft.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct OpenLink {
    pub(crate) path: Path,
    /// The id in the object's metadata, which stays the same when it is written or renamed.
    pub(crate) id: u64,
    /// The draft's state when it was last written to this name.
    pub(crate) stat: StatFields,
    /// The user who created the link, whose permissions apply to its updates.
    pub(crate) user: u32,
}

journal_field!(struct OpenLink { path, id, stat, user });

impl OpenLink {
    /// If the link is the file `name` or is below that directory, returns the rest of its key.
    fn below(&self, name: &Path) -> Option<&str> {
        let rest = self.path.key.as_str().strip_prefix(name.key.as_str())?;
        (self.path.mount == name.mount && (rest.is_empty() || rest.starts_with('/')))
            .then_some(rest)
    }
}

/// The links of each open draft, by the draft's id.
#[derive(Debug)]
pub(crate) struct OpenLinks {
    journal: MountJournal,
    by_draft: Mutex<HashMap<u64, RecordedLinks>>,
    renames: RwLock<()>,
}

/// The links to one draft.
#[derive(Debug, Default)]
struct RecordedLinks {
    links: Vec<OpenLink>,
    /// The record of `links` in the mount journal.
    slot: Slot,
}

impl OpenLinks {
    pub(crate) fn new(journal: MountJournal) -> Self {
        Self { journal, by_draft: Mutex::default(), renames: RwLock::default() }
    }

    /// Restores the links of a previous process, for the drafts that it left open.
    pub(crate) fn restore(
        &self,
        records: Vec<Record>,
        is_open: impl Fn(u64) -> bool,
    ) -> Result<()> {
        for record in records.into_iter().filter(|record| is_open(record.key)) {
            self.by_draft
                .lock()
                .insert(record.key, RecordedLinks { links: record.read()?, slot: record.slot });
        }
        Ok(())
    }

    pub(crate) fn get(&self, draft: u64) -> Vec<OpenLink> {
        self.by_draft.lock().get(&draft).map(|it| it.links.clone()).unwrap_or_default()
    }

    /// Adds a link whose name was unused, so that an earlier link of that name is gone.
    pub(crate) fn add(&self, draft: u64, link: OpenLink) {
        let mut by_draft = self.by_draft.lock();
        let RecordedLinks { links, slot } = by_draft.entry(draft).or_default();
        links.retain(|earlier| earlier.path != link.path);
        links.push(link);
        *slot = self.record(draft, &*links);
    }

    /// Records that the link `id` has the draft's state `stat`.
    pub(crate) fn mark_written(&self, draft: u64, id: u64, stat: StatFields) {
        if let Some(RecordedLinks { links, slot }) = self.by_draft.lock().get_mut(&draft) {
            links.iter_mut().filter(|link| link.id == id).for_each(|link| link.stat = stat);
            *slot = self.record(draft, &*links);
        }
    }

    /// Keeps the names of all links as they are.
    pub(crate) async fn lock_for_write(&self) -> RwLockReadGuard<'_, ()> {
        self.renames.read().await
    }

    /// Holds off writes to links, if renaming the file or directory `from` moves one.
    pub(crate) async fn lock_for_rename(&self, from: &Path) -> Option<RwLockWriteGuard<'_, ()>> {
        let moves = |link: &OpenLink| link.below(from).is_some();
        let moves_link = self.by_draft.lock().values().any(|it| it.links.iter().any(moves));
        if moves_link { Some(self.renames.write().await) } else { None }
    }

    /// Returns whether a save of an open file may still write to `path`.
    pub(crate) fn has_link_at(&self, path: &Path) -> bool {
        self.by_draft.lock().values().flat_map(|it| &it.links).any(|it| it.path == *path)
    }

    /// Follows the rename of a file or directory. Neither path ends with a slash.
    pub(crate) fn rename(&self, from: &Path, to: &Path) {
        for (draft, RecordedLinks { links, slot }) in self.by_draft.lock().iter_mut() {
            let mut has_moved = false;
            for link in links.iter_mut() {
                let key = link.below(from).map(|rest| Key::new(&format!("{}{rest}", to.key)));
                if let Some(Ok(key)) = key {
                    (link.path.key, has_moved) = (key, true);
                }
            }
            if has_moved {
                *slot = self.record(*draft, &*links);
            }
        }
    }

    /// Ends the links named `path`, over which another file was renamed.
    pub(crate) fn remove_name(&self, path: &Path) {
        for (draft, RecordedLinks { links, slot }) in self.by_draft.lock().iter_mut() {
            if links.extract_if(.., |link| link.path == *path).count() > 0 {
                *slot = self.record(*draft, &*links);
            }
        }
    }

    pub(crate) fn remove(&self, draft: u64) {
        self.by_draft.lock().remove(&draft);
    }

    fn record(&self, draft: u64, links: &impl JournalField) -> Slot {
        self.journal.put(RecordKind::OpenLinks, draft, 0, |out| links.encode(out))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    /// The bytes of version 1. If they change, a running mount cannot be adopted by an upgrade.
    const ENCODED: &[u8] = b"\x01\x04lake\x03d/a\x07\xac\x02\xa4\x03\x01\x02\x03\xe8\x07";

    #[test]
    fn encoding_is_stable() {
        let modified = SystemTime::UNIX_EPOCH - Duration::new(2, 3);
        let stat = StatFields { length: 300, permissions: 0o644, modified };
        let link = OpenLink { path: "/lake/d/a".parse().unwrap(), id: 7, stat, user: 1_000 };
        let mut encoded = Vec::new();
        vec![link.clone()].encode(&mut encoded);
        assert_eq!((RecordKind::OpenLinks as u8, &encoded[..]), (13, ENCODED));
        assert_eq!(Vec::<OpenLink>::decode(&mut &encoded[..]), Some(vec![link]));
    }
}
