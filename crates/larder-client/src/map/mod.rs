// SPDX-License-Identifier: Apache-2.0
//! Reads local files through memory mappings, which avoids a system call per read.
//! A warm GET of 1 MiB takes 0.44 of the CPU time that it does without them; of 100 KiB, 0.69.
//!
//! Used only for recently read bytes, which are in the page cache: a major page fault would block
//! the thread and is slower than a `read`. Mapped bytes are no more trustworthy than those from
//! `read`, so the caller must verify the copy.
//!
//! A mapping keeps its file open, so the open file owns the mapping ([`OpenFile::companion`]), and
//! both are dropped together. An evicted file thus frees its blocks immediately, even if a
//! [`LazyMmap`] still refers to the mapping. Dropping the [`LazyMmap`] also removes the mapping,
//! which frees the kernel's page tables.

mod bus_error;
mod mapped;
mod mmap_cache;
mod verified_pages;

pub use mapped::MappedBytes;
pub(crate) use mapped::is_known_in_memory;
pub(crate) use mmap_cache::{MmapCache, REGION};
pub(crate) use verified_pages::VerifiedFiles;

use std::{
    collections::BTreeMap,
    fs::File,
    ops::Range,
    os::fd::AsRawFd,
    ptr::{NonNull, null_mut},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use larder_core::OpenFile;
use parking_lot::Mutex;

/// Maximum concurrent mappings; the kernel allows 65,530 per process.
const MAPS_MAX: usize = 16_384;

static MAPS: AtomicUsize = AtomicUsize::new(0);

/// A range of a file that is mapped lazily, on the first read.
#[derive(Debug)]
pub(crate) struct LazyMmap {
    file: Weak<OpenFile>,
    bytes: Range<u64>,
    map: OnceLock<Weak<FileMmap>>,
}

impl LazyMmap {
    /// Creates a lazy mapping of this range of a file.
    pub(crate) fn new(file: Weak<OpenFile>, bytes: Range<u64>) -> Self {
        Self { file, bytes, map: OnceLock::new() }
    }

    /// Returns whether the mapping covers this range of this file.
    pub(crate) fn covers(&self, file: &Weak<OpenFile>, bytes: &Range<u64>) -> bool {
        self.file.ptr_eq(file) && self.bytes.start <= bytes.start && bytes.end <= self.bytes.end
    }

    /// Returns the mapping, creating it on first use; `None` if mapping failed or the file was
    /// closed.
    pub(crate) fn map(&self) -> Option<Arc<FileMmap>> {
        self.map.get_or_init(|| self.make().unwrap_or_default()).upgrade()
    }

    /// Returns whether mapping has been attempted.
    pub(crate) fn is_mapped(&self) -> bool {
        self.map.get().is_some()
    }

    fn make(&self) -> Option<Weak<FileMmap>> {
        let file = self.file.upgrade()?;
        let map = Arc::new(FileMmap::new(&file, self.bytes.clone())?);
        let weak = Arc::downgrade(&map);
        file.companion(|_| FileMappings::default())?.by_address.lock().insert(map.start, map);
        Some(weak)
    }
}

impl Drop for LazyMmap {
    fn drop(&mut self) {
        let map = self.map.get().and_then(Weak::upgrade);
        if let (Some(map), Some(file)) = (map, self.file.upgrade())
            && let Some(maps) = file.companion(|_| FileMappings::default())
        {
            maps.by_address.lock().remove(&map.start);
        }
    }
}

/// The memory mappings of one open file, keyed by address.
#[derive(Debug, Default)]
struct FileMappings {
    by_address: Mutex<BTreeMap<usize, Arc<FileMmap>>>,
}

/// A read-only memory mapping of part of a file.
#[derive(Debug)]
pub(crate) struct FileMmap {
    /// The address of the first byte, stored as an integer so that no reference to the memory is
    /// held.
    start: usize,
    length: usize,
    /// The file offset of the first byte.
    offset: u64,
    /// Set once a read has faulted. The affected pages read as zeros from then on.
    is_broken: AtomicBool,
}

impl FileMmap {
    fn new(file: &File, bytes: Range<u64>) -> Option<Self> {
        let page = bus_error::page_size() as u64;
        let offset = bytes.start / page * page;
        let length = usize::try_from(bytes.end - offset).ok().filter(|length| *length > 0)?;
        if !bus_error::ensure_handler() || MAPS.fetch_add(1, Ordering::Relaxed) >= MAPS_MAX {
            MAPS.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        let start = i64::try_from(offset).ok().and_then(|offset| mmap_file(file, offset, length));
        if start.is_none() {
            MAPS.fetch_sub(1, Ordering::Relaxed);
        }
        let start = start?.as_ptr().expose_provenance();
        Some(Self { start, length, offset, is_broken: AtomicBool::new(false) })
    }

    /// Translates a file range to an offset in the mapping; `None` if it is out of range or the
    /// mapping is broken.
    fn find(&self, offset: u64, length: usize) -> Option<usize> {
        let at = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let is_inside = at.checked_add(length).is_some_and(|end| end <= self.length);
        (is_inside && !self.is_broken.load(Ordering::Relaxed)).then_some(at)
    }

    /// Copies the bytes at file offset `offset`. Returns `false` on failure, leaving `into`
    /// unspecified.
    pub(crate) fn copy(&self, offset: u64, into: &mut [u8]) -> bool {
        let Some(at) = self.find(offset, into.len()) else { return false };
        // SAFETY: these bytes are within the map, which lasts as long as `self`.
        #[expect(unsafe_code, reason = "the mapped file may be modified concurrently")]
        let is_whole = unsafe { bus_error::copy(self.start + at, into) };
        if !is_whole {
            self.is_broken.store(true, Ordering::Relaxed);
        }
        is_whole
    }

    /// Copies the bytes at file offset `offset` and returns the CRC-32C of the copy; `None` on
    /// failure.
    pub(crate) fn copy_with_checksum(&self, offset: u64, into: &mut [u8]) -> Option<u32> {
        let at = self.find(offset, into.len())?;
        // SAFETY: these bytes are within the map, which lasts as long as `self`.
        #[expect(unsafe_code, reason = "the mapped file may be modified concurrently")]
        let checksum = unsafe { bus_error::copy_with_checksum(self.start + at, into) };
        if checksum.is_none() {
            self.is_broken.store(true, Ordering::Relaxed);
        }
        checksum
    }

    /// Returns the CRC-32C of this range of the file; `None` if it is unreadable. The caller must
    /// hold the extent, so that the page store does not modify the range.
    pub(crate) fn checksum(&self, bytes: Range<u64>) -> Option<u32> {
        let length = usize::try_from(bytes.end - bytes.start).ok()?;
        let at = self.find(bytes.start, length)?;
        // SAFETY: these bytes are within the map, which lives as long as `self`, and the caller
        // holds their extent.
        #[expect(unsafe_code, reason = "the mapped file may be modified concurrently")]
        let checksum = unsafe { bus_error::checksum(self.start + at, length) };
        if checksum.is_none() {
            self.is_broken.store(true, Ordering::Relaxed);
        }
        checksum
    }
}

impl Drop for FileMmap {
    fn drop(&mut self) {
        // SAFETY: `new` mapped this range, and no reader remains.
        #[expect(unsafe_code, reason = "there is no safe way to unmap memory")]
        unsafe {
            libc::munmap(std::ptr::with_exposed_provenance_mut(self.start), self.length)
        };
        MAPS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Maps `length` bytes of a file at an address chosen by the kernel.
fn mmap_file(file: &File, offset: i64, length: usize) -> Option<NonNull<u8>> {
    let flags = libc::MAP_SHARED;
    let descriptor = file.as_raw_fd();
    // SAFETY: the kernel chooses an unused address range.
    #[expect(unsafe_code, reason = "there is no safe way to map a file")]
    let start =
        unsafe { libc::mmap(null_mut(), length, libc::PROT_READ, flags, descriptor, offset) };
    NonNull::new(start.cast()).filter(|_| start != libc::MAP_FAILED)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, MetadataExt};

    use larder_core::crc32c;

    use super::*;

    const MIB: usize = 1 << 20;

    fn file() -> (Vec<u8>, Arc<OpenFile>) {
        let bytes: Vec<u8> = (0..4 * MIB + 100).map(|at| ((at * at) >> 9) as u8).collect();
        let file = tempfile::tempfile().expect("a file");
        file.write_all_at(&bytes, 0).expect("written");
        (bytes, Arc::new(OpenFile::new(file)))
    }

    fn mappable(file: &Arc<OpenFile>, bytes: Range<usize>) -> LazyMmap {
        LazyMmap::new(Arc::downgrade(file), bytes.start as u64..bytes.end as u64)
    }

    /// Counts this process's mappings of the file.
    fn maps(inode: u64) -> usize {
        let maps = std::fs::read_to_string("/proc/self/maps").expect("readable");
        maps.lines().filter(|line| line.contains(&format!(" {inode} "))).count()
    }

    #[test]
    fn copies_only_within_the_mapping() {
        let (bytes, file) = file();
        let mappable = mappable(&file, 5000..bytes.len());
        let map = mappable.map().expect("mapped");
        for (from, length) in [(5000, 1), (8191, 2), (MIB, 3 * MIB), (4 * MIB, 100)] {
            let mut into = vec![0; length];
            assert!(map.copy(from as u64, &mut into));
            assert!(into == bytes[from..from + length]);
            into.fill(0);
            let checksum = crc32c(&bytes[from..from + length]);
            let from = from as u64;
            assert_eq!(map.copy_with_checksum(from, &mut into), Some(checksum));
            assert_eq!(crc32c(&into), checksum);
            assert_eq!(map.checksum(from..from + length as u64), Some(checksum));
        }
        assert!(!map.copy(4 * MIB as u64, &mut [0; 101]));
        assert!(!map.copy(0, &mut [0; 1]));
        assert!(!map.copy(u64::MAX, &mut [0; 1]));
    }

    #[test]
    fn truncation_fails_the_copy_without_crashing() {
        let (_, file) = file();
        let mappable = mappable(&file, 0..4 * MIB);
        let map = mappable.map().expect("mapped");
        let mut into = vec![0; 2 * MIB];
        assert!(map.copy(0, &mut into));
        file.set_len(MIB as u64).expect("truncate");
        assert!(!map.copy(0, &mut into), "half of the range is now past the end");
        assert!(!map.copy(0, &mut into[..10]), "a broken mapping is not reused");
        let other = self::mappable(&file, 0..4 * MIB);
        assert_eq!(other.map().expect("mapped").copy_with_checksum(0, &mut into), None);
    }

    /// Runs itself in a child process, since the signal kills the process.
    #[test]
    fn unguarded_bus_error_is_fatal() {
        const CHILD: &str = "LARDER_TEST_BUS_ERROR";
        if std::env::var_os(CHILD).is_none() {
            let name = "map::tests::unguarded_bus_error_is_fatal";
            let mut child = std::process::Command::new(std::env::current_exe().expect("a path"));
            let status = child.args(["--exact", name]).env(CHILD, "1").status().expect("it ran");
            assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(libc::SIGBUS));
            return;
        }
        let (_, file) = file();
        assert!(mappable(&file, 0..MIB).map().is_some(), "mapping installs the handler");
        let start = mmap_file(&file, 0, MIB).expect("mapped");
        file.set_len(0).expect("truncate");
        // SAFETY: the address is mapped; the test deliberately reads past the end of the file.
        #[expect(unsafe_code, reason = "deliberately reads without the SIGBUS guard")]
        let byte = unsafe { start.read_volatile() };
        panic!("read {byte} past the end of the file");
    }

    #[test]
    fn mapping_is_dropped_with_its_owner_or_file() {
        let (_, file) = file();
        let inode = file.metadata().expect("metadata").ino();
        let first = mappable(&file, 0..MIB);
        let second = mappable(&file, 2 * MIB..3 * MIB);
        assert_eq!(maps(inode), 0, "nothing was read");
        assert!(first.map().is_some() && second.map().is_some());
        assert_eq!(maps(inode), 2);
        drop(first);
        assert_eq!(maps(inode), 1);
        drop(file);
        assert_eq!(maps(inode), 0, "a mapping would keep the file's blocks allocated");
        assert!(second.map().is_none());
    }
}
