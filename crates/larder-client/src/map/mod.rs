// SPDX-License-Identifier: Apache-2.0
//! Reading parts of local files through memory: a copy without a system call.
//!
//! Only for bytes that somebody has read just now, so that they are in the page cache: a page
//! fault that waits for the disk would hold up a thread, and is served worse than a `read`. What
//! comes out is as good as what `read` gives and no better: whoever copies compares the copy.
//!
//! A map holds its file open. So it belongs to the open file ([`OpenFile::companion`]) and ends
//! with it: a file that was evicted gives its blocks back at once, whoever reads through a
//! [`Mappable`]. It ends with its mappable too, which frees the kernel's tables for it.

mod again;
mod believed;
mod bus_error;
mod mapped;

pub(crate) use again::{Again, REGION};
pub use mapped::Mapped;

use std::{
    collections::BTreeMap,
    fs::File,
    ops::Range,
    os::fd::AsRawFd,
    ptr::{NonNull, null_mut},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use larder_core::OpenFile;

/// So many maps at once; the kernel allows a process 65,530.
const MAPS_MAX: usize = 16_384;

static MAPS: AtomicUsize = AtomicUsize::new(0);

/// A part of a file that may be read through memory. Nothing is mapped before the first read.
#[derive(Debug)]
pub(crate) struct Mappable {
    file: Weak<OpenFile>,
    bytes: Range<u64>,
    map: OnceLock<Weak<Map>>,
}

impl Mappable {
    /// These bytes of a file.
    pub(crate) fn new(file: Weak<OpenFile>, bytes: Range<u64>) -> Self {
        Self { file, bytes, map: OnceLock::new() }
    }

    /// Whether these bytes of this file can be read through it.
    pub(crate) fn covers(&self, file: &Weak<OpenFile>, bytes: &Range<u64>) -> bool {
        self.file.ptr_eq(file) && self.bytes.start <= bytes.start && bytes.end <= self.bytes.end
    }

    /// The map; `None` when there can be none, or the file was closed.
    pub(crate) fn map(&self) -> Option<Arc<Map>> {
        self.map.get_or_init(|| self.make().unwrap_or_default()).upgrade()
    }

    /// Whether somebody has read through it.
    pub(crate) fn is_mapped(&self) -> bool {
        self.map.get().is_some()
    }

    fn make(&self) -> Option<Weak<Map>> {
        let file = self.file.upgrade()?;
        let map = Arc::new(Map::new(&file, self.bytes.clone())?);
        let weak = Arc::downgrade(&map);
        file.companion(|_| Maps::default())?.lock().insert(map.start, map);
        Some(weak)
    }
}

impl Drop for Mappable {
    fn drop(&mut self) {
        let map = self.map.get().and_then(Weak::upgrade);
        if let (Some(map), Some(file)) = (map, self.file.upgrade())
            && let Some(maps) = file.companion(|_| Maps::default())
        {
            maps.lock().remove(&map.start);
        }
    }
}

/// The maps of one open file, by their addresses.
#[derive(Debug, Default)]
struct Maps(Mutex<BTreeMap<usize, Arc<Map>>>, believed::Believed);

/// What was compared of a file.
pub(crate) fn believed(file: &OpenFile) -> Option<&believed::Believed> {
    file.companion(|_| Maps::default()).map(|maps| &maps.1)
}

impl Maps {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, Arc<Map>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A part of a file in memory.
#[derive(Debug)]
pub(crate) struct Map {
    /// The address of the first byte. Kept as a number: no reference to it is ever kept.
    start: usize,
    length: usize,
    /// Where the first byte lies in the file.
    offset: u64,
    /// Some of the bytes could not be had, and read as zeros ever since.
    is_broken: AtomicBool,
}

impl Map {
    fn new(file: &File, bytes: Range<u64>) -> Option<Self> {
        let page = bus_error::page_size() as u64;
        let offset = bytes.start / page * page;
        let length = usize::try_from(bytes.end - offset).ok().filter(|length| *length > 0)?;
        if !bus_error::is_caught() || MAPS.fetch_add(1, Ordering::Relaxed) >= MAPS_MAX {
            MAPS.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        let start = i64::try_from(offset).ok().and_then(|offset| place(file, offset, length));
        if start.is_none() {
            MAPS.fetch_sub(1, Ordering::Relaxed);
        }
        let start = start?.as_ptr().expose_provenance();
        Some(Self { start, length, offset, is_broken: AtomicBool::new(false) })
    }

    /// Where in the map the bytes lie that begin at `offset` of the file.
    fn find(&self, offset: u64, length: usize) -> Option<usize> {
        let at = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let is_inside = at.checked_add(length).is_some_and(|end| end <= self.length);
        (is_inside && !self.is_broken.load(Ordering::Relaxed)).then_some(at)
    }

    /// Copies the bytes that lie at `offset` of the file; `false` when they can't be had, whatever
    /// `into` holds then.
    pub(crate) fn copy(&self, offset: u64, into: &mut [u8]) -> bool {
        let Some(at) = self.find(offset, into.len()) else { return false };
        // SAFETY: these bytes are within the map, which lasts as long as `self`.
        #[expect(unsafe_code, reason = "the bytes belong to a file that others may write to")]
        let is_whole = unsafe { bus_error::copy(self.start + at, into) };
        if !is_whole {
            self.is_broken.store(true, Ordering::Relaxed);
        }
        is_whole
    }

    /// The same, with the CRC-32C of the copy; `None` when the bytes can't be had.
    pub(crate) fn copy_summed(&self, offset: u64, into: &mut [u8]) -> Option<u32> {
        let at = self.find(offset, into.len())?;
        // SAFETY: these bytes are within the map, which lasts as long as `self`.
        #[expect(unsafe_code, reason = "the bytes belong to a file that others may write to")]
        let sum = unsafe { bus_error::copy_summed(self.start + at, into) };
        if sum.is_none() {
            self.is_broken.store(true, Ordering::Relaxed);
        }
        sum
    }

    /// CRC-32C of these bytes of the file; `None` when they can't be had. They must be held by an
    /// extent, so that the page store leaves them as they are.
    pub(crate) fn checksum(&self, bytes: Range<u64>) -> Option<u32> {
        let length = usize::try_from(bytes.end - bytes.start).ok()?;
        let at = self.find(bytes.start, length)?;
        // SAFETY: these bytes are within the map, which lasts as long as `self`; they are held.
        #[expect(unsafe_code, reason = "the bytes belong to a file that others may write to")]
        let sum = unsafe { bus_error::checksum(self.start + at, length) };
        if sum.is_none() {
            self.is_broken.store(true, Ordering::Relaxed);
        }
        sum
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        // SAFETY: `new` mapped this range, and nobody can copy from it any more.
        #[expect(unsafe_code, reason = "what was mapped has to be unmapped")]
        unsafe {
            libc::munmap(std::ptr::with_exposed_provenance_mut(self.start), self.length)
        };
        MAPS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Maps so many bytes of a file, anywhere.
fn place(file: &File, offset: i64, length: usize) -> Option<NonNull<u8>> {
    let (how, descriptor) = (libc::MAP_SHARED, file.as_raw_fd());
    // SAFETY: the kernel chooses addresses that nobody uses.
    #[expect(unsafe_code, reason = "there is no safe way to map a file")]
    let start = unsafe { libc::mmap(null_mut(), length, libc::PROT_READ, how, descriptor, offset) };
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

    fn mappable(file: &Arc<OpenFile>, bytes: Range<usize>) -> Mappable {
        Mappable::new(Arc::downgrade(file), bytes.start as u64..bytes.end as u64)
    }

    /// How many maps of the file this process has.
    fn maps(inode: u64) -> usize {
        let maps = std::fs::read_to_string("/proc/self/maps").expect("readable");
        maps.lines().filter(|line| line.contains(&format!(" {inode} "))).count()
    }

    #[test]
    fn copies_what_the_file_holds_and_nothing_beside_it() {
        let (bytes, file) = file();
        let mappable = mappable(&file, 5000..bytes.len());
        let map = mappable.map().expect("mapped");
        for (from, length) in [(5000, 1), (8191, 2), (MIB, 3 * MIB), (4 * MIB, 100)] {
            let mut into = vec![0; length];
            assert!(map.copy(from as u64, &mut into));
            assert!(into == bytes[from..from + length]);
            into.fill(0);
            let (from, sum) = (from as u64, crc32c(&bytes[from..from + length]));
            assert_eq!(map.copy_summed(from, &mut into), Some(sum));
            assert_eq!(crc32c(&into), sum);
            assert_eq!(map.checksum(from..from + length as u64), Some(sum));
        }
        assert!(!map.copy(4 * MIB as u64, &mut [0; 101]));
        assert!(!map.copy(0, &mut [0; 1]));
        assert!(!map.copy(u64::MAX, &mut [0; 1]));
    }

    #[test]
    fn bytes_that_are_gone_are_told_and_end_nothing() {
        let (_, file) = file();
        let mappable = mappable(&file, 0..4 * MIB);
        let map = mappable.map().expect("mapped");
        let mut into = vec![0; 2 * MIB];
        assert!(map.copy(0, &mut into));
        file.set_len(MIB as u64).expect("cut");
        assert!(!map.copy(0, &mut into), "half of it lies behind the end now");
        assert!(!map.copy(0, &mut into[..10]), "what was broken is not used again");
        let other = self::mappable(&file, 0..4 * MIB);
        assert_eq!(other.map().expect("mapped").copy_summed(0, &mut into), None);
    }

    /// Runs itself as a child, for whoever meets such a signal ends.
    #[test]
    fn whoever_else_meets_a_bus_error_ends_by_it() {
        const CHILD: &str = "LARDER_TEST_BUS_ERROR";
        if std::env::var_os(CHILD).is_none() {
            let name = "map::tests::whoever_else_meets_a_bus_error_ends_by_it";
            let mut child = std::process::Command::new(std::env::current_exe().expect("a path"));
            let status = child.args(["--exact", name]).env(CHILD, "1").status().expect("it ran");
            assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(libc::SIGBUS));
            return;
        }
        let (_, file) = file();
        assert!(mappable(&file, 0..MIB).map().is_some(), "the handler stands");
        let start = place(&file, 0, MIB).expect("mapped");
        file.set_len(0).expect("cut");
        // SAFETY: the address is mapped; that nothing lies behind it any more is the point.
        #[expect(unsafe_code, reason = "a reader that does not say that it copies")]
        let byte = unsafe { start.read_volatile() };
        panic!("read {byte} where nothing is");
    }

    #[test]
    fn a_map_ends_with_its_reach_and_with_its_file() {
        let (_, file) = file();
        let inode = file.metadata().expect("facts").ino();
        let (first, second) = (mappable(&file, 0..MIB), mappable(&file, 2 * MIB..3 * MIB));
        assert_eq!(maps(inode), 0, "nothing was read");
        assert!(first.map().is_some() && second.map().is_some());
        assert_eq!(maps(inode), 2);
        drop(first);
        assert_eq!(maps(inode), 1);
        drop(file);
        assert_eq!(maps(inode), 0, "else its blocks would stay taken");
        assert!(second.map().is_none());
    }
}
