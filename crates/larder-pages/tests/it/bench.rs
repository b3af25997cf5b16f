// SPDX-License-Identifier: Apache-2.0
//! Test fixtures: contents generated from a numeric name, an index that can lose its last batch,
//! and a reader that verifies checksums like the real client.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use bytes::Bytes;
use larder_core::{
    ByteRange, ByteSize, ContentId, FileContent, Metrics, PAGE_SIZE, PageIndex, Random, Result,
    crc32c,
};
use larder_pages::{
    ContentClass, DirectoryOptions, IndexKey, NewPage, Ownership, PageBytes, PageStore,
    PageStoreOptions, PutOutcome, RangePart, RecordIndex,
};

#[path = "memory_index.rs"]
mod memory_index;
pub(crate) use memory_index::MemoryIndex;

/// A generous timeout, meant only to detect hangs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn content(name: u64) -> ContentId {
    let random = Random::seeded(name);
    ContentId(u128::from(random.next()) << 64 | u128::from(random.next()))
}

/// Returns the content `name` with the given length.
pub(crate) fn sized(name: u64, length: u64) -> FileContent {
    FileContent { id: content(name), length }
}

/// Returns a page's pseudo-random bytes, determined by the content name and page number.
pub(crate) fn page_bytes(name: u64, page: u32, length: u64) -> Bytes {
    let range = PageIndex(page).range(length);
    Random::seeded(name << 32 | u64::from(page)).bytes(range.length() as usize).into()
}

pub(crate) fn new_page(name: u64, page: u32, length: u64) -> NewPage {
    let bytes = page_bytes(name, page, length);
    let checksum = crc32c(&bytes);
    let index = PageIndex(page);
    let content = content(name);
    let bytes = parts(bytes);
    let class = ContentClass::NONE;
    NewPage {
        content,
        length,
        index,
        bytes,
        checksum,
        class,
        ownership: Ownership::Owned,
        hold: None,
    }
}

/// Returns the random source for a randomized test. `LARDER_TEST_SEED` overrides the seed.
pub(crate) fn random() -> Random {
    Random::seeded(std::env::var("LARDER_TEST_SEED").map_or(1, |seed| seed.parse().unwrap()))
}

/// Splits a page into chunks, as a backing store's response would.
fn parts(mut bytes: Bytes) -> PageBytes {
    let mut parts = PageBytes::default();
    while !bytes.is_empty() {
        parts.push(bytes.split_to(bytes.len().min(10_000)));
    }
    parts
}

pub(crate) fn options(directories: &[(&Path, u64)]) -> PageStoreOptions {
    let directories = directories.iter().map(|(path, capacity)| DirectoryOptions {
        path: path.to_path_buf(),
        capacity: ByteSize(*capacity),
    });
    PageStoreOptions { directories: directories.collect(), ..PageStoreOptions::default() }
}

pub(crate) fn open(path: &Path, capacity: u64, index: Arc<dyn RecordIndex>) -> Arc<PageStore> {
    PageStore::open(options(&[(path, capacity)]), index, Arc::new(Metrics::new()))
        .expect("the directory can be used")
}

/// Puts the pages and waits for the outcome of each.
pub(crate) fn put_all(store: &PageStore, pages: Vec<NewPage>) -> Vec<PutOutcome> {
    let (sender, receiver) = mpsc::channel();
    let count = pages.len();
    for (at, page) in pages.into_iter().enumerate() {
        let sender = sender.clone();
        store.put(page, move |outcome| sender.send((at, outcome)).unwrap_or_default());
    }
    let mut outcomes = vec![None; count];
    for _ in 0..count {
        let (at, outcome) = receiver.recv_timeout(TIMEOUT).expect("every put completes");
        assert!(outcomes[at].replace(outcome).is_none(), "each put completes only once");
    }
    outcomes.into_iter().flatten().collect()
}

pub(crate) fn put(store: &PageStore, name: u64, page: u32, length: u64) -> PutOutcome {
    put_all(store, vec![new_page(name, page, length)])[0]
}

/// The result of a read: the valid pages, and those that failed their checksum.
#[derive(Debug, Default)]
pub(crate) struct ReadResult {
    pub(crate) good: Vec<u32>,
    pub(crate) bad: Vec<PageIndex>,
}

/// Reads a range like a real client, and asserts the invariants of the result.
pub(crate) fn read(store: &PageStore, name: u64, length: u64, range: ByteRange) -> ReadResult {
    check(name, length, range, &store.get(sized(name, length), range))
}

pub(crate) fn read_all(store: &PageStore, name: u64, length: u64) -> ReadResult {
    read(store, name, length, ByteRange { start: 0, end: length })
}

/// Reads the extents in `parts` and compares them with the data that was put.
pub(crate) fn check(name: u64, length: u64, range: ByteRange, parts: &[RangePart]) -> ReadResult {
    let mut result = ReadResult::default();
    let mut at = range.start.min(length);
    for range_part in parts {
        let part = match range_part {
            RangePart::Gap(gap) => *gap,
            RangePart::Resident { part, .. } => *part,
        };
        assert_eq!(part.start, at, "parts are contiguous");
        assert!(!part.is_empty(), "no part is empty");
        at = part.end;
        let RangePart::Resident { extent, part } = range_part else { continue };
        assert!(extent.is_consistent() && extent.range.contains(*part));
        for (nth, checksum) in extent.checksums.iter().enumerate() {
            let page = PageIndex::at(extent.range.start).0 + nth as u32;
            let expected = page_bytes(name, page, length);
            let mut bytes = vec![0; expected.len()];
            let offset = extent.offset + nth as u64 * PAGE_SIZE;
            let whole = extent.file.read_exact_at(&mut bytes, offset).is_ok();
            if whole && crc32c(&bytes) == *checksum {
                assert!(bytes == expected, "a wrong byte passed its checksum");
                result.good.push(page);
            } else {
                result.bad.push(PageIndex(page));
            }
        }
    }
    assert_eq!(
        at,
        range.end.min(length).max(range.start.min(length)),
        "the parts cover the entire range"
    );
    result
}

/// Returns the disk space allocated to backing files and slabs under `directory`.
pub(crate) fn allocated(directory: &Path) -> u64 {
    files(directory).iter().chain(&slabs(directory)).map(|(_, bytes)| bytes).sum()
}

/// Returns every backing file under `directory` with its allocated size.
pub(crate) fn files(directory: &Path) -> Vec<(PathBuf, u64)> {
    let fans = fs::read_dir(directory.join("pages")).expect("the pages directory exists");
    fans.flat_map(|fan| files_in(&fan.unwrap().path())).collect()
}

/// Returns every slab under `directory` with its allocated size.
pub(crate) fn slabs(directory: &Path) -> Vec<(PathBuf, u64)> {
    files_in(&directory.join("slabs"))
}

fn files_in(folder: &Path) -> Vec<(PathBuf, u64)> {
    let Ok(files) = fs::read_dir(folder) else { return Vec::new() };
    // A file may be unlinked while the directory is read.
    let sizes = files.filter_map(|file| {
        let file = file.unwrap();
        Some((file.path(), file.metadata().ok()?.blocks() * 512))
    });
    sizes.collect()
}

/// Polls until `holds` returns true.
///
/// Panics after [`TIMEOUT`].
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let clock = larder_core::Clock::system();
    while !holds() {
        assert!(clock.elapsed() < TIMEOUT, "timed out waiting until: {what}");
        std::thread::yield_now();
    }
}

/// A buffering index that loses all changes since the last flush in a simulated crash.
#[derive(Debug, Default)]
pub(crate) struct LossyIndex(Mutex<LossyState>);

#[derive(Debug, Default)]
struct LossyState {
    durable: BTreeMap<IndexKey, Vec<u8>>,
    current: BTreeMap<IndexKey, Vec<u8>>,
}

impl LossyIndex {
    pub(crate) fn crash(&self) {
        let mut state = self.0.lock().unwrap();
        state.current = state.durable.clone();
    }
}

impl RecordIndex for LossyIndex {
    fn get(&self, key: &IndexKey) -> Result<Option<Vec<u8>>> {
        Ok(self.0.lock().unwrap().current.get(key).cloned())
    }

    fn put(&self, key: IndexKey, record: Vec<u8>) -> Result<()> {
        self.0.lock().unwrap().current.insert(key, record);
        Ok(())
    }

    fn remove(&self, key: &IndexKey) -> Result<()> {
        self.0.lock().unwrap().current.remove(key);
        Ok(())
    }

    fn for_each(&self, visit: &mut dyn FnMut(IndexKey, &[u8]) -> Result<()>) -> Result<()> {
        let now = self.0.lock().unwrap().current.clone();
        now.iter().try_for_each(|(key, record)| visit(*key, record))
    }

    fn flush(&self) -> Result<()> {
        let mut state = self.0.lock().unwrap();
        state.durable = state.current.clone();
        Ok(())
    }
}
