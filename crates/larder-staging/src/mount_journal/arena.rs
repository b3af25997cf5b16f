// SPDX-License-Identifier: Apache-2.0
//! The journal's memory: slots in a shared mapping that grows by chunks.
//!
//! A slot is four words (tag, key, sequence number, counter) and a payload. The tag holds the
//! checksum, the kind and the length in bytes; the kind of a free slot is zero. It is written last,
//! in one store, so a process that is killed at any point leaves only complete records. A slot
//! keeps its size forever, so a chunk can be walked from its start to the first zero tag.
//!
//! Locking: one mutex guards the free lists, and is held only to take or return a slot.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::fd::AsRawFd,
    ptr,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use larder_core::crc32c;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

/// The size of a chunk, which is also the limit for one record. Untouched pages use no memory.
const CHUNK_BYTES: usize = 64 << 20;
const CHUNK_WORDS: usize = CHUNK_BYTES / 8;
/// Limits the journal to 64 GiB, or some 300 million inodes.
const CHUNKS_MAX: usize = 1024;
/// The words before the first slot.
pub(super) const HEADER_WORDS: usize = 8;
/// The words of a slot before its payload.
pub(super) const SLOT_WORDS: usize = 4;
const TAG: usize = 0;
const KEY: usize = 1;
const SEQUENCE: usize = 2;
const COUNTER: usize = 3;
/// A tag holds, from the lowest bit: the length, four bits for the kind, and the checksum.
const LENGTH_BITS: u32 = 28;
const LENGTH_MASK: u64 = (1 << LENGTH_BITS) - 1;
pub(super) const KINDS: usize = 16;

/// The mapped memfd. Positions are counted in words from its start.
#[derive(derive_more::Debug)]
#[debug("Arena({file:?})")]
pub(super) struct Arena {
    pub(super) file: File,
    chunks: Box<[OnceLock<Chunk>]>,
    allocator: Mutex<Allocator>,
}

#[derive(Debug, Default)]
struct Allocator {
    /// The free slots by their size in words.
    free: BTreeMap<usize, Vec<usize>>,
    /// The position after the last slot.
    end: usize,
    sequence: u64,
}

/// A record found by [`Arena::open`]. Records sort by kind and key, and then oldest first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UsedSlot {
    pub(super) kind: u8,
    pub(super) key: u64,
    sequence: u64,
    pub(super) position: usize,
}

impl Arena {
    pub(super) fn create(file: File) -> io::Result<Self> {
        let arena = Self::new(file);
        arena.map(0)?;
        arena.allocator.lock().end = HEADER_WORDS;
        Ok(arena)
    }

    /// Maps an existing journal, and returns it with its records.
    pub(super) fn open(file: File) -> io::Result<(Self, Vec<UsedSlot>)> {
        let count = usize::try_from(file.metadata()?.len()).unwrap_or(0) / CHUNK_BYTES;
        let arena = Self::create(file)?;
        let mut used = Vec::new();
        let mut allocator = arena.allocator.lock();
        for chunk in 0..count {
            arena.map(chunk)?;
            let mut position = HEADER_WORDS.max(chunk * CHUNK_WORDS);
            let end = (chunk + 1) * CHUNK_WORDS;
            while position < end {
                let word = |index: usize| arena.words(position)[index].load(Ordering::Acquire);
                if word(TAG) == 0 {
                    break;
                }
                let size = slot_words(length_of(word(TAG)));
                if position + size > end {
                    return Err(io::Error::other("a slot crosses the end of its chunk"));
                }
                match u8::try_from((word(TAG) >> LENGTH_BITS) % KINDS as u64).unwrap_or(0) {
                    0 => allocator.free.entry(size).or_default().push(position),
                    kind => {
                        let key = word(KEY);
                        let sequence = word(SEQUENCE);
                        allocator.sequence = allocator.sequence.max(sequence);
                        used.push(UsedSlot { kind, key, sequence, position });
                    }
                }
                position += size;
            }
            allocator.end = position;
        }
        drop(allocator);
        Ok((arena, used))
    }

    fn new(file: File) -> Self {
        let chunks = (0..CHUNKS_MAX).map(|_| OnceLock::new()).collect();
        Self { file, chunks, allocator: Mutex::default() }
    }

    pub(super) fn header(&self, word: usize) -> &AtomicU64 {
        &self.words(0)[word]
    }

    pub(super) fn counter(&self, position: usize) -> &AtomicU64 {
        &self.words(position)[COUNTER]
    }

    /// Writes a record and returns its position.
    pub(super) fn put(
        &self,
        kind: u8,
        key: u64,
        counter: u64,
        payload: &[u8],
    ) -> io::Result<usize> {
        let length = 8 * SLOT_WORDS + payload.len();
        let (position, sequence) = self.allocate(length)?;
        let words = self.words(position);
        for (index, value) in [(KEY, key), (SEQUENCE, sequence), (COUNTER, counter)] {
            words[index].store(value, Ordering::Relaxed);
        }
        let (whole, rest) = payload.as_chunks::<8>();
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        let values = whole.iter().chain((!rest.is_empty()).then_some(&last));
        for (word, bytes) in words[SLOT_WORDS..].iter().zip(values) {
            word.store(u64::from_ne_bytes(*bytes), Ordering::Relaxed);
        }
        let tag = (checksum(key, payload) << 32) | (u64::from(kind) << LENGTH_BITS) | length as u64;
        words[TAG].store(tag, Ordering::Release);
        Ok(position)
    }

    /// Returns the payload of a record, or `None` if its checksum is wrong.
    pub(super) fn payload(&self, position: usize) -> Option<Vec<u8>> {
        let words = self.words(position);
        let tag = words[TAG].load(Ordering::Acquire);
        let length = length_of(tag).checked_sub(8 * SLOT_WORDS)?;
        let mut payload = Vec::with_capacity(length + 8);
        for word in &words[SLOT_WORDS..][..length.div_ceil(8)] {
            payload.extend_from_slice(&word.load(Ordering::Relaxed).to_ne_bytes());
        }
        payload.truncate(length);
        (checksum(words[KEY].load(Ordering::Relaxed), &payload) == tag >> 32).then_some(payload)
    }

    pub(super) fn free(&self, position: usize) {
        let word = &self.words(position)[TAG];
        let tag = word.load(Ordering::Relaxed);
        word.store(tag & LENGTH_MASK, Ordering::Release);
        self.allocator.lock().free.entry(slot_words(length_of(tag))).or_default().push(position);
    }

    /// Takes a free slot for `length` bytes. Returns its position and the next sequence number.
    fn allocate(&self, length: usize) -> io::Result<(usize, u64)> {
        let size = slot_words(length);
        let mut allocator = self.allocator.lock();
        allocator.sequence += 1;
        if let Some(position) = allocator.free.get_mut(&size).and_then(Vec::pop) {
            return Ok((position, allocator.sequence));
        }
        if size > CHUNK_WORDS {
            return Err(io::Error::other(format!("a record of {length} bytes is too large")));
        }
        let fits = allocator.end % CHUNK_WORDS + size <= CHUNK_WORDS;
        let position = allocator.end.next_multiple_of(if fits { 1 } else { CHUNK_WORDS });
        self.map(position / CHUNK_WORDS)?;
        // Tag the slot as free before another one can follow it.
        self.words(position)[TAG].store(length as u64, Ordering::Release);
        allocator.end = position + size;
        Ok((position, allocator.sequence))
    }

    /// Maps a chunk unless it is mapped, and extends the file to contain it.
    fn map(&self, index: usize) -> io::Result<()> {
        let cell = self.chunks.get(index).ok_or(io::ErrorKind::FileTooLarge)?;
        if cell.get().is_some() {
            return Ok(());
        }
        let end = (index as u64 + 1) * CHUNK_BYTES as u64;
        if self.file.metadata()?.len() < end {
            // Exceeding this limit would raise `SIGXFSZ`.
            if getrlimit(Resource::Fsize).current.is_some_and(|limit| limit < end) {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            self.file.set_len(end)?;
        }
        let chunk = Chunk::map(&self.file, end - CHUNK_BYTES as u64)?;
        cell.get_or_init(|| chunk);
        Ok(())
    }

    /// Returns the words from `position` to the end of its chunk.
    fn words(&self, position: usize) -> &[AtomicU64] {
        let chunk = self.chunks[position / CHUNK_WORDS].get();
        &chunk.expect("positions lie in mapped chunks").words()[position % CHUNK_WORDS..]
    }
}

/// Returns the size of the slot for `length` bytes. There are few sizes, so that free slots are
/// likely to be reused.
fn slot_words(length: usize) -> usize {
    let bytes = if length <= 1024 {
        length.max(1).next_multiple_of(64)
    } else {
        length.next_power_of_two()
    };
    bytes / 8
}

fn length_of(tag: u64) -> usize {
    usize::try_from(tag & LENGTH_MASK).expect("28 bits fit in usize")
}

fn checksum(key: u64, payload: &[u8]) -> u64 {
    (u64::from(crc32c(payload)) ^ key ^ (key >> 32)) & u64::from(u32::MAX)
}

/// A shared mapping of one chunk, by its address.
struct Chunk(usize);

#[expect(unsafe_code, reason = "there is no safe way to map memory")]
impl Chunk {
    fn map(file: &File, offset: u64) -> io::Result<Self> {
        let offset = libc::off_t::try_from(offset).map_err(io::Error::other)?;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let file = file.as_raw_fd();
        // SAFETY: the kernel chooses the address, so no existing mapping is affected.
        let start = unsafe {
            libc::mmap(ptr::null_mut(), CHUNK_BYTES, access, libc::MAP_SHARED, file, offset)
        };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Self(start.expose_provenance()))
    }

    fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is aligned to a page and lives as long as `self`. The file covers it
        // and never shrinks, and all access to it is atomic.
        unsafe { std::slice::from_raw_parts(ptr::with_exposed_provenance(self.0), CHUNK_WORDS) }
    }
}

#[expect(unsafe_code, reason = "there is no safe way to unmap memory")]
impl Drop for Chunk {
    fn drop(&mut self) {
        // SAFETY: this is the range that `map` returned, and no borrow of it outlives `self`.
        unsafe { libc::munmap(ptr::with_exposed_provenance_mut(self.0), CHUNK_BYTES) };
    }
}
