// SPDX-License-Identifier: Apache-2.0
//! The mount journal: the state that a process needs to adopt a live FUSE mount.
//!
//! The journal is a set of records in a memfd, which outlives this process if another one holds
//! its descriptor. The memfd is mapped, so writing a record takes no system call. Each record is
//! owned by a [`Slot`], which is stored next to the state that it describes and removes the record
//! when dropped. A record is never modified: its replacement is written first, and of two records
//! with the same kind and key the later one counts. Only a record's counter changes in place.
//!
//! Writing never fails. If the journal cannot grow, it is marked as unusable instead, and the
//! next process mounts afresh.
//!
//! `arena` allocates the slots, and `field` encodes their contents.

mod arena;
mod field;

use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::FileExt,
    },
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arena::Arena;
pub use field::JournalField;
use larder_core::{Error, Result};
use rustix::fs::{MemfdFlags, memfd_create};

const MAGIC: u64 = u64::from_le_bytes(*b"LARDERMJ");
/// The version of the layout and of the encoding of every record.
const VERSION: u64 = 1;

/// The words of the header. The first three keep their meaning in all versions.
const MAGIC_WORD: usize = 0;
const VERSION_WORD: usize = 1;
const DEVICE_WORD: usize = 2;
const UNUSABLE_WORD: usize = 3;
const BACKING_WORD: usize = 4;

/// What a record describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    /// The mount itself.
    Mount = 1,
    /// An inode that the kernel references.
    Inode,
    /// An open stored file.
    OpenFile,
    /// An open directory.
    OpenDirectory,
    /// A file that is being written.
    Draft,
    /// An open handle to a draft.
    DraftHandle,
    /// A file that is registered for passthrough.
    Backing,
    /// A request that has not been answered.
    Request,
    /// A directory that may need a marker.
    EmptiedDirectory,
    /// The modification time of a directory.
    DirectoryTime,
    /// The number of an inode, where it is not the inode's hash.
    Alias,
    /// The store location and the settings of a Larder mount that the kernel may have cached.
    Location,
    /// The names that were linked to a draft while it is open.
    OpenLinks,
    /// An open that the kernel is expected to retry.
    OpenRetry,
    /// A lock session, or its locks on one file.
    Locks,
}

/// A handle to a mount's journal. The default value is disabled, and records nothing.
#[derive(Debug, Clone, Default)]
pub struct MountJournal(Option<Arc<Arena>>);

/// Owns a record, and removes it when dropped. The default value owns none.
#[derive(Debug, Default)]
pub struct Slot(Option<(Arc<Arena>, usize)>);

/// A record that a previous process wrote.
#[derive(Debug)]
pub struct Record {
    /// Identifies the record among those of its kind.
    pub key: u64,
    /// Keeps the record in the journal.
    pub slot: Slot,
}

/// The records that a previous process left, by kind.
#[derive(Debug, Default)]
pub struct Records([Vec<Record>; arena::KINDS]);

impl MountJournal {
    /// Creates an empty journal for the mount with the device number `device`.
    pub fn create(device: u64) -> io::Result<Self> {
        let arena = Arena::create(memfd_create("larder-journal", MemfdFlags::CLOEXEC)?.into())?;
        for (word, value) in [(MAGIC_WORD, MAGIC), (VERSION_WORD, VERSION), (DEVICE_WORD, device)] {
            arena.header(word).store(value, Ordering::Release);
        }
        Ok(Self(Some(Arc::new(arena))))
    }

    /// Returns the device number of the mount that a journal of any version belongs to.
    pub fn device_of(journal: &File) -> Option<u64> {
        header_word(journal, MAGIC_WORD).filter(|magic| *magic == MAGIC)?;
        header_word(journal, DEVICE_WORD)
    }

    /// Opens the journal of a process that has exited, and returns its records.
    ///
    /// Fails if the journal has another version, is damaged, or was marked as unusable.
    pub fn open(journal: OwnedFd) -> Result<(Self, Records)> {
        let file = File::from(journal);
        Self::device_of(&file).ok_or_else(damaged)?;
        let version = header_word(&file, VERSION_WORD).ok_or_else(damaged)?;
        if version != VERSION {
            return Err(Error::unsupported(format!(
                "its journal has version {version}, and this release reads version {VERSION}"
            )));
        }
        if header_word(&file, UNUSABLE_WORD) != Some(0) {
            return Err(Error::corrupt("its journal is incomplete"));
        }
        let (arena, mut used) = Arena::open(file).map_err(|error| damaged().with_source(error))?;
        let arena = Arc::new(arena);
        used.sort_unstable();
        let mut records = Records::default();
        for found in used {
            let record =
                Record { key: found.key, slot: Slot(Some((Arc::clone(&arena), found.position))) };
            let of_kind = &mut records.0[usize::from(found.kind)];
            of_kind.pop_if(|replaced| replaced.key == record.key);
            of_kind.push(record);
        }
        Ok((Self(Some(arena)), records))
    }

    /// Returns the memfd, or `None` if the journal is disabled.
    pub fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.0.as_ref().map(|arena| arena.file.as_fd())
    }

    /// Writes a record with the fields that `encode` appends. It supersedes any record with the
    /// same kind and key.
    #[must_use]
    pub fn put(
        &self,
        kind: RecordKind,
        key: u64,
        counter: u64,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Slot {
        let Some(arena) = &self.0 else { return Slot(None) };
        let mut payload = Vec::with_capacity(256);
        encode(&mut payload);
        match arena.put(kind as u8, key, counter, &payload) {
            Ok(position) => Slot(Some((Arc::clone(arena), position))),
            Err(error) => {
                if self.mark_unusable() {
                    tracing::warn!(
                        %error,
                        "cannot grow the mount's journal; the mount will not survive a restart"
                    );
                }
                Slot(None)
            }
        }
    }

    /// Prevents any later adoption. Returns `false` if it was prevented already.
    pub fn mark_unusable(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.header(UNUSABLE_WORD).swap(1, Ordering::AcqRel) == 0)
    }

    /// Returns the word that holds the last passthrough backing id that the kernel handed out.
    pub fn last_backing_id(&self) -> Option<&AtomicU64> {
        self.0.as_ref().map(|arena| arena.header(BACKING_WORD))
    }
}

impl Slot {
    /// Returns the record's counter, or zero if there is no record.
    pub fn counter(&self) -> u64 {
        self.0.as_ref().map_or(0, |(arena, at)| arena.counter(*at).load(Ordering::Acquire))
    }

    /// Changes the record's counter in place.
    pub fn set_counter(&self, value: u64) {
        if let Some((arena, position)) = &self.0 {
            arena.counter(*position).store(value, Ordering::Release);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some((arena, position)) = &self.0 {
            arena.free(*position);
        }
    }
}

impl Record {
    /// Verifies and decodes the record.
    ///
    /// Fails with `Corrupt` if the checksum is wrong, or the record does not hold exactly one `T`.
    pub fn read<T: JournalField>(&self) -> Result<T> {
        self.read_with(T::decode)
    }

    /// Like [`Record::read`], for a value that needs context to be decoded.
    pub fn read_with<T>(&self, decode: impl FnOnce(&mut &[u8]) -> Option<T>) -> Result<T> {
        let payload = self.slot.0.as_ref().and_then(|(arena, position)| arena.payload(*position));
        let mut rest = payload.as_deref().ok_or_else(damaged)?;
        decode(&mut rest).filter(|_| rest.is_empty()).ok_or_else(damaged)
    }
}

impl Records {
    /// Removes and returns the records of one kind.
    pub fn take(&mut self, kind: RecordKind) -> Vec<Record> {
        std::mem::take(&mut self.0[kind as usize])
    }
}

fn header_word(journal: &File, word: usize) -> Option<u64> {
    let mut bytes = [0; 8];
    journal.read_exact_at(&mut bytes, 8 * word as u64).ok()?;
    Some(u64::from_ne_bytes(bytes))
}

fn damaged() -> Error {
    Error::corrupt("its journal is damaged")
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, mem::forget};

    use larder_core::Random;

    use super::*;

    fn file_of(journal: &MountJournal) -> File {
        journal.descriptor().unwrap().try_clone_to_owned().unwrap().into()
    }

    fn put(journal: &MountJournal, key: u64, text: &String) -> Slot {
        journal.put(RecordKind::Inode, key, key + 1, |out| text.encode(out))
    }

    /// Each generation changes records at random and then ends without running destructors, at
    /// times between writing a replacement and removing the record that it replaces.
    #[test]
    fn successors_see_what_a_map_holds() {
        let random = Random::seeded(1);
        let mut model = BTreeMap::new();
        let mut journal = MountJournal::create(7).unwrap();
        let mut slots = BTreeMap::new();
        for generation in 0..20 {
            for step in 0..500 {
                let key = random.below(100);
                if random.below(3) == 0 {
                    drop((model.remove(&key), slots.remove(&key)));
                    continue;
                }
                let text = format!("{generation}/{step}").repeat(random.below(300) as usize);
                let replaced = slots.insert(key, put(&journal, key, &text));
                model.insert(key, text);
                if step == 499 {
                    forget(replaced);
                }
            }
            forget(slots);
            let (next, mut records) = MountJournal::open(file_of(&journal).into()).unwrap();
            let records = records.take(RecordKind::Inode);
            assert!(records.iter().all(|it| it.slot.counter() == it.key + 1));
            let found = records.iter().map(|it| (it.key, it.read::<String>().unwrap()));
            assert_eq!(found.collect::<BTreeMap<_, _>>(), model);
            (journal, slots) = (next, records.into_iter().map(|it| (it.key, it.slot)).collect());
        }
    }

    #[test]
    fn grows_and_reuses_its_memory() {
        let journal = MountJournal::create(7).unwrap();
        let large = "x".repeat(9 << 20);
        let fill = || (0..5).map(|key| put(&journal, key, &large)).collect::<Vec<_>>();
        drop(fill());
        let length = file_of(&journal).metadata().unwrap().len();
        forget(fill());
        assert_eq!(file_of(&journal).metadata().unwrap().len(), length);
        let (_, mut records) = MountJournal::open(file_of(&journal).into()).unwrap();
        let records = records.take(RecordKind::Inode);
        assert!(
            records.len() == 5 && records.iter().all(|it| it.read::<String>().unwrap() == large)
        );
    }

    #[test]
    fn rejects_damage_other_versions_and_gaps() {
        let journal = MountJournal::create(7).unwrap();
        let _slot = put(&journal, 1, &"some text".to_owned());
        let file = file_of(&journal);
        let open = || MountJournal::open(file_of(&journal).into());
        file.write_all_at(b"?", 8 * (arena::HEADER_WORDS + arena::SLOT_WORDS) as u64 + 3).unwrap();
        let records = open().unwrap().1.take(RecordKind::Inode);
        assert!(records[0].read::<String>().is_err());
        forget(records);
        drop(put(&journal, 2, &"x".repeat(64 << 20)));
        assert!(open().unwrap_err().to_string().contains("incomplete"));
        file.write_all_at(&2_u64.to_ne_bytes(), 8).unwrap();
        assert!(open().unwrap_err().to_string().contains("has version 2"));
        assert_eq!(MountJournal::device_of(&file), Some(7));
    }
}
