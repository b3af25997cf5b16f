// SPDX-License-Identifier: Apache-2.0
//! Small files: slab sharing, isolation between slots, and resource usage with millions of files.

use std::{
    fs::{self, File},
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
    process::Command,
    sync::{Arc, mpsc},
    thread,
};

use larder_core::{ByteRange, ByteSize, Clock, Metrics, PAGE_SIZE, PageIndex, Random};
use larder_pages::{
    DirectoryOptions, PageStore, PageStoreOptions, PutOutcome, PutRejection, RangePart, RecordIndex,
};
use rustix::fs::{Advice, fadvise, statvfs};
use tempfile::tempdir;

use crate::bench::{
    MemoryIndex, TIMEOUT, allocated, check, content, eventually, files, new_page, open, options,
    page_bytes, put, put_all, read, read_all, sized, slabs,
};

const MIB: u64 = 1 << 20;
const CACHED: PutOutcome = PutOutcome::Cached;
const CLOSED: PutOutcome = PutOutcome::Rejected(PutRejection::Closed);

fn put_small(store: &PageStore, names: impl Iterator<Item = u64>, length: u64) {
    let outcomes = put_all(store, names.map(|name| new_page(name, 0, length)).collect());
    assert!(outcomes.iter().all(|outcome| *outcome == CACHED), "{outcomes:?}");
}

fn whole(length: u64) -> ByteRange {
    ByteRange { start: 0, end: length }
}

#[test]
fn small_files_share_slabs_and_read_back_correctly() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 64 * MIB, index.clone());
    let length = |name: u64| 1 + name * 331 % PAGE_SIZE;
    let all: Vec<_> = (0..400).map(|name| new_page(name, 0, length(name))).collect();
    assert!(put_all(&store, all).iter().all(|outcome| *outcome == CACHED));
    assert_eq!(files(directory.path()).len(), 0, "no small file has its own backing file");
    assert!(slabs(directory.path()).len() <= 40, "one slab per size class");
    let usage = store.usage();
    assert_eq!((usage[0].segments, usage[0].small_files), (400, 400));
    assert!(allocated(directory.path()) <= usage[0].resident.0);
    for name in 0..400 {
        let parts = store.get(sized(name, length(name)), whole(u64::MAX));
        let RangePart::Resident { extent, part } = &parts[0] else {
            panic!("{name} is not cached")
        };
        assert_eq!((extent.range, *part), (whole(length(name)), whole(length(name))));
        assert_eq!(check(name, length(name), whole(u64::MAX), &parts).good, [0]);
        let presence = store.presence(sized(name, length(name)));
        assert_eq!((presence.pages, presence.bytes), (1, length(name)));
        let other = store.presence(sized(name, length(name) + 1));
        assert_eq!(other.pages, 0, "a different length is a different content");
    }
    let some = ByteRange { start: 70, end: 90 };
    assert_eq!(read(&store, 1, length(1), some).good, [0]);
    store.close().unwrap();
    drop(store);
    let reopened = open(directory.path(), 64 * MIB, index);
    assert_eq!(reopened.usage(), usage);
    assert!((0..400).all(|name| read_all(&reopened, name, length(name)).good == [0]));
}

/// A file of one to two pages uses two slots, which are cached and evicted independently.
#[test]
fn both_pages_of_a_small_file_are_one_file() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 8 * MIB, index.clone());
    let length = 50_000;
    assert_eq!(put(&store, 1, 1, length), CACHED);
    assert_eq!(read_all(&store, 1, length).good, [1]);
    assert_eq!(store.presence(sized(1, length)).bytes, length - PAGE_SIZE);
    assert_eq!(put(&store, 1, 0, length), CACHED);
    assert_eq!(put(&store, 1, 1, length), CACHED, "a repeated put is idempotent");
    assert_eq!((files(directory.path()).len(), store.usage()[0].small_files), (0, 2));
    let across = ByteRange { start: PAGE_SIZE - 10, end: PAGE_SIZE + 10 };
    let parts = store.get(sized(1, length), across);
    assert_eq!(check(1, length, across, &parts).good, [0, 1]);
    drop(parts);
    store.close().unwrap();
    drop(store);
    let reopened = open(directory.path(), 8 * MIB, index);
    assert_eq!(read_all(&reopened, 1, length).good, [0, 1]);
    assert_eq!(reopened.presence(sized(1, length)).bytes, length);
    // Slots of 32 KiB and of 18 KiB.
    assert_eq!(reopened.remove(content(1)).unwrap(), PAGE_SIZE + (18 << 10));
    assert_eq!((allocated(directory.path()), reopened.usage()[0].resident.0), (0, 0));
}

#[test]
fn a_lost_slab_of_second_pages_is_noticed() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
    let length = 50_000;
    let both = |store: &PageStore| (0..2).all(|page| put(store, 1, page, length) == CACHED);
    assert!(both(&store));
    // The second page's slab was created later, so its name sorts last.
    fs::remove_file(slabs(directory.path()).into_iter().map(|(path, _)| path).max().unwrap())
        .unwrap();
    eventually("only the second page is a miss", || {
        read_all(&store, 1, length).good == [0] && store.presence(sized(1, length)).pages == 1
    });
    assert!(both(&store));
    assert_eq!(read_all(&store, 1, length).good, [0, 1]);
}

#[test]
fn put_with_a_new_length_replaces_the_content() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
    let lengths = [100, 200, 3000, 3 * PAGE_SIZE, 50_000, 1];
    for length in lengths {
        assert_eq!(put(&store, 1, 0, length), CACHED);
        assert_eq!(put(&store, 1, 0, length), CACHED, "a repeated put is idempotent");
        assert_eq!(read_all(&store, 1, length).good, [0]);
        for other in lengths.iter().filter(|other| **other != length) {
            assert!(read_all(&store, 1, *other).good.is_empty(), "{length} {other}");
        }
        assert_eq!(store.usage()[0].segments, 1);
    }
    assert_eq!(store.remove(content(1)).unwrap(), 512);
    assert_eq!((allocated(directory.path()), store.usage()[0].resident.0), (0, 0));
}

#[test]
fn index_memory_is_bounded() {
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let memory = ByteSize(64 << 10);
    let options =
        PageStoreOptions { index_bytes_max: memory, ..options(&[(first.path(), 64 * MIB)]) };
    let metrics = Arc::new(Metrics::new());
    let store = PageStore::open(options, index, Arc::clone(&metrics)).unwrap();
    let held = |at: usize| store.usage()[at].segments;
    // The disk has space for all files, so only the memory limit causes evictions.
    put_small(&store, 0..1_000, 700);
    assert_eq!((held(0), metrics.evicted_for_memory.get()), (1_000, 0));
    put_small(&store, 1_000..5_000, 700);
    put_small(&store, 5_000..6_000, 3_000);
    assert!((1_000..1_300).contains(&held(0)), "{}", held(0));
    assert_eq!(read_all(&store, 5_999, 3_000).good, [0], "new files are cached");
    for name in 6_000..6_100 {
        assert_eq!(put(&store, name, 0, 3 * PAGE_SIZE), CACHED);
    }
    assert_eq!(read_all(&store, 6_099, 3 * PAGE_SIZE).good, [0]);
    assert!(held(0) <= 1_024, "{}", held(0));
    assert!(metrics.evicted_for_memory.get() > 4_000);
    // A new directory has nothing of its own to evict.
    let more = DirectoryOptions { path: second.path().into(), capacity: ByteSize(1 << 30) };
    store.add_directory(&more).unwrap();
    put_small(&store, 7_000..8_000, 700);
    assert!(held(1) > 500, "{}", held(1));
    assert!(held(0) + held(1) <= 1_300);
}

#[test]
fn startup_with_less_memory_skips_excess_files() {
    let directory = tempdir().unwrap();
    let index: Arc<dyn RecordIndex> = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 256 * MIB, Arc::clone(&index));
    put_small(&store, 0..20_000, 700);
    for name in 30_000..30_400 {
        assert_eq!(put(&store, name, 0, 3 * PAGE_SIZE), CACHED);
    }
    store.close().unwrap();
    drop(store);
    for memory in [512 << 10, 64 << 10] {
        let options = PageStoreOptions {
            index_bytes_max: ByteSize(memory),
            ..options(&[(directory.path(), 256 * MIB)])
        };
        let metrics = Arc::new(Metrics::new());
        let store = PageStore::open(options, Arc::clone(&index), Arc::clone(&metrics)).unwrap();
        // Puts wait until startup has evicted enough.
        put_small(&store, 40_000..40_010, 700);
        assert_eq!(read_all(&store, 40_009, 700).good, [0], "new files are cached");
        let held = store.usage()[0].segments;
        assert!((memory / 256..=memory / 64).contains(&held), "{held} in {memory}");
        assert!(metrics.evicted_for_memory.get() > 1_000);
        let read = (0..20_000).filter(|name| !read_all(&store, *name, 700).good.is_empty());
        assert!(read.count() as u64 <= held, "only accounted files are readable");
        store.close().unwrap();
    }
}

#[test]
fn pinned_slot_is_not_reused() {
    let directory = tempdir().unwrap();
    let capacity = 2 * MIB;
    let store = open(directory.path(), capacity, Arc::new(MemoryIndex::new()));
    let length = 3000;
    put_small(&store, 0..100, length);
    let hold = |name| (name, store.get(sized(name, length), whole(length)));
    let held: Vec<_> = (0..100).step_by(3).map(hold).collect();
    for name in (0..100).step_by(6) {
        assert!(store.remove(content(name)).unwrap() >= length);
        assert!(read_all(&store, name, length).good.is_empty());
    }
    // Write several times the capacity, in the same size class and in another.
    for round in 1..20 {
        put_small(&store, (round * 1000..).take(200), length);
        put_small(&store, (round * 1000 + 500..).take(20), PAGE_SIZE);
        assert!(allocated(directory.path()) <= capacity);
    }
    for (name, parts) in &held {
        assert_eq!(check(*name, length, whole(length), parts).good, [0], "{name}");
    }
    let listed = |name: &u64| !name.is_multiple_of(6);
    let kept = (0..100).step_by(3).filter(listed);
    assert!(kept.into_iter().all(|name| read_all(&store, name, length).good == [0]));
    drop(held);
    for name in 0..30_000 {
        store.remove(content(name)).unwrap();
    }
    eventually("all space is freed", || allocated(directory.path()) == 0);
    assert_eq!(store.usage()[0].resident.0, 0);
}

#[test]
fn space_moves_between_size_classes_and_large_files() {
    let directory = tempdir().unwrap();
    let capacity = 8 * MIB;
    let store = open(directory.path(), capacity, Arc::new(MemoryIndex::new()));
    let fits = |taken: u64| {
        assert!(allocated(directory.path()) <= capacity);
        let used = store.usage()[0].resident.0;
        assert!(used <= capacity && used > capacity * 3 / 4, "{taken}: {used} are used");
    };
    put_small(&store, 0..14_000, 500);
    fits(500);
    for (nth, length) in [5000, 1000, PAGE_SIZE, 700, 9000, 4096].into_iter().enumerate() {
        let first = (nth as u64 + 1) * 100_000;
        let count = 2 * capacity / length.max(512);
        for names in (first..first + count).collect::<Vec<_>>().chunks(500) {
            put_small(&store, names.iter().copied(), length);
        }
        fits(length);
        // Fill threads publish their batches in any order, so only a separate put is the newest.
        let last = first + count;
        assert_eq!(put(&store, last, 0, length), CACHED);
        assert_eq!(read_all(&store, last, length).good, [0], "the newest file is cached");
    }
    for name in 0..30 {
        let pages = (0..8).map(|page| new_page(name, page, 8 * PAGE_SIZE)).collect();
        assert!(put_all(&store, pages).iter().all(|outcome| *outcome == CACHED));
    }
    fits(8 * PAGE_SIZE);
    assert_eq!(read_all(&store, 29, 8 * PAGE_SIZE).good.len(), 8);
    put_small(&store, 900_000..914_000, 500);
    fits(500);
}

#[test]
fn hot_files_of_any_size_survive_scans() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
    let hot = |name: u64| if name < 100 { 2000 } else { 3 * PAGE_SIZE };
    for name in 0..110 {
        put_all(&store, vec![new_page(name, 0, hot(name)), new_page(name, 1, hot(name))]);
    }
    for round in 0..200 {
        for name in 0..110 {
            drop(store.get(sized(name, hot(name)), whole(hot(name))));
        }
        put_small(&store, (10_000 + round * 100..).take(100), 4000);
    }
    let kept = (0..110).filter(|name| !read_all(&store, *name, hot(*name)).good.is_empty());
    assert!(kept.count() > 100, "hot files survive scans of many times the cache size");
}

#[test]
fn a_flipped_bit_and_a_lost_slab_are_misses() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
    let length = 700;
    put_small(&store, 0..10, length);
    let parts = store.get(sized(4, length), whole(length));
    let RangePart::Resident { extent, .. } = &parts[0] else { panic!("the page is not cached") };
    let slab = fs::OpenOptions::new().write(true).open(&slabs(directory.path())[0].0).unwrap();
    let wrong = page_bytes(4, 0, length)[600] ^ 4;
    slab.write_all_at(&[wrong], extent.offset + 600).unwrap();
    assert_eq!(check(4, length, whole(length), &parts).bad, [PageIndex(0)]);
    drop(parts);
    assert_eq!(store.verify(sized(4, length), &[PageIndex(0)]).unwrap(), 1);
    assert_eq!(store.verify(sized(5, length), &[PageIndex(0), PageIndex(3)]).unwrap(), 0);
    assert!(read_all(&store, 4, length).good.is_empty());
    assert_eq!(put(&store, 4, 0, length), CACHED);
    store.close().unwrap();
    drop(store);
    let store = open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
    fs::remove_file(&slabs(directory.path())[0].0).unwrap();
    eventually("the deleted slab is dropped", || {
        assert!(read_all(&store, 5, length).good.is_empty());
        store.usage()[0].resident.0 == 0
    });
    put_small(&store, 0..10, length);
    fs::remove_file(&slabs(directory.path())[0].0).unwrap();
    assert_eq!(
        put(&store, 11, 0, length),
        CACHED,
        "the writer detects the deleted slab and uses another"
    );
    put_small(&store, 0..12, length);
    assert!((0..12).all(|name| read_all(&store, name, length).good == [0]));
}

#[test]
fn concurrent_puts_reads_and_removes_are_safe() {
    let directory = tempdir().unwrap();
    let capacity = 2 * MIB;
    let store = open(directory.path(), capacity, Arc::new(MemoryIndex::new()));
    let length = |name: u64| [300, 1000, 1500, 5000, PAGE_SIZE, 3 * PAGE_SIZE][name as usize % 6];
    thread::scope(|scope| {
        for seed in 0..4 {
            let store = &store;
            scope.spawn(move || {
                let random = Random::seeded(seed);
                let mut held = Vec::new();
                for _ in 0..300 {
                    let first = random.below(120);
                    let new = (first..first + 8).map(|name| new_page(name, 0, length(name)));
                    let outcomes = put_all(store, new.collect());
                    assert!(outcomes.iter().all(|outcome| *outcome != CLOSED));
                    let name = random.below(128);
                    let parts = store.get(sized(name, length(name)), whole(length(name)));
                    assert!(check(name, length(name), whole(length(name)), &parts).bad.is_empty());
                    held.push((name, parts));
                    if random.below(3) == 0 {
                        store.remove(content(random.below(128))).unwrap();
                    }
                    if held.len() > 20 {
                        for (name, parts) in held.drain(..) {
                            let result = check(name, length(name), whole(length(name)), &parts);
                            assert!(result.bad.is_empty(), "{name} was freed while pinned");
                        }
                    }
                }
            });
        }
    });
    assert!(allocated(directory.path()) <= capacity);
    for name in 0..128 {
        store.remove(content(name)).unwrap();
    }
    eventually("all space is freed", || allocated(directory.path()) == 0);
    assert_eq!(store.usage()[0].resident.0, 0);
}

/// Number of files that the soak test creates, if the disk has enough space.
const FILES: u64 = 20_000_000;
const TINY: u64 = 100;
/// Environment variable that passes the test step, the number of files and the directory to the
/// child process.
const CHILD: &str = "LARDER_PAGES_SMALL_CHILD";
/// Disk space that the test leaves free.
const LEFT_FREE: u64 = 12 << 30;

#[test]
#[ignore = "takes several minutes and 12 GiB"]
fn soak_twenty_million_small_files() {
    if let Ok(command) = std::env::var(CHILD) {
        let words: Vec<&str> = command.splitn(3, ' ').collect();
        let count = words[1].parse().unwrap();
        let directory = Path::new(words[2]);
        return match words[0] {
            "fill" => fill_millions(directory, count),
            "open" => open_millions(directory, count),
            _ => replace_millions(directory, count),
        };
    }
    let directory = tempdir().unwrap();
    let space = statvfs(directory.path()).unwrap();
    let free = space.f_frsize * space.f_bavail;
    let count = FILES.min(free.saturating_sub(LEFT_FREE) / 600);
    if count < FILES / 100 {
        eprintln!("skipped: the disk has {free} bytes free, and {LEFT_FREE} must stay free");
        return;
    }
    for step in ["fill", "open", "replace"] {
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["small::soak_twenty_million_small_files", "--exact", "--ignored", "--nocapture"])
            .env(CHILD, format!("{step} {count} {}", directory.path().display()))
            .status()
            .unwrap();
        assert!(child.success(), "{step}");
    }
    let inodes = slabs(directory.path()).len() as u64;
    eprintln!("{count} files in {inodes} slabs, {} bytes on disk", allocated(directory.path()));
    assert!(inodes <= count / 8000 + 1);
}

/// Returns the anonymous resident memory of the process, which excludes the page cache.
fn private_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

/// Returns the CPU time of the process across all cores, in seconds.
fn cpu_seconds() -> f64 {
    let status = fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = status.rsplit(')').next().unwrap().split_ascii_whitespace().collect();
    let ticks = |field: usize| fields[field].parse::<f64>().unwrap();
    (ticks(11) + ticks(12)) / rustix::param::clock_ticks_per_second() as f64
}

/// Puts the named files, with up to 8,192 in flight.
fn put_millions(store: &PageStore, names: Range<u64>) {
    let clock = Clock::system();
    let before = cpu_seconds();
    let count = names.end - names.start;
    let (sender, outcomes) = mpsc::channel();
    for (nth, name) in (0..).zip(names) {
        let sender = sender.clone();
        store.put(new_page(name, 0, TINY), move |outcome| sender.send(outcome).unwrap());
        if nth >= 8192 {
            assert_eq!(outcomes.recv_timeout(TIMEOUT).unwrap(), CACHED);
        }
    }
    for _ in 0..count.min(8192) {
        assert_eq!(outcomes.recv_timeout(TIMEOUT).unwrap(), CACHED);
    }
    let each = clock.elapsed() / u32::try_from(count).unwrap();
    eprintln!("put {count}: {each:?} each, {:.1} s of CPU", cpu_seconds() - before);
}

fn fill_millions(directory: &Path, count: u64) {
    let store = open(directory, 1 << 40, Arc::new(MemoryIndex::new()));
    put_millions(&store, 0..count);
    store.close().unwrap();
    for (path, _) in slabs(directory) {
        let slab = File::open(path).unwrap();
        slab.sync_all().unwrap();
        fadvise(&slab, 0, None, Advice::DontNeed).unwrap();
    }
}

/// Puts files into a full store, so that each new file evicts another.
fn replace_millions(directory: &Path, count: u64) {
    let before = private_bytes();
    let full = allocated(directory);
    let store = open(directory, full, Arc::new(MemoryIndex::new()));
    store.remove(content(u64::MAX)).unwrap();
    put_millions(&store, count..count + count / 2);
    let now = store.usage()[0].small_files;
    assert!(now > count * 9 / 10, "{now} of {count}");
    assert!(allocated(directory) <= full);
    let each = (private_bytes() - before) as f64 / now as f64;
    eprintln!("{now} files remain; {each:.1} bytes of memory each, including eviction history");
    assert!(each <= 64.0, "{each} bytes of memory for each file");
    store.close().unwrap();
}

fn open_millions(directory: &Path, count: u64) {
    let before = private_bytes();
    let clock = Clock::system();
    let idle = cpu_seconds();
    let store = open(directory, 1 << 40, Arc::new(MemoryIndex::new()));
    let opened = clock.elapsed();
    // `remove` blocks until loading has finished, which avoids polling.
    store.remove(content(u64::MAX)).unwrap();
    let loaded = clock.elapsed();
    assert_eq!(store.usage()[0].small_files, count);
    let each = (private_bytes() - before) as f64 / count as f64;
    let cpu = cpu_seconds() - idle;
    eprintln!("opened after {opened:?}; all {count} loaded after {loaded:?}, {cpu:.1} s of CPU");
    eprintln!("{each:.1} bytes of memory each");
    let random = Random::new();
    let clock = Clock::system();
    for _ in 0..1000 {
        let name = random.below(count);
        assert_eq!(read_all(&store, name, TINY).good, [0]);
    }
    eprintln!("1000 cold reads took {:?}", clock.elapsed());
    assert!(each <= 64.0, "{each} bytes of memory for each file");
    store.close().unwrap();
}
