// SPDX-License-Identifier: Apache-2.0
//! Bit flips in pages, records and directory state files. Corrupt data is never served.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::FileExt,
    path::Path,
    sync::{Arc, Mutex},
};

use larder_core::{ByteRange, ByteSize, Metrics, PAGE_SIZE, Random, Result};
use larder_pages::{IndexKey, PageStore, RecordIndex};
use rustix::fs::{SeekFrom, seek};
use tempfile::tempdir;

use crate::bench::{eventually, files, new_page, options, put_all, random, read, sized, slabs};

const CAPACITY: u64 = 32 << 20;
const NAMES: u64 = 16;

/// Returns a content's length, from one byte to several segments.
fn length(name: u64) -> u64 {
    let all = [1, 700, 3 * PAGE_SIZE + 5, 4096, PAGE_SIZE, 5000, (33 << 20) + 9, 30_000];
    all[name as usize % all.len()]
}

/// Returns the pages to put: the first, middle and last.
fn pages(name: u64) -> Vec<u32> {
    let count = length(name).div_ceil(PAGE_SIZE) as u32;
    let mut pages = vec![0, count / 2, count - 1];
    pages.dedup();
    pages
}

/// An index whose records can be corrupted.
#[derive(Debug, Default)]
struct CorruptibleIndex(Mutex<BTreeMap<IndexKey, Vec<u8>>>);

impl CorruptibleIndex {
    /// Flips a bit in a random record.
    fn flip(&self, random: &Random) {
        let mut records = self.0.lock().unwrap();
        let nth = random.below(records.len().max(1) as u64) as usize;
        if let Some(record) = records.values_mut().nth(nth) {
            let at = random.below(record.len() as u64) as usize;
            record[at] ^= 1 << random.below(8);
        }
    }
}

impl RecordIndex for CorruptibleIndex {
    fn get(&self, key: &IndexKey) -> Result<Option<Vec<u8>>> {
        Ok(self.0.lock().unwrap().get(key).cloned())
    }

    fn put(&self, key: IndexKey, record: Vec<u8>) -> Result<()> {
        self.0.lock().unwrap().insert(key, record);
        Ok(())
    }

    fn remove(&self, key: &IndexKey) -> Result<()> {
        self.0.lock().unwrap().remove(key);
        Ok(())
    }

    fn for_each(&self, visit: &mut dyn FnMut(IndexKey, &[u8]) -> Result<()>) -> Result<()> {
        let now = self.0.lock().unwrap().clone();
        now.iter().try_for_each(|(key, record)| visit(*key, record))
    }

    fn flush(&self) -> Result<()> {
        Ok(())
    }
}

fn open(path: &Path, index: &Arc<CorruptibleIndex>) -> Arc<PageStore> {
    let mut all = options(&[(path, CAPACITY)]);
    // Disable the record cache, so that every read sees the corrupted records.
    all.record_cache_bytes_max = ByteSize(0);
    let index: Arc<dyn RecordIndex> = Arc::clone(index) as Arc<dyn RecordIndex>;
    PageStore::open(all, index, Arc::new(Metrics::new())).unwrap()
}

fn fill(store: &PageStore, name: u64) {
    let new = pages(name).into_iter().map(|page| new_page(name, page, length(name)));
    put_all(store, new.collect());
}

/// Reads the pages that were put and drops the corrupt ones. [`read`] asserts that no wrong byte
/// passes its checksum. Returns the number of corrupt pages.
fn read_and_verify(store: &PageStore, name: u64) -> usize {
    let mut bad = Vec::new();
    for page in pages(name) {
        let start = u64::from(page) * PAGE_SIZE;
        let range = ByteRange { start, end: (start + PAGE_SIZE).min(length(name)) };
        bad.extend(read(store, name, length(name), range).bad);
    }
    store.verify(sized(name, length(name)), &bad).unwrap();
    bad.len()
}

/// Opens a file, unless the store has unlinked it in the background since it was listed.
fn open_listed(path: &Path) -> Option<fs::File> {
    match fs::OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        opened => Some(opened.unwrap()),
    }
}

fn flip_at(file: &fs::File, at: u64, random: &Random) {
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    byte[0] ^= 1 << random.below(8);
    file.write_all_at(&byte, at).unwrap();
}

/// Flips a bit in the allocated part of a slab: usually in file data, sometimes in an entry.
fn flip_slab(path: &Path, random: &Random) {
    let Some(file) = open_listed(path) else { return };
    let mut runs = Vec::new();
    let mut at = 0;
    while let Ok(start) = seek(&file, SeekFrom::Data(at)) {
        at = seek(&file, SeekFrom::Hole(start)).unwrap();
        runs.push(start..at);
    }
    let run = runs[random.below(runs.len() as u64) as usize].clone();
    flip_at(&file, run.start + random.below(run.end - run.start), random);
}

/// Flips a bit in the first, middle or last page of a file.
fn flip_file(path: &Path, random: &Random) {
    let Some(file) = open_listed(path) else { return };
    let length = file.metadata().unwrap().len();
    let ends = [0, length / 2, length.saturating_sub(1)];
    let page = ends[random.below(3) as usize] / PAGE_SIZE * PAGE_SIZE;
    let Some(bytes) = length.checked_sub(page).filter(|bytes| *bytes > 0) else { return };
    flip_at(&file, page + random.below(bytes.min(PAGE_SIZE)), random);
}

#[test]
fn no_flipped_bit_is_served() {
    flip_bits(200);
}

#[test]
#[ignore = "takes 15 minutes; run by `just soak`"]
fn soak_flipped_bits() {
    flip_bits(10_000);
}

fn flip_bits(flips: usize) {
    let directory = tempdir().unwrap();
    let index = Arc::new(CorruptibleIndex::default());
    let random = random();
    let mut store = open(directory.path(), &index);
    (0..NAMES).for_each(|name| fill(&store, name));
    let mut found = 0;
    for flip in 0..flips {
        match flip % 40 {
            39 => store = reopen_with_rot(store, directory.path(), &index, &random),
            nth if nth % 3 == 0 => index.flip(&random),
            nth if nth % 3 == 1 => {
                let all = slabs(directory.path());
                flip_slab(&all[random.below(all.len() as u64) as usize].0, &random);
            }
            _ => {
                let all = files(directory.path());
                if let Some((path, _)) = all.get(random.below(all.len().max(1) as u64) as usize) {
                    flip_file(path, &random);
                }
            }
        }
        for name in 0..NAMES {
            let bad = read_and_verify(&store, name);
            found += bad;
            if bad > 0 || flip % 3 == 0 {
                fill(&store, name);
            }
        }
    }
    assert!(found > flips / 4, "too few corrupt pages: {found} after {flips} flips");
}

/// Restarts the store after flipping a bit in a directory state file. The flip must be detected or
/// harmless.
fn reopen_with_rot(
    store: Arc<PageStore>,
    path: &Path,
    index: &Arc<CorruptibleIndex>,
    random: &Random,
) -> Arc<PageStore> {
    if random.below(2) == 0 {
        store.close().unwrap();
    }
    drop(store);
    let header = path.join(["format", "identity", "state"][random.below(3) as usize]);
    assert!(header.exists());
    flip_file(&header, random);
    let store = open(path, index);
    for name in 0..NAMES {
        read_and_verify(&store, name);
    }
    eventually("pages are cached again", || {
        (0..NAMES).for_each(|name| fill(&store, name));
        (0..NAMES).all(|name| store.presence(sized(name, length(name))).pages > 0)
    });
    store
}
