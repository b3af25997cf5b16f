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
//! The kernel forgets inodes only under its own memory pressure, regardless of this process's
//! memory. So when the table exceeds its size limit, it asks the kernel to prune the inodes of one
//! shard at a time. Inode numbers are hashes, so a shard is a random sample.
//!
//! Every entry is in the mount journal, with its lookup count, because the kernel may name any
//! inode in a request to the next process. A crash can leave a count too high, but never too low.
//!
//! Locking: each shard has a mutex, which is held only for a single lookup or update and never
//! while waiting. The lock on the aliases is always taken last.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard,
        atomic::{AtomicUsize, Ordering},
    },
    time::SystemTime,
};

use larder_client::directory;
use larder_core::{
    Attributes, Error, FileId, FileStatus, MemoryBudget, Path, PosixMetadata, Result, UnixMillis,
};
use larder_staging::{
    Draft, journal_field,
    mount_journal::{JournalField, MountJournal, Record, RecordKind, Records, Slot},
};

/// The inode number of the root, fixed by the FUSE protocol.
pub const ROOT: u64 = 1;

/// The restored drafts, by their id.
pub(crate) type RestoredDrafts = HashMap<u64, Arc<Draft>>;

/// The object that an inode number refers to.
#[derive(Debug, Clone)]
pub(crate) enum Inode {
    /// The root directory, which lists the mounts.
    Root,
    /// A mount or a directory in it; the key is empty or ends with a slash.
    Directory(Path),
    /// One version of a file.
    File(Path, FileStatus),
    /// A file that is being written.
    Draft(Arc<Draft>),
}

impl Inode {
    /// Returns whether `self` and `other` are the same file system object. For files, this means
    /// the same version of the same path.
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Root, Self::Root) => true,
            (Self::Directory(one), Self::Directory(two)) => one == two,
            (Self::File(one, status), Self::File(two, other)) => {
                one == two && status.version == other.version && status.is_link() == other.is_link()
            }
            (Self::Draft(one), Self::Draft(two)) => Arc::ptr_eq(one, two),
            (Self::Root | Self::Directory(_) | Self::File(..) | Self::Draft(_), _) => false,
        }
    }

    /// Returns the path of a file, or `None` for a directory.
    pub(crate) fn file_path(&self) -> Option<Path> {
        match self {
            Self::File(path, _) => Some(path.clone()),
            Self::Draft(draft) => Some(draft.path()),
            Self::Root | Self::Directory(_) => None,
        }
    }

    /// Returns a file's modification time and attributes. Unlike its data, they can change or be
    /// fetched after the inode is created.
    fn mutable_metadata(&self) -> Option<(UnixMillis, &Option<Box<Attributes>>)> {
        match self {
            Self::File(_, status) => Some((status.modified, &status.attributes)),
            Self::Root | Self::Directory(_) | Self::Draft(_) => None,
        }
    }

    /// Returns the preferred inode number. The actual one differs after a collision or a rebind.
    pub(crate) fn number(&self) -> u64 {
        let number = match self {
            Self::Root => return ROOT,
            Self::Directory(path) => {
                let low = FileId::of_uri(&path.to_string()).0 & u128::from(u64::MAX);
                u64::try_from(low).expect("masked to 64 bits")
            }
            // The kernel does not allow an inode to change its type, and listings do not identify
            // symlinks, so a symlink gets a different number.
            Self::File(path, status) if status.is_link() => !directory::inode_number(path, status),
            Self::File(path, status) => directory::inode_number(path, status),
            Self::Draft(draft) => draft.number,
        };
        number.max(ROOT + 1)
    }

    /// Appends the inode to a journal record.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Root => out.push(0),
            Self::Directory(path) => {
                out.push(1);
                path.encode(out);
            }
            Self::File(path, status) => {
                out.push(2);
                path.encode(out);
                status.encode(out);
            }
            Self::Draft(draft) => (3_u8, draft.id).encode(out),
        }
    }

    /// Takes an inode from the front of a journal record. A retired draft becomes its version.
    pub(crate) fn decode(input: &mut &[u8], drafts: &RestoredDrafts) -> Option<Self> {
        match u8::decode(input)? {
            0 => Some(Self::Root),
            1 => Path::decode(input).map(Self::Directory),
            2 => Some(Self::File(Path::decode(input)?, FileStatus::decode(input)?)),
            3 => drafts.get(&u64::decode(input)?).map(|draft| match draft.retired_version() {
                Some((path, status)) => Self::File(path, status),
                None => Self::Draft(Arc::clone(draft)),
            }),
            _ => None,
        }
    }
}

/// Returns the error for an inode whose draft was abandoned. It makes the kernel repeat the lookup.
pub(crate) fn abandoned() -> Error {
    Error::stale("the file was kept aside instead of being uploaded")
}

/// Number of shards. Large enough that pruning one shard is too quick to need its own thread.
const SHARDS: usize = 1024;

/// Memory per inode, including its table entry and journal record, with 50-character paths.
const INODE_BYTES: u64 = 600;
/// The table is limited to the memory budget divided by this.
const BUDGET_DIVISOR: u64 = 2;

/// All inodes that the kernel references.
#[derive(Debug)]
pub(crate) struct InodeTable {
    journal: MountJournal,
    shards: Box<[Mutex<HashMap<u64, InodeEntry>>]>,
    /// Maps the hash of a rebound inode to the number that the kernel uses for it.
    aliases: RwLock<HashMap<u64, (u64, Slot)>>,
    /// Above this many inodes, the kernel is asked to prune some.
    count_max: usize,
    count: AtomicUsize,
    prune_cursor: Mutex<PruneCursor>,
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
    /// Whether the kernel has read all of the file into its page cache.
    has_pages: bool,
    /// Boxed because few inodes have any.
    times: Option<Box<InodeTimes>>,
}

impl InodeEntry {
    fn set_lookups(&mut self, lookups: u64) {
        self.lookups = lookups;
        self.slot.set_counter(lookups);
    }

    fn write(&mut self, journal: &MountJournal, number: u64) {
        self.slot = journal.put((RecordKind::Inode, number), self.lookups, |out| {
            self.inode.encode(out);
            self.times.encode(out);
            matches!(*self.inode, Inode::Draft(_)).encode(out);
        });
    }
}

/// Records of local changes to an inode.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct InodeTimes {
    /// When the inode's permissions, modification time or name last changed (its ctime).
    pub(crate) changed: Option<SystemTime>,
    /// When its data was last uploaded.
    pub(crate) saved: Option<SystemTime>,
    /// Whether a copy in the store gave this file a new version that has not been opened yet. If
    /// so, the next open drops the kernel's cached pages.
    pub(crate) is_copied: bool,
    /// Whether the file's mount was removed or pointed elsewhere since its last lookup.
    pub(crate) is_unmounted: bool,
}

journal_field!(struct InodeTimes { changed, saved, is_copied, is_unmounted });

/// Tracks which shard to prune next, and when.
#[derive(Debug, Default)]
struct PruneCursor {
    shard: usize,
    /// Lookups left until the next prune. Prunes are spaced so that at most two inodes are examined
    /// per lookup on average, even if few can be freed.
    allowance: usize,
}

impl InodeTable {
    /// Creates a table whose size limit derives from `budget`, if the kernel supports pruning. No
    /// memory is reserved from the budget.
    pub(crate) fn new(budget: &MemoryBudget, journal: MountJournal, can_prune: bool) -> Self {
        let count_max = budget.total() / BUDGET_DIVISOR / INODE_BYTES;
        let count_max = if can_prune { count_max } else { u64::MAX };
        Self { journal, ..Self::with_limit(count_max) }
    }

    /// Restores the entries of a previous process.
    pub(crate) fn restore(&self, records: &mut Records, drafts: &RestoredDrafts) -> Result<()> {
        let mut retired = Vec::new();
        for record in records.take(RecordKind::Inode) {
            let (inode, (times, was_draft)): (_, (_, bool)) = record.read_with(|input| {
                Some((Inode::decode(input, drafts)?, JournalField::decode(input)?))
            })?;
            let Record { key: number, slot } = record;
            if was_draft && matches!(inode, Inode::File(..)) {
                retired.push((number, inode.clone()));
            }
            let (lookups, inode) = (slot.counter(), Arc::new(inode));
            let entry = InodeEntry { slot, inode, lookups, has_pages: false, times };
            self.shard(number).insert(number, entry);
            self.count.fetch_add(1, Ordering::Relaxed);
        }
        for Record { key: hash, slot } in records.take(RecordKind::Alias) {
            // An alias is written before its inode, and removed after it.
            let number = slot.counter();
            if self.get(number).is_some_and(|inode| inode.number() == hash) {
                self.aliases_mut().insert(hash, (number, slot));
            }
        }
        retired.into_iter().for_each(|(number, version)| self.rebind(number, version));
        Ok(())
    }

    fn with_limit(count_max: u64) -> Self {
        let count_max = usize::try_from(count_max).unwrap_or(usize::MAX);
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        let (aliases, cursor) = (RwLock::default(), Mutex::default());
        let (journal, count) = (MountJournal::default(), AtomicUsize::new(0));
        Self { journal, shards, aliases, count_max, count, prune_cursor: cursor }
    }

    /// Returns the inode with this number, if the kernel references it.
    pub(crate) fn get(&self, number: u64) -> Option<Arc<Inode>> {
        if number == ROOT {
            return Some(Arc::new(Inode::Root));
        }
        self.shard(number).get(&number).map(|entry| Arc::clone(&entry.inode))
    }

    /// Increments the lookup count of `inode`, inserting it if necessary, and returns its number.
    pub(crate) fn remember(&self, inode: &Inode) -> u64 {
        let first = self.number(inode);
        let number = self.remember_from(first, inode);
        // If a rebound inode has the preferred number, `Self::number` must not lead to that one.
        if number != first
            && !matches!(inode, Inode::Draft(_))
            && self.get(first).is_none_or(|other| other.number() != inode.number())
        {
            self.set_alias(inode.number(), number);
        }
        number
    }

    /// Like [`Self::remember`], until the result is dropped.
    pub(crate) fn reference(self: &Arc<Self>, inode: &Inode) -> InodeReference {
        InodeReference { table: Arc::clone(self), number: self.remember(inode) }
    }

    /// Returns whether `number` refers to `inode`, and is the number that its lookup returns.
    pub(crate) fn is_current(&self, number: u64, inode: &Inode) -> bool {
        self.number(inode) == number && self.get(number).is_some_and(|it| it.is_same(inode))
    }

    /// Returns the number that the kernel uses, or would use, for `inode`.
    pub(crate) fn number(&self, inode: &Inode) -> u64 {
        let number = inode.number();
        let aliases = self.aliases.read().unwrap_or_else(PoisonError::into_inner);
        aliases.get(&number).map_or(number, |(aliased, _)| *aliased)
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
        self.set_alias(hash, number);
        let before = std::mem::replace(&mut entry.inode, Arc::new(inode));
        entry.has_pages = false;
        entry.write(&self.journal, number);
        if before.number() != hash {
            self.remove_alias(before.number(), number);
        }
    }

    /// Makes `number` the one that inodes with this `hash` get.
    fn set_alias(&self, hash: u64, number: u64) {
        let mut aliases = self.aliases_mut();
        if hash == number {
            aliases.remove(&hash);
        } else {
            let slot = self.journal.put((RecordKind::Alias, hash), number, |_| ());
            aliases.insert(hash, (number, slot));
        }
    }

    fn remove_alias(&self, hash: u64, number: u64) {
        if hash == number {
            return;
        }
        let mut aliases = self.aliases_mut();
        if aliases.get(&hash).is_some_and(|(aliased, _)| *aliased == number) {
            aliases.remove(&hash);
        }
    }

    fn aliases_mut(&self) -> RwLockWriteGuard<'_, HashMap<u64, (u64, Slot)>> {
        self.aliases.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_pages(&self, number: u64) -> bool {
        self.shard(number).get(&number).is_some_and(|entry| entry.has_pages)
    }

    pub(crate) fn set_has_pages(&self, number: u64) {
        if let Some(entry) = self.shard(number).get_mut(&number) {
            entry.has_pages = true;
        }
    }

    pub(crate) fn times(&self, number: u64) -> InodeTimes {
        let shard = self.shard(number);
        shard.get(&number).and_then(|entry| entry.times.as_deref().copied()).unwrap_or_default()
    }

    pub(crate) fn update_times(&self, number: u64, update: impl FnOnce(&mut InodeTimes)) {
        if let Some(entry) = self.shard(number).get_mut(&number) {
            update(entry.times.get_or_insert_default());
            entry.write(&self.journal, number);
        }
    }

    /// Returns all inodes that match `predicate`, with their numbers.
    pub(crate) fn find(&self, predicate: impl Fn(&Inode) -> bool) -> Vec<(u64, Arc<Inode>)> {
        let mut found = Vec::new();
        for shard in &self.shards {
            let shard = lock(shard);
            let matching = shard.iter().filter(|(_, entry)| predicate(&entry.inode));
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
            let (slot, inode) = (Slot::default(), Arc::new(inode.clone()));
            let mut entry = InodeEntry { slot, inode, lookups: 1, has_pages: false, times: None };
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
            && draft.number == number
            && (draft.path(), draft.stored().as_ref()) == (path.clone(), Some(&status.version))
        {
            entry.inode = Arc::new(inode.clone());
            entry.write(&self.journal, number);
        }
        if !entry.inode.is_same(inode) {
            return false;
        }
        entry.set_lookups(entry.lookups + 1);
        if entry.times.as_mut().is_some_and(|times| std::mem::take(&mut times.is_unmounted)) {
            entry.inode = Arc::new(inode.clone());
            entry.write(&self.journal, number);
        }
        // Update the entry's metadata, because the same data may have been rewritten with a later
        // time or other attributes. The exception is metadata from a listing: it has no attributes,
        // so it must not replace the entry's attributes or the modification time stored in them.
        let (before, now) = (entry.inode.mutable_metadata(), inode.mutable_metadata());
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

    /// Returns the inode numbers to prune now, if the table is over its limit. Call this once per
    /// recorded lookup.
    pub(crate) fn prune_candidates(&self) -> Option<Vec<u64>> {
        if self.count.load(Ordering::Relaxed) <= self.count_max {
            return None;
        }
        // If the lock is taken, another thread is already selecting candidates, so skip pruning.
        let mut cursor = self.prune_cursor.try_lock().ok()?;
        if let Some(left) = cursor.allowance.checked_sub(1) {
            cursor.allowance = left;
            return None;
        }
        let numbers: Vec<u64> = lock(&self.shards[cursor.shard]).keys().copied().collect();
        *cursor = PruneCursor { shard: (cursor.shard + 1) % SHARDS, allowance: numbers.len() / 2 };
        Some(numbers)
    }

    fn shard(&self, number: u64) -> MutexGuard<'_, HashMap<u64, InodeEntry>> {
        let shard = usize::try_from(number % SHARDS as u64).expect("less than SHARDS");
        lock(&self.shards[shard])
    }
}

fn lock(shard: &Mutex<HashMap<u64, InodeEntry>>) -> MutexGuard<'_, HashMap<u64, InodeEntry>> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use larder_core::{Random, Version};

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
        let (one, other) = (file(1, 1), file(2, 7));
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
        assert!(table.aliases.read().expect("not poisoned").is_empty());
    }

    #[test]
    fn each_version_has_a_stable_inode_number() {
        let table = InodeTable::with_limit(u64::MAX);
        let (old, new) = (table.remember(&file(1, 1)), table.remember(&file(1, 2)));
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
