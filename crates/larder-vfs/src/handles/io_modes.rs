// SPDX-License-Identifier: Apache-2.0
//! FUSE passthrough: lets the kernel read cached files directly.
//!
//! Passthrough applies to a file that is completely cached in one local file and fully verified.
//! That local file is registered at open as the *backing file*. Reads and memory mappings then
//! bypass this process.
//!
//! The kernel allows one backing file per inode at a time, and rejects a mix of passthrough and
//! regular opens with `EIO`. So the first open of an inode decides the *I/O mode* for all opens
//! that overlap with it. This module counts an open from before its reply is sent until its
//! release. By the time of the release, the kernel has stopped using the mode for that open.
//!
//! A backing file can't be exchanged, so a writer has to share it (`versions/takeover`).
//!
//! The kernel checks no checksums, so the whole file is verified when it is opened. A verification
//! is trusted for ten minutes, and for as long as the file stays open (`docs/guarantees.md`).
//!
//! Locking: one mutex guards the table of open inodes. It is held for a single lookup or update,
//! while a backing file is registered with the kernel, and while an inode becomes a draft. During a
//! push (`pushes`) only its inode is locked.

use std::{
    collections::{HashMap, hash_map::Entry},
    os::unix::fs::MetadataExt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use larder_client::{LocalFile, LocalHold, ReadMedium};
use larder_core::{OpenFile, page::SMALL_FILE_MAX};
use larder_staging::{
    Draft, StagedFile,
    mount_journal::{MountJournal, Record, RecordKind, Slot},
};
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::kernel::Kernel;

/// Up to this length, the mount's own page cache is faster: registering a backing file for each
/// open takes longer than reading the file. For longer files, a second copy in memory costs more.
const PAGE_CACHED_MAX: u64 = 256 << 10;

/// Returns whether a file of `length` bytes is better read by passthrough.
pub(crate) fn pays_off(length: u64, medium: ReadMedium) -> bool {
    match medium {
        ReadMedium::Memory => length > PAGE_CACHED_MAX,
        // A small file shares its cache file with others, so the kernel can't read it directly.
        ReadMedium::Disk => length > SMALL_FILE_MAX,
    }
}

/// The backing file of an open inode, or `None` if its reads go through this process.
pub(crate) type IoMode = Option<Arc<BackingFile>>;

/// A backing file that the cache has given up.
#[derive(Debug)]
pub(crate) struct TakenFile {
    pub(crate) staged: StagedFile,
    /// Its inode number on disk.
    pub(crate) on_disk: u64,
}

/// A backing file that is registered with the kernel, until it is dropped.
#[derive(Debug)]
pub(crate) struct BackingFile {
    pub(crate) id: u32,
    kernel: Arc<dyn Kernel>,
    /// Lets the next process close the id if this one does not.
    _slot: Slot,
    /// The file's inode number on disk, which is the record's counter; 0 in earlier releases.
    on_disk: u64,
    /// After an adoption, empty until the file is found in the cache again.
    pub(crate) file: OnceLock<Arc<OpenFile>>,
    /// Keeps the file for the next attempt of a writer that has lost a race.
    taken: Mutex<Option<TakenFile>>,
    /// Without this, the file stays intact anyway, because the page store never punches holes in a
    /// file that it has exposed. But no writer could take it over once the cache has dropped it.
    hold: Mutex<Option<LocalHold>>,
    has_refused: AtomicBool,
}

impl BackingFile {
    /// Holds `local` after an adoption, if that is the file which the kernel reads.
    pub(crate) fn attach(&self, LocalFile { file, hold }: LocalFile) {
        if file.metadata().is_ok_and(|it| it.ino() == self.on_disk) && self.file.set(file).is_ok() {
            *self.hold.lock() = Some(hold);
        }
    }

    /// Lets the cache evict the file.
    pub(crate) fn unpin(&self) {
        self.hold.lock().take();
    }

    /// Records that the file could not be taken from the cache.
    pub(crate) fn record_refusal(&self) {
        self.has_refused.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_refused(&self) -> bool {
        self.has_refused.load(Ordering::Relaxed)
    }

    pub(crate) fn replace_taken(&self, file: Option<TakenFile>) -> Option<TakenFile> {
        std::mem::replace(&mut self.taken.lock(), file)
    }
}

impl Drop for BackingFile {
    fn drop(&mut self) {
        self.kernel.close_backing(self.id);
    }
}

/// Tracks the I/O mode (passthrough or regular) of each open inode.
#[derive(Debug)]
pub(crate) struct IoModes {
    kernel: Arc<dyn Kernel>,
    journal: MountJournal,
    open: Mutex<OpenInodes<Arc<BackingFile>>>,
    /// Notified when an inode is unlocked.
    unlocked: Condvar,
    /// The backing files of an earlier release, which has not recorded which files they are.
    unknown: OnceLock<Vec<Weak<BackingFile>>>,
}

impl IoModes {
    pub(crate) fn new(kernel: Arc<dyn Kernel>, journal: MountJournal) -> Self {
        let (open, unlocked, unknown) = Default::default();
        Self { kernel, journal, open, unlocked, unknown }
    }

    /// Restores the `opens` of a previous process, each an inode and its backing id. Returns
    /// all backing files; dropping them closes the ids that no handle uses.
    pub(crate) fn restore(
        &self,
        opens: Vec<(u64, Option<u32>)>,
        backings: Vec<Record>,
    ) -> Vec<Arc<BackingFile>> {
        let restore = |Record { key, slot }| {
            let id = u32::try_from(key).ok()?;
            let kernel = Arc::clone(&self.kernel);
            let on_disk = slot.counter();
            let (file, taken, hold, has_refused) = Default::default();
            let backing =
                BackingFile { id, kernel, _slot: slot, on_disk, file, taken, hold, has_refused };
            Some((id, Arc::new(backing)))
        };
        let backings: HashMap<_, _> = backings.into_iter().filter_map(restore).collect();
        for (inode, id) in opens {
            self.open.lock().acquire(inode, || backings.get(&id?).cloned());
        }
        // The kernel hands out consecutive ids. The process may have died just after getting one.
        if let Some(last) = self.journal.last_backing_id()
            && let Ok(next) = u32::try_from(last.load(Ordering::Relaxed) + 1)
            && (backings.contains_key(&next) || self.kernel.close_backing(next))
        {
            last.store(next.into(), Ordering::Relaxed);
        }
        let unknown = backings.values().filter(|it| it.on_disk == 0);
        self.unknown.get_or_init(|| unknown.map(Arc::downgrade).collect());
        backings.into_values().collect()
    }

    /// Returns whether the next open of `inode` would decide its I/O mode.
    pub(crate) fn is_undecided(&self, inode: u64) -> bool {
        !self.open.lock().contains(inode)
    }

    /// Returns the backing file of `inode`, if it is open in passthrough mode.
    pub(crate) fn backing(&self, inode: u64) -> Option<Arc<BackingFile>> {
        self.open.lock().modes.get(&inode)?.backing.clone()
    }

    /// Returns the inodes that are open in passthrough mode.
    pub(crate) fn passthrough_inodes(&self) -> Vec<u64> {
        let open = self.open.lock();
        open.modes.iter().filter(|(_, it)| it.backing.is_some()).map(|(inode, _)| *inode).collect()
    }

    /// Registers an open of `inode` and returns its backing file, if any. An inode that is already
    /// open keeps its mode. Otherwise `local` becomes the backing file if the kernel accepts it.
    pub(crate) fn acquire(&self, inode: u64, local: Option<LocalFile>) -> IoMode {
        self.lock_for(inode).acquire(inode, || self.register(local?))
    }

    /// Returns whether `inode` has exactly one open.
    pub(super) fn is_sole_open(&self, inode: u64) -> bool {
        self.open.lock().modes.get(&inode).is_some_and(|it| it.opens == 1)
    }

    /// Runs `work` if the caller's open is the only one of `inode`. Until it returns, the inode
    /// gets no further open and does not become a draft.
    pub(super) fn as_sole_open(&self, inode: u64, work: impl FnOnce(&dyn Kernel)) {
        match self.open.lock().modes.get_mut(&inode) {
            Some(open @ OpenInode { opens: 1, backing: None, .. }) => open.is_locked = true,
            _ => return,
        }
        work(&*self.kernel);
        self.open.lock().modes.entry(inode).and_modify(|it| it.is_locked = false);
        self.unlocked.notify_all();
    }

    /// Locks the table, once `inode` is not locked.
    fn lock_for(&self, inode: u64) -> MutexGuard<'_, OpenInodes<Arc<BackingFile>>> {
        let mut open = self.open.lock();
        self.unlocked
            .wait_while(&mut open, |it| it.modes.get(&inode).is_some_and(|it| it.is_locked));
        open
    }

    /// Registers an open of `draft` and returns its backing id, if the kernel is reading its staged
    /// file directly. That file may be one of those that were just `restored`.
    pub(crate) fn join(&self, draft: &Draft, restored: &[Arc<BackingFile>]) -> Option<u32> {
        let on_disk = draft.backing_number()?;
        let mut open = self.open.lock();
        let current = open.modes.get(&draft.number).and_then(|it| it.backing.clone());
        let backing = current.iter().chain(restored).find(|it| it.on_disk == on_disk)?;
        open.acquire(draft.number, || Some(Arc::clone(backing))).map(|it| it.id)
    }

    /// Returns whether it is known which cache files the kernel is reading.
    pub(crate) fn knows_all_files(&self) -> bool {
        self.unknown.get().into_iter().flatten().all(|it| it.strong_count() == 0)
    }

    /// Returns whether the file `on_disk` backs no other inode, and `inode` has no other.
    pub(crate) fn is_exclusive(&self, inode: u64, on_disk: u64) -> bool {
        self.open.lock().modes.iter().all(|(number, mode)| match &mode.backing {
            Some(backing) if *number == inode => backing.on_disk == on_disk,
            Some(backing) => backing.on_disk != on_disk,
            None => true,
        })
    }

    fn register(&self, local: LocalFile) -> Option<Arc<BackingFile>> {
        let on_disk = local.file.metadata().ok()?.ino();
        let id = self.kernel.open_backing(&local.file)?;
        let slot = self.journal.put(RecordKind::Backing, id.into(), on_disk, |_| ());
        if let Some(last) = self.journal.last_backing_id() {
            last.store(id.into(), Ordering::Relaxed);
        }
        let kernel = Arc::clone(&self.kernel);
        let (taken, has_refused) = Default::default();
        let file = local.file.into();
        let hold = Mutex::new(Some(local.hold));
        Some(Arc::new(BackingFile {
            id,
            kernel,
            _slot: slot,
            on_disk,
            file,
            taken,
            hold,
            has_refused,
        }))
    }

    /// Runs `work` unless `inode` has another backing file than the one that was `taken` over. It
    /// gets none meanwhile.
    pub(crate) fn unless_passthrough<T>(
        &self,
        inode: u64,
        taken: Option<u64>,
        work: impl FnOnce() -> T,
    ) -> Option<T> {
        let open = self.lock_for(inode);
        let backing = open.modes.get(&inode).and_then(|it| it.backing.as_ref());
        backing.is_none_or(|it| Some(it.on_disk) == taken).then(work)
    }

    /// Unregisters one open of `inode`. The last one releases the backing file.
    pub(crate) fn release(&self, inode: u64) {
        let unused = self.open.lock().release(inode);
        drop(unused);
    }
}

/// The open count and optional backing file of each open inode.
#[derive(Debug)]
struct OpenInodes<B> {
    modes: HashMap<u64, OpenInode<B>>,
}

#[derive(Debug)]
struct OpenInode<B> {
    opens: u64,
    backing: Option<B>,
    is_locked: bool,
}

impl<B> Default for OpenInodes<B> {
    fn default() -> Self {
        Self { modes: HashMap::new() }
    }
}

impl<B: Clone> OpenInodes<B> {
    fn contains(&self, inode: u64) -> bool {
        self.modes.contains_key(&inode)
    }

    fn acquire(&mut self, inode: u64, decide: impl FnOnce() -> Option<B>) -> Option<B> {
        let open = self.modes.entry(inode).or_insert_with(|| OpenInode {
            opens: 0,
            backing: decide(),
            is_locked: false,
        });
        open.opens += 1;
        open.backing.clone()
    }

    /// Decrements the open count, and returns the backing file if this was the last open.
    fn release(&mut self, inode: u64) -> Option<B> {
        let Entry::Occupied(mut open) = self.modes.entry(inode) else { return None };
        open.get_mut().opens -= 1;
        if open.get().opens > 0 {
            return None;
        }
        open.remove().backing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_open_decides_mode_until_last_close() {
        let mut open = OpenInodes::default();
        assert_eq!(open.acquire(1, || Some('a')), Some('a'));
        assert_eq!(open.acquire(1, || Some('b')), Some('a'), "one backing file at a time");
        assert_eq!(open.acquire(2, || None), None);
        assert_eq!(open.acquire(2, || Some('c')), None, "modes are never mixed");
        assert_eq!(open.release(1), None);
        assert!(open.contains(1));
        assert_eq!(open.release(1), Some('a'));
        assert_eq!(open.acquire(1, || Some('d')), Some('d'), "the mode is decided again");
        assert_eq!((open.release(2), open.release(2), open.release(2)), (None, None, None));
        assert!(!open.contains(2));
    }
}
