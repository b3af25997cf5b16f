// SPDX-License-Identifier: Apache-2.0
//! Crash recovery: no wrong byte is served, no space leaks, and the capacity is respected. Some
//! tests kill a real child process in the middle of its fills.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::{fs::FileExt, process::ExitStatusExt},
    path::Path,
    process::{Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use larder_core::{ByteRange, PAGE_SIZE, Random, Result};
use larder_pages::{IndexKey, PutOutcome, RecordIndex};
use tempfile::tempdir;

use crate::bench::{
    LossyIndex, MemoryIndex, allocated, content, eventually, files, new_page, open, put, put_all,
    random, read_all, sized, slabs,
};

const CAPACITY: u64 = 4 << 20;
const LENGTH: u64 = 10 << 16;
/// Number of contents that the child process uses.
const NAMES: u64 = 80;
/// Number of small files put in one batch.
const BATCH_SIZE: u64 = 12;
/// Environment variable of the child: the directory to fill.
const CHILD: &str = "LARDER_PAGES_CRASH_CHILD";
/// The environment variable that tells the child process when to kill itself. Its value is `point
/// hits`: a fail point and a hit count.
const DIE_AT: &str = "LARDER_PAGES_CRASH_POINT";
/// The fail points at which a child can die. Its fills, evictions and removals reach all of them.
const POINTS: [&str; 9] = [
    "pages::create",
    "pages::slab",
    "pages::fill",
    "pages::record",
    "pages::entry",
    "pages::clear",
    "pages::evict",
    "pages::punch",
    "pages::unlink",
];

#[test]
fn orphan_files_and_dangling_records_are_removed() {
    let directory = tempdir().unwrap();
    let index = Arc::new(LossyIndex::default());
    let store = open(directory.path(), CAPACITY, index.clone());
    put_all(&store, (0..10).map(|page| new_page(1, page, LENGTH)).collect());
    index.flush().unwrap();
    // This content's record is lost with the index's last batch.
    put(&store, 2, 0, LENGTH);
    drop(store);
    index.crash();
    // Both backing files survive the crash. Add a file that does not belong to the store.
    assert_eq!(files(directory.path()).len(), 2);
    let foreign = directory.path().join("pages/ab/not-ours");
    fs::create_dir_all(foreign.parent().unwrap()).unwrap();
    fs::write(&foreign, "x").unwrap();

    let store = open(directory.path(), CAPACITY, index.clone());
    assert_eq!(read_all(&store, 1, LENGTH).good.len(), 10, "served immediately");
    assert!(read_all(&store, 2, LENGTH).good.is_empty());
    eventually("the orphan file is removed", || files(directory.path()).len() == 2);
    assert!(foreign.exists(), "foreign files are left alone");
    fs::remove_file(foreign).unwrap();
    drop(store);
    fs::remove_file(&files(directory.path())[0].0).unwrap();
    let store = open(directory.path(), CAPACITY, index);
    // Usage is trivially zero until the records are loaded.
    store.wait_until_loaded().unwrap();
    eventually("the dangling record is removed", || {
        let usage = &store.usage()[0];
        (usage.segments, usage.resident.0) == (0, 0)
    });
}

#[test]
fn pages_that_no_record_claims_are_punched() {
    let directory = tempdir().unwrap();
    let index = Arc::new(LossyIndex::default());
    let store = open(directory.path(), CAPACITY, index.clone());
    put_all(&store, (0..4).map(|page| new_page(1, page, LENGTH)).collect());
    index.flush().unwrap();
    put_all(&store, (6..9).map(|page| new_page(1, page, LENGTH)).collect());
    drop(store);
    index.crash();
    assert_eq!(allocated(directory.path()), 7 * PAGE_SIZE);
    let store = open(directory.path(), CAPACITY, index);
    eventually("unrecorded pages are punched", || allocated(directory.path()) == 4 * PAGE_SIZE);
    assert_eq!(read_all(&store, 1, LENGTH).good, [0, 1, 2, 3]);
}

#[test]
fn lost_index_loses_pages_but_not_capacity() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), CAPACITY, Arc::new(MemoryIndex::new()));
    for name in 0..24 {
        put_all(&store, (0..4).map(|page| new_page(name, page, LENGTH)).collect());
    }
    drop(store);
    assert!(allocated(directory.path()) > CAPACITY / 2);
    let store = open(directory.path(), CAPACITY, Arc::new(MemoryIndex::new()));
    for name in 20..40 {
        put_all(&store, (0..4).map(|page| new_page(name, page, LENGTH)).collect());
        assert!(allocated(directory.path()) <= CAPACITY);
    }
    eventually("pages are cached again", || put(&store, 50, 0, LENGTH) == PutOutcome::Cached);
    eventually("nothing leaks", || allocated(directory.path()) <= store.usage()[0].resident.0);
}

/// An index backed by an append-only file. The file is written on each flush, and also after any
/// change with a probability of 1/8. A killed process loses the unwritten changes and may leave a
/// truncated last line.
#[derive(Debug)]
struct FileIndex {
    current: MemoryIndex,
    pending: Mutex<Vec<u8>>,
    file: fs::File,
    random: Random,
}

impl FileIndex {
    fn open(path: &Path) -> Self {
        let now = MemoryIndex::new();
        let file = fs::OpenOptions::new().create(true).read(true).append(true).open(path);
        let file = file.unwrap();
        for line in BufReader::new(&file).split(b'\n') {
            let line = String::from_utf8(line.unwrap()).unwrap();
            let Some((key, record)) = line.strip_suffix('.').and_then(|l| l.split_once(' ')) else {
                continue;
            };
            let key = IndexKey::from_bytes(unhex(key).try_into().unwrap());
            match record {
                "-" => now.remove(&key).unwrap(),
                record => now.put(key, unhex(record)).unwrap(),
            }
        }
        let random = Random::new();
        // The leading newline terminates a truncated last line.
        Self { current: now, pending: Mutex::new(b"\n".to_vec()), file, random }
    }

    fn append(&self, key: &IndexKey, record: &str) -> Result<()> {
        let line = format!("{} {record}.\n", hex(&key.to_bytes()));
        self.pending.lock().unwrap().extend(line.into_bytes());
        if self.random.below(8) == 0 { self.flush() } else { Ok(()) }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let pairs = (0..text.len() / 2).map(|at| &text[2 * at..2 * at + 2]);
    pairs.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
}

impl RecordIndex for FileIndex {
    fn get(&self, key: &IndexKey) -> Result<Option<Vec<u8>>> {
        self.current.get(key)
    }

    fn put(&self, key: IndexKey, record: Vec<u8>) -> Result<()> {
        let note = hex(&record);
        self.current.put(key, record)?;
        self.append(&key, &note)
    }

    fn remove(&self, key: &IndexKey) -> Result<()> {
        self.current.remove(key)?;
        self.append(key, "-")
    }

    fn for_each(&self, visit: &mut dyn FnMut(IndexKey, &[u8]) -> Result<()>) -> Result<()> {
        self.current.for_each(visit)
    }

    fn flush(&self) -> Result<()> {
        let mut pending = self.pending.lock().unwrap();
        (&self.file).write_all(&pending).unwrap();
        pending.clear();
        Ok(())
    }
}

/// Returns a content's length: small files in a few size classes (three in four), single-segment
/// files and multi-segment files. Each kind is evicted differently.
fn length(name: u64) -> u64 {
    match name % 8 {
        0 => LENGTH,
        4 => (40 << 20) + 1,
        _ => [300, 500, 1400, 4096, 5000, 1 << 16][name as usize % 6],
    }
}

/// The child's main loop: fills, reads and removes until the process is killed.
fn fill_until_killed(directory: &Path) {
    if let Ok(point) = std::env::var(DIE_AT) {
        let (point, hits) = point.split_once(' ').unwrap();
        let left = AtomicU64::new(hits.parse().unwrap());
        fail::cfg_callback(point, move || {
            if left.fetch_sub(1, Ordering::Relaxed) == 1 {
                let me = rustix::process::getpid();
                rustix::process::kill_process(me, rustix::process::Signal::KILL).unwrap();
            }
        })
        .unwrap();
    }
    let index = Arc::new(FileIndex::open(&directory.join("index")));
    let store = open(&directory.join("cache"), CAPACITY, index);
    let random = random();
    println!("filling");
    loop {
        let name = random.below(NAMES);
        let pages = length(name).div_ceil(1 << 16);
        let first = random.below(pages) as u32;
        let window = first..(pages as u32).min(first + 4);
        let mut new: Vec<_> = window.map(|page| new_page(name, page, length(name))).collect();
        if pages == 1 {
            let others = (name..NAMES).filter(|name| length(*name) <= 1 << 16);
            new.extend(
                others.take(BATCH_SIZE as usize).map(|name| new_page(name, 0, length(name))),
            );
        }
        put_all(&store, new);
        let other = random.below(NAMES);
        let held = store.get(sized(other, length(other)), ByteRange { start: 0, end: 1 << 16 });
        if random.below(4) == 0 {
            store.remove(content(random.below(NAMES))).unwrap();
            store.remove(content(other)).unwrap();
        }
        drop(held);
        println!("filled");
    }
}

/// Starts a child and waits until it is killed, either externally after some fills or at a fail
/// point. Returns whether it died at a fail point.
fn kill_a_child(directory: &Path, random: &Random) -> bool {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["crash::killed_at_any_moment", "--exact", "--nocapture"])
        .env(CHILD, directory)
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let at_point = random.below(3) > 0;
    if at_point {
        let point = POINTS[random.below(POINTS.len() as u64) as usize];
        command.env(DIE_AT, format!("{point} {}", 1 + random.below(40)));
    }
    let mut child = command.spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let fills = lines.map_while(std::result::Result::ok).filter(|line| line == "filled");
    let fills_max = if at_point { 400 } else { 1 + random.below(60) as usize };
    let fills = fills.take(fills_max).count();
    let died_at_point = fills < fills_max;
    assert!(at_point || !died_at_point, "the child filled until it was killed");
    if !died_at_point {
        // This includes a child that did not hit its fail point often enough.
        child.kill().unwrap();
    }
    assert_eq!(child.wait().unwrap().signal(), Some(9), "the child died from SIGKILL");
    died_at_point
}

#[test]
fn killed_at_any_moment() {
    if let Some(directory) = std::env::var_os(CHILD) {
        fill_until_killed(Path::new(&directory));
    }
    kill_repeatedly(30);
}

#[test]
#[ignore = "takes 15 minutes; run by `just soak`"]
fn soak_kills() {
    kill_repeatedly(500);
}

fn kill_repeatedly(rounds: u32) {
    let directory = tempdir().unwrap();
    let cache = directory.path().join("cache");
    let random = random();
    let mut survived = 0;
    let mut died_at_point = 0;
    for round in 0..rounds {
        died_at_point += u64::from(kill_a_child(directory.path(), &random));
        assert!(allocated(&cache) <= CAPACITY, "capacity holds after a kill, round {round}");
        if random.below(3) == 0 {
            // Kill again before recovery has reconciled files with records.
            continue;
        }
        survived += recover(directory.path());
    }
    assert!(survived > 0, "some pages survive a crash");
    assert!(died_at_point > 0, "some child died at a fail point");
    // Removing all contents must free every accounted byte.
    let index = Arc::new(FileIndex::open(&directory.path().join("index")));
    let store = open(&cache, CAPACITY, index);
    for name in 0..NAMES {
        store.remove(content(name)).unwrap();
    }
    eventually("nothing has leaked", || allocated(&cache) == 0 && store.usage()[0].resident.0 == 0);
}

/// A slot is overwritten while its entry still describes the previous file. The mismatch must be
/// detected.
#[test]
fn stale_slot_entry_fails_verification() {
    let directory = tempdir().unwrap();
    let length = 900;
    let store = open(directory.path(), CAPACITY, Arc::new(MemoryIndex::new()));
    for name in 0..8 {
        assert_eq!(put(&store, name, 0, length), PutOutcome::Cached);
    }
    let slab = slabs(directory.path())[0].0.clone();
    let before = fs::read(&slab).unwrap();
    for name in 0..8 {
        store.remove(content(name)).unwrap();
        assert_eq!(put(&store, 100 + name, 0, length), PutOutcome::Cached);
    }
    drop(store);
    // Combine the old entries with the new data, as after a kill between the two writes.
    let file = fs::OpenOptions::new().write(true).open(&slab).unwrap();
    file.write_all_at(&before[..4096], 0).unwrap();
    let store = open(directory.path(), CAPACITY, Arc::new(MemoryIndex::new()));
    for name in (0..8).chain(100..108) {
        let result = read_all(&store, name, length);
        assert!(result.good.is_empty(), "{name}");
        store.verify(sized(name, length), &result.bad).unwrap();
        assert!(read_all(&store, name, length).bad.is_empty());
    }
    eventually("nothing is left", || allocated(directory.path()) == 0);
}

#[test]
fn slab_data_without_an_entry_is_freed_at_startup() {
    let directory = tempdir().unwrap();
    let length = 3000;
    let store = open(directory.path(), CAPACITY, Arc::new(MemoryIndex::new()));
    for name in 0..200 {
        assert_eq!(put(&store, name, 0, length), PutOutcome::Cached);
    }
    drop(store);
    let (slab, before) = slabs(directory.path())[0].clone();
    // Zero all entries except those of the first 27 files.
    let file = fs::OpenOptions::new().write(true).open(&slab).unwrap();
    file.write_all_at(&[0; 6000], 32 + 27 * 32).unwrap();
    fs::write(directory.path().join("slabs/0000000000abcdef"), "no slab").unwrap();
    fs::write(directory.path().join("slabs/not-ours"), "x").unwrap();
    let store = open(directory.path(), CAPACITY, Arc::new(MemoryIndex::new()));
    let good = (0..200).filter(|name| read_all(&store, *name, length).good == [0]);
    assert_eq!(good.count(), 27);
    let (name, now) = slabs(directory.path()).into_iter().max_by_key(|(_, bytes)| *bytes).unwrap();
    assert_eq!(name, slab);
    assert!(now < before / 3, "{now} of {before}");
    assert!(directory.path().join("slabs/not-ours").exists(), "foreign files are left alone");
    assert!(!directory.path().join("slabs/0000000000abcdef").exists());
}

/// Opens the cache left by a killed child, and asserts that it serves no wrong byte and leaks no
/// space. Returns the number of valid pages.
fn recover(directory: &Path) -> usize {
    let cache = directory.join("cache");
    let index = Arc::new(FileIndex::open(&directory.join("index")));
    let store = open(&cache, CAPACITY, index.clone());
    let mut good = 0;
    for name in 0..NAMES {
        let result = read_all(&store, name, length(name));
        good += result.good.len();
        store.verify(sized(name, length(name)), &result.bad).unwrap();
        assert!(read_all(&store, name, length(name)).bad.is_empty());
    }
    eventually("files and records agree", || {
        assert!(allocated(&cache) <= CAPACITY);
        allocated(&cache) <= store.usage()[0].resident.0
    });
    drop(store);
    index.flush().unwrap();
    good
}
