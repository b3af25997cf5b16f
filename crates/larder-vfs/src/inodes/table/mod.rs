// SPDX-License-Identifier: Apache-2.0
//! The inode table: the inodes that the kernel references, with their lookup counts.
//!
//! An inode number is a hash of the inode's identity, so it is the same in listings, in lookups and
//! after a remount. In the unlikely case of a collision between two live inodes, the later one
//! takes the next free number. An inode stays in the table until the kernel has forgotten all its
//! lookups; open files keep their own reference.
//!
//! An inode number can be rebound to another inode with the same data. This happens when a draft
//! becomes a stored version, and when a file is renamed. The number then no longer equals the
//! inode's hash, so the table keeps an alias from the hash to the number for as long as the kernel
//! references it. An inode whose own number is taken by a rebound one gets an alias too.
//!
//! Every entry is in the mount journal, with its lookup count, because the kernel may name any
//! inode in a request to the next process. A crash can leave a count too high, but never too low.
//!
//! Locking: each shard has a mutex, which is held only for a single lookup or update and never
//! while waiting. The lock on the aliases is always taken last.

mod pruning;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicUsize, Ordering},
    },
    time::SystemTime,
};

use larder_core::{Attributes, MemoryBudget, MountName, PosixMetadata, Result};
use larder_staging::{
    journal_field,
    mount_journal::{JournalField, MountJournal, Record, RecordKind, Records, Slot},
};
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::{
    inode::{Inode, ROOT, RestoredDrafts},
    root::RootInode,
};
use pruning::PruneCursor;

/// Number of shards. Large enough that one is scanned quickly.
const SHARDS: usize = 1024;

/// Memory per inode, including its table entry and journal record, with 50-character paths.
const INODE_BYTES: u64 = 600;
/// The table is limited to the memory budget divided by this.
const BUDGET_DIVISOR: u64 = 2;

/// All inodes that the kernel references.
#[derive(Debug)]
pub(crate) struct InodeTable {
    journal: MountJournal,
    root: RootInode,
    shards: Box<[Mutex<HashMap<u64, InodeEntry>>]>,
    /// Maps the hash of a rebound inode to the number that the kernel uses for it.
    aliases: RwLock<HashMap<u64, Alias>>,
    /// Above this many inodes, the kernel is asked to prune some.
    count_max: usize,
    count: AtomicUsize,
    insertions: AtomicU32,
    prune_cursor: Mutex<PruneCursor>,
}

/// The inode that a hash stands for, where their numbers differ.
#[derive(Debug)]
struct Alias {
    number: u64,
    /// Removes the record from the mount journal when it is dropped.
    _slot: Slot,
}

/// Keeps the number of an inode from changing before the kernel knows it.
#[derive(Debug)]
pub(crate) struct InodeReference {
    table: Arc<InodeTable>,
    pub(crate) number: u64,
}

impl Drop for InodeReference {
    fn drop(&mut self) {
        self.table.forget(self.number, 1);
    }
}

#[derive(Debug)]
struct InodeEntry {
    // Drop order matters: the record must not outlive that of a draft which it refers to.
    slot: Slot,
    inode: Arc<Inode>,
    lookups: u64,
    /// The number of inodes that had been inserted before this one, wrapping around.
    inserted: u32,
    /// Whether the kernel has read all of the file into its page cache.
    has_pages: bool,
    /// Whether a large file has been opened for reading.
    was_opened: bool,
    /// Whether it may have had a backing file, which may still be mapped.
    is_exposed: bool,
    /// Whether lookups avoid it although it has a name.
    is_hidden: bool,
    /// Boxed because few inodes have any.
    state: Option<Box<InodeState>>,
}

impl InodeEntry {
    fn new(inode: Arc<Inode>, inserted: u32) -> Self {
        let (slot, has_pages, was_opened, is_exposed, is_hidden, state) = Default::default();
        Self {
            slot,
            inode,
            lookups: 1,
            inserted,
            has_pages,
            was_opened,
            is_exposed,
            is_hidden,
            state,
        }
    }

    fn link(&self) -> Link {
        self.state.as_ref().map_or(Link::Named, |state| state.link)
    }

    fn set_lookups(&mut self, lookups: u64) {
        self.lookups = lookups;
        self.slot.set_counter(lookups);
    }

    fn write(&mut self, journal: &MountJournal, number: u64) {
        self.slot = journal.put(RecordKind::Inode, number, self.lookups, |out| {
            self.inode.encode(out);
            self.state.encode(out);
            matches!(*self.inode, Inode::Draft(_)).encode(out);
        });
    }
}

/// What has happened to an inode on this mount.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct InodeState {
    /// When the inode's permissions, modification time or name last changed (its ctime).
    pub(crate) changed: Option<SystemTime>,
    /// When its data was last uploaded.
    pub(crate) saved: Option<SystemTime>,
    /// Whether a copy in the store gave this file a new version that has not been opened yet. If
    /// so, the next open drops the kernel's cached pages.
    pub(crate) is_copied: bool,
    pub(crate) link: Link,
}

/// Whether an inode's path still leads to it. If not, no lookup returns the inode again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Link {
    #[default]
    Named,
    /// Its mount points to another store.
    Relocated,
    /// It was removed or replaced through this mount.
    Removed,
}

journal_field!(
    enum Link {
        Named = 0,
        Relocated = 1,
        Removed = 2,
    }
);
journal_field!(struct InodeState { changed, saved, is_copied, link });

impl InodeTable {
    /// Creates a table whose size limit derives from `budget`. No memory is reserved from it.
    pub(crate) fn new(budget: &MemoryBudget, journal: MountJournal) -> Self {
        Self { journal, ..Self::with_limit(budget.total() / BUDGET_DIVISOR / INODE_BYTES) }
    }

    /// Shows only the files of `mount` at the mount point, if one is given.
    pub(crate) fn with_root(self, mount: Option<MountName>) -> Self {
        Self { root: RootInode::new(mount), ..self }
    }

    pub(crate) fn root(&self) -> &RootInode {
        &self.root
    }

    /// Returns whether `number` is the directory whose entries are the mounts.
    pub(crate) fn lists_mounts(&self, number: u64) -> bool {
        number == ROOT && matches!(**self.root.get(), Inode::Root)
    }

    /// Restores the entries of a previous process.
    pub(crate) fn restore(&self, records: &mut Records, drafts: &RestoredDrafts) -> Result<()> {
        let mut retired = Vec::new();
        for record in records.take(RecordKind::Inode) {
            let (inode, (state, was_draft)): (_, (_, bool)) = record.read_with(|input| {
                Some((Inode::decode(input, drafts)?, JournalField::decode(input)?))
            })?;
            let Record { key: number, slot } = record;
            if was_draft && matches!(inode, Inode::File(..)) {
                retired.push((number, inode.clone()));
            }
            let lookups = slot.counter();
            let inode = Arc::new(inode);
            let entry =
                InodeEntry { slot, lookups, is_exposed: true, state, ..InodeEntry::new(inode, 0) };
            self.shard(number).insert(number, entry);
            self.count.fetch_add(1, Ordering::Relaxed);
            self.insertions.fetch_add(1, Ordering::Relaxed);
        }
        for Record { key: hash, slot } in records.take(RecordKind::Alias) {
            // An alias is written before its inode, and removed after it.
            let number = slot.counter();
            if self.get(number).is_some_and(|inode| inode.number() == hash) {
                self.aliases.write().insert(hash, Alias { number, _slot: slot });
            }
        }
        retired.into_iter().for_each(|(number, version)| self.rebind(number, version));
        Ok(())
    }

    fn with_limit(count_max: u64) -> Self {
        let count_max = usize::try_from(count_max).unwrap_or(usize::MAX);
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        let (journal, aliases, count, insertions, prune_cursor) = Default::default();
        let root = RootInode::new(None);
        Self { journal, root, shards, aliases, count_max, count, insertions, prune_cursor }
    }

    /// Returns the inode with this number, if the kernel references it.
    pub(crate) fn get(&self, number: u64) -> Option<Arc<Inode>> {
        self.get_with_link(number).map(|(inode, _)| inode)
    }

    /// Like [`Self::get`], unless the inode has lost its name.
    pub(crate) fn get_named(&self, number: u64) -> Option<Arc<Inode>> {
        let (inode, link) = self.get_with_link(number)?;
        (link == Link::Named).then_some(inode)
    }

    pub(crate) fn get_with_link(&self, number: u64) -> Option<(Arc<Inode>, Link)> {
        if number == ROOT {
            return Some((Arc::clone(self.root.get()), Link::Named));
        }
        self.shard(number).get(&number).map(|entry| (Arc::clone(&entry.inode), entry.link()))
    }

    /// Increments the lookup count of `inode`, inserting it if necessary, and returns its number.
    pub(crate) fn remember(&self, inode: &Inode) -> u64 {
        let first = self.number(inode);
        let number = self.remember_from(first, inode);
        // Unless two hashes collide, `Self::number` must not lead to the other inode.
        let is_collision = |other: Arc<Inode>| {
            !matches!(*other, Inode::Draft(_))
                && other.number() == inode.number()
                && other.path() != inode.path()
        };
        if number != first
            && !matches!(inode, Inode::Draft(_))
            && !self.get(first).is_some_and(is_collision)
        {
            self.set_alias(inode.number(), number);
        }
        number
    }

    /// Like [`Self::remember`], with this `number`. Returns `false` if another inode has it.
    pub(crate) fn remember_as(&self, number: u64, inode: &Inode) -> bool {
        self.try_remember(number, inode).then(|| self.set_alias(inode.number(), number)).is_some()
    }

    /// Like [`Self::remember`], until the result is dropped.
    pub(crate) fn reference(self: &Arc<Self>, inode: &Inode) -> InodeReference {
        InodeReference { table: Arc::clone(self), number: self.remember(inode) }
    }

    /// Returns whether `number` refers to `inode`, and is the number that its lookup returns.
    pub(crate) fn is_current(&self, number: u64, inode: &Inode) -> bool {
        self.number(inode) == number && self.get_named(number).is_some_and(|it| it.is_same(inode))
    }

    /// Returns the number that the kernel uses, or would use, for `inode`.
    pub(crate) fn number(&self, inode: &Inode) -> u64 {
        if inode.is_same(self.root.get()) {
            return ROOT;
        }
        let number = inode.number();
        if matches!(inode, Inode::Draft(_)) {
            return number;
        }
        self.aliases.read().get(&number).map_or(number, |alias| alias.number)
    }

    /// Rebinds `number` to `inode`, which must have the same content.
    pub(crate) fn rebind(&self, number: u64, inode: Inode) {
        self.rebind_if(number, inode, |_| true);
    }

    /// Like [`Self::rebind`], but only if `is_expected` accepts the current inode. That function
    /// runs under a lock.
    pub(crate) fn rebind_if(
        &self,
        number: u64,
        inode: Inode,
        is_expected: impl FnOnce(&Inode) -> bool,
    ) {
        let hash = inode.number();
        let mut shard = self.shard(number);
        let Some(entry) = shard.get_mut(&number).filter(|it| is_expected(&it.inode)) else {
            return;
        };
        if entry.link() == Link::Named && !entry.is_hidden {
            self.set_alias(hash, number);
        }
        let before = std::mem::replace(&mut entry.inode, Arc::new(inode));
        entry.has_pages = false;
        entry.write(&self.journal, number);
        if before.number() != hash {
            self.remove_alias(before.number(), number);
        }
    }

    /// Makes `number` the one that inodes with this `hash` get.
    fn set_alias(&self, hash: u64, number: u64) {
        let mut aliases = self.aliases.write();
        if hash == number {
            aliases.remove(&hash);
        } else {
            let slot = self.journal.put(RecordKind::Alias, hash, number, |_| ());
            aliases.insert(hash, Alias { number, _slot: slot });
        }
    }

    fn remove_alias(&self, hash: u64, number: u64) {
        if hash == number {
            return;
        }
        let mut aliases = self.aliases.write();
        if aliases.get(&hash).is_some_and(|alias| alias.number == number) {
            aliases.remove(&hash);
        }
    }

    pub(crate) fn has_pages(&self, number: u64) -> bool {
        self.shard(number).get(&number).is_some_and(|entry| entry.has_pages)
    }

    pub(crate) fn set_has_pages(&self, number: u64) {
        if let Some(entry) = self.shard(number).get_mut(&number) {
            entry.has_pages = true;
        }
    }

    /// Records an open of the inode `number`, and returns whether it is the first.
    pub(crate) fn record_open(&self, number: u64) -> bool {
        let mut shard = self.shard(number);
        shard.get_mut(&number).is_some_and(|it| !std::mem::replace(&mut it.was_opened, true))
    }

    pub(crate) fn is_exposed(&self, number: u64) -> bool {
        self.shard(number).get(&number).is_some_and(|entry| entry.is_exposed)
    }

    pub(crate) fn set_exposed(&self, number: u64, is_exposed: bool) {
        self.shard(number).entry(number).and_modify(|entry| entry.is_exposed = is_exposed);
    }

    pub(crate) fn state(&self, number: u64) -> InodeState {
        let shard = self.shard(number);
        shard.get(&number).and_then(|entry| entry.state.as_deref().copied()).unwrap_or_default()
    }

    pub(crate) fn update_state(&self, number: u64, update: impl FnOnce(&mut InodeState)) {
        if let Some(entry) = self.shard(number).get_mut(&number) {
            update(entry.state.get_or_insert_default());
            entry.write(&self.journal, number);
        }
    }

    /// Keeps lookups from returning `number` again, if it refers to `inode`.
    pub(crate) fn hide(&self, number: u64, inode: &Inode) {
        self.shard(number).entry(number).and_modify(|it| it.is_hidden |= it.inode.is_same(inode));
    }

    pub(crate) fn is_hidden(&self, number: u64) -> bool {
        self.shard(number).get(&number).is_some_and(|entry| entry.is_hidden)
    }

    /// Records that the inode `number` has lost its name.
    pub(crate) fn detach(&self, number: u64, link: Link) {
        self.update_state(number, |state| state.link = link);
    }

    /// Returns all inodes that have a name and match `predicate`, with their numbers.
    pub(crate) fn find(&self, predicate: impl Fn(&Inode) -> bool) -> Vec<(u64, Arc<Inode>)> {
        let mut found = Vec::new();
        for shard in &self.shards {
            let shard = shard.lock();
            let matching =
                shard.iter().filter(|(_, it)| it.link() == Link::Named && predicate(&it.inode));
            found.extend(matching.map(|(number, entry)| (*number, Arc::clone(&entry.inode))));
        }
        found
    }

    fn remember_from(&self, first: u64, inode: &Inode) -> u64 {
        let mut number = first;
        while number != ROOT && !self.try_remember(number, inode) {
            number = number.checked_add(1).unwrap_or(ROOT + 1);
        }
        number
    }

    /// Records a lookup of `inode` under `number`. Returns `false` if another inode has that
    /// number.
    fn try_remember(&self, number: u64, inode: &Inode) -> bool {
        let mut shard = self.shard(number);
        let Some(entry) = shard.get_mut(&number) else {
            let inserted = self.insertions.fetch_add(1, Ordering::Relaxed);
            let mut entry = InodeEntry::new(Arc::new(inode.clone()), inserted);
            entry.write(&self.journal, number);
            shard.insert(number, entry);
            self.count.fetch_add(1, Ordering::Relaxed);
            return true;
        };
        // The draft became a stored version during the lookup. Programs see the same file, so count
        // the lookup against the existing entry.
        if matches!(inode, Inode::Draft(draft) if draft.number == number && draft.is_retired()) {
            entry.set_lookups(entry.lookups + 1);
            return true;
        }
        // A lookup that overlapped with the start of the draft has added its stored version.
        if let (Inode::File(path, status), Inode::Draft(draft)) = (&*entry.inode, inode)
            && (draft.number, entry.link()) == (number, Link::Named)
            && (draft.path(), draft.stored().as_ref()) == (path.clone(), Some(&status.version))
        {
            entry.inode = Arc::new(inode.clone());
            entry.write(&self.journal, number);
        }
        if !entry.inode.is_same(inode) || entry.link() != Link::Named || entry.is_hidden {
            return false;
        }
        entry.set_lookups(entry.lookups + 1);
        // Update the entry's metadata, because the same data may have been rewritten with a later
        // time or other attributes. The exception is metadata from a listing: it has no attributes,
        // so it must not replace the entry's attributes or the modification time stored in them.
        let before = entry.inode.mutable_metadata();
        let now = inode.mutable_metadata();
        let has_mtime = |attributes: &Option<Box<Attributes>>| {
            attributes
                .as_deref()
                .is_some_and(|entry| PosixMetadata::from_attributes(entry).modified.is_some())
        };
        let is_less_complete = now.is_some_and(|(modified, attributes)| {
            let is_kept = before.is_some_and(|(date, entry)| date == modified || has_mtime(entry));
            attributes.is_none() && is_kept
        });
        if before != now && !is_less_complete {
            entry.inode = Arc::new(inode.clone());
            entry.write(&self.journal, number);
        }
        true
    }

    /// Decrements the lookup count of an inode by `count`, and removes the inode at zero.
    pub(crate) fn forget(&self, number: u64, count: u64) {
        let mut shard = self.shard(number);
        let Some(entry) = shard.get_mut(&number) else { return };
        entry.set_lookups(entry.lookups.saturating_sub(count));
        if entry.lookups == 0 {
            let hash = entry.inode.number();
            shard.remove(&number);
            self.count.fetch_sub(1, Ordering::Relaxed);
            self.remove_alias(hash, number);
        }
    }

    fn shard(&self, number: u64) -> MutexGuard<'_, HashMap<u64, InodeEntry>> {
        let shard = usize::try_from(number % SHARDS as u64).expect("less than SHARDS");
        self.shards[shard].lock()
    }
}

#[cfg(test)]
mod tests {
    use larder_core::{FileStatus, Random, UnixMillis, Version};

    use super::*;

    fn file(name: u64, version: u64) -> Inode {
        let path = format!("/lake/{name}").parse().expect("valid path");
        let version = Version::new(version.to_string());
        Inode::File(
            path,
            FileStatus {
                length: 1,
                version,
                modified: UnixMillis(0),
                attributes: None,
                execute_bits: 0,
            },
        )
    }

    /// Checks random lookups and forgets against a list of (inode, count). Numbers are confined to
    /// a small range to force collisions.
    #[test]
    fn lookup_counts_match_model_despite_collisions() {
        for seed in 0..50 {
            let random = Random::seeded(seed);
            let table = InodeTable::with_limit(u64::MAX);
            let mut model: Vec<(u64, Inode, u64)> = Vec::new();
            for _ in 0..500 {
                if random.below(3) > 0 {
                    let inode = file(random.below(5), random.below(3));
                    let number = table.remember_from(2 + inode.number() % 4, &inode);
                    match model
                        .iter_mut()
                        .find(|(n, entry, _)| *n == number && entry.is_same(&inode))
                    {
                        Some((_, _, count)) => *count += 1,
                        None => {
                            assert!(
                                model.iter().all(|(n, ..)| *n != number),
                                "number is already in use"
                            );
                            model.push((number, inode, 1));
                        }
                    }
                } else if !model.is_empty() {
                    let at = usize::try_from(random.below(model.len() as u64)).expect("small");
                    let count = 1 + random.below(model[at].2);
                    table.forget(model[at].0, count);
                    model[at].2 -= count;
                    if model[at].2 == 0 {
                        let (number, ..) = model.swap_remove(at);
                        assert!(
                            table.get(number).is_none(),
                            "forgotten inode is still in the table"
                        );
                    }
                }
                for (number, inode, _) in &model {
                    assert!(table.get(*number).expect("known").is_same(inode));
                }
                assert_eq!(table.count.load(Ordering::Relaxed), model.len());
            }
        }
    }

    #[test]
    fn number_can_be_rebound_to_another_version() {
        let table = InodeTable::with_limit(u64::MAX);
        let one = file(1, 1);
        let other = file(2, 7);
        let number = table.remember(&one);
        table.rebind(number, other.clone());
        assert!(table.get(number).expect("known").is_same(&other));
        assert_eq!((table.number(&other), table.remember(&other)), (number, number));
        let displaced = table.remember(&one);
        assert_ne!(displaced, number, "the number is taken");
        assert_eq!(table.number(&one), displaced);
        table.forget(displaced, 1);
        table.rebind(number, file(3, 7));
        assert_ne!(table.number(&other), number);
        table.forget(number, 2);
        assert_eq!(table.number(&file(3, 7)), file(3, 7).number());
        assert!(table.aliases.read().is_empty());
    }

    #[test]
    fn each_version_has_a_stable_inode_number() {
        let table = InodeTable::with_limit(u64::MAX);
        let old = table.remember(&file(1, 1));
        let new = table.remember(&file(1, 2));
        assert_ne!(old, new);
        table.forget(old, 1);
        assert!(table.get(old).is_none());
        assert_eq!(table.remember(&file(1, 1)), old);
        assert_eq!(table.remember(&file(1, 2)), new);
        table.forget(new, 99);
        table.forget(new, 1);
        assert!(table.get(new).is_none());
        assert!(matches!(*table.get(ROOT).expect("the root always exists"), Inode::Root));
    }
}
