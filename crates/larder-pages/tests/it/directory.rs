// SPDX-License-Identifier: Apache-2.0
//! Cache directories: validation and its error messages, and the use of several directories.

use std::{
    fs,
    os::unix::fs::{FileExt, PermissionsExt},
    path::Path,
    sync::Arc,
};

use larder_core::{ByteSize, Error, ErrorKind, Metrics, PAGE_SIZE};
use larder_pages::{
    DirectoryOptions, DrainState, PageStore, PageStoreOptions, PutOutcome, RecordIndex,
};
use tempfile::tempdir;

use crate::bench::{
    LossyIndex, MemoryIndex, allocated, check, content, eventually, files, new_page, open, options,
    put, put_all, read_all, sized, slabs,
};

const MIB: u64 = 1 << 20;
/// Too long for a slab.
const LONG: u64 = (1 << 16) + 300;

fn open_error(options: PageStoreOptions) -> Error {
    let index = Arc::new(MemoryIndex::new());
    PageStore::open(options, index, Arc::new(Metrics::new())).expect_err("opening fails")
}

fn open_error_at(path: &Path) -> Error {
    open_error(options(&[(path, 8 * MIB)]))
}

#[test]
fn a_second_process_is_refused() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
    let error = open_error_at(directory.path());
    assert_eq!(
        error.to_string(),
        format!(
            "cache directory {} is in use by another larder process (pid {})",
            directory.path().display(),
            std::process::id()
        )
    );
    store.close().unwrap();
    open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
}

#[test]
fn extent_outliving_the_store_does_not_hold_the_lock() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 8 * MIB, index.clone());
    put(&store, 1, 0, 100);
    let held = store.get(sized(1, 100), larder_core::ByteRange { start: 0, end: 100 });
    drop(store);
    open(directory.path(), 8 * MIB, index);
    drop(held);
}

#[test]
fn unusable_directories_give_clear_errors() {
    let scratch = tempdir().unwrap();
    let file = scratch.path().join("file");
    fs::write(&file, "x").unwrap();
    let error = open_error_at(&file);
    assert_eq!(error.kind(), ErrorKind::NotADirectory, "{error}");
    assert!(error.message().contains("is a file"), "{error}");
    assert_eq!(open_error_at(&file.join("below")).kind(), ErrorKind::NotADirectory);

    let small = open_error(options(&[(scratch.path(), MIB - 1)]));
    assert!(small.message().contains("the minimum is 1 MiB"), "{small}");
    assert!(open_error(options(&[])).message().contains("1 to 64"));
    let twice = open_error(options(&[(scratch.path(), MIB), (scratch.path(), MIB)]));
    assert!(twice.message().contains("given twice"), "{twice}");

    let foreign = scratch.path().join("foreign");
    fs::create_dir_all(foreign.join("pages")).unwrap();
    assert!(open_error_at(&foreign).message().contains("did not create"));

    // A foreign `format` file is rejected too.
    fs::write(foreign.join("format"), "tar\n").unwrap();
    assert!(open_error_at(&foreign).message().contains("'tar'"));
    assert!(!foreign.join("identity").exists(), "nothing is written to a foreign directory");
}

/// A directory written by a newer Larder version must keep its pages, even if its `format` file is
/// corrupt.
#[test]
fn newer_format_is_left_alone() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 8 * MIB, index);
    put(&store, 1, 0, LONG);
    store.close().unwrap();
    drop(store);
    let numbers = [4, 5, 6, 8, 9, 10, 11, 30].map(|number| format!("larder-pages {number}\n"));
    let others = ["larder-pages 5 x\n", "larder-pagds 4\n"].map(str::to_owned);
    for format in numbers.into_iter().chain(others) {
        fs::write(directory.path().join("format"), &format).unwrap();
        let error = open_error_at(directory.path());
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert!(error.message().contains(format.trim()), "{error}");
        assert_eq!(files(directory.path()).len(), 1);
    }
}

/// Pages have their own checksums, so corruption in the directory's state files loses no page.
#[test]
fn bit_flip_in_a_state_file_loses_no_page() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let reopen = || {
        let store = open(directory.path(), 8 * MIB, index.clone());
        eventually("reconciliation finishes", || !store.usage()[0].reconciling);
        store
    };
    let store = reopen();
    put(&store, 1, 0, LONG);
    put(&store, 2, 0, 100);
    store.close().unwrap();
    drop(store);
    let mut flips = 0_usize;
    for state_file in ["format", "identity", "state", "lock"] {
        let path = directory.path().join(state_file);
        let length = fs::read(&path).unwrap().len();
        // Step by an odd prime, so that every bit position within a byte is covered.
        for bit in (0..length * 8).step_by(if length > 20 { 11 } else { 3 }) {
            let mut bytes = fs::read(&path).unwrap();
            let Some(byte) = bytes.get_mut(bit / 8) else { continue };
            *byte ^= 1 << (bit % 8);
            fs::write(&path, bytes).unwrap();
            let store = reopen();
            assert_eq!(read_all(&store, 1, LONG).good.len(), 1, "{state_file}, bit {bit}");
            assert_eq!(read_all(&store, 2, 100).good.len(), 1, "{state_file}, bit {bit}");
            store.close().unwrap();
            flips += 1;
        }
    }
    assert!(flips > 60, "{flips}");
}

#[test]
fn missing_or_corrupt_state_files_do_not_prevent_startup() {
    for rot in [None, Some(""), Some("\0\0\0\0"), Some("\u{fffd}larder")] {
        let directory = tempdir().unwrap();
        let index = Arc::new(MemoryIndex::new());
        for state_file in ["format", "identity", "state", "lock"] {
            let store = open(directory.path(), 8 * MIB, index.clone());
            put(&store, 1, 0, LONG);
            drop(store);
            let path = directory.path().join(state_file);
            match rot {
                Some(rot) => fs::write(&path, rot).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
        }
        let store = open(directory.path(), 8 * MIB, index);
        eventually("pages are cached", || put(&store, 3, 0, LONG) == PutOutcome::Cached);
        assert_eq!(
            fs::read_to_string(directory.path().join("format")).unwrap(),
            "larder-pages 3\n"
        );
    }
}

#[test]
fn an_unwritable_directory_is_refused() {
    if rustix_is_root() {
        eprintln!("skipped: root may write everywhere");
        return;
    }
    let directory = tempdir().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o555)).unwrap();
    let error = open_error_at(directory.path());
    assert_eq!(error.kind(), ErrorKind::Denied);
    assert!(error.message().contains("not writable"), "{error}");
}

fn rustix_is_root() -> bool {
    fs::read("/proc/self/mem").is_ok() || Path::new("/root").read_dir().is_ok()
}

#[test]
fn capacity_is_capped_at_the_file_system_size() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 1 << 60, Arc::new(MemoryIndex::new()));
    assert!(store.usage()[0].capacity < ByteSize(1 << 60));
    assert_eq!(put(&store, 1, 0, 100), PutOutcome::Cached);
}

#[test]
fn two_directories_share_by_capacity() {
    let small = tempdir().unwrap();
    let large = tempdir().unwrap();
    let all = options(&[(small.path(), 4 * MIB), (large.path(), 12 * MIB)]);
    let index = Arc::new(MemoryIndex::new());
    let open = || PageStore::open(all.clone(), index.clone(), Arc::new(Metrics::new())).unwrap();
    let store = open();
    let length = 2 << 16;
    for name in 0..40 {
        let pages = vec![new_page(name, 0, length), new_page(name, 1, length)];
        assert_eq!(put_all(&store, pages), [PutOutcome::Cached; 2]);
    }
    let few = files(small.path()).len();
    let many = files(large.path()).len();
    assert_eq!(few + many, 40);
    assert!((4..=16).contains(&few), "expected about a quarter of 40: {few}");
    for name in 40..400 {
        put(&store, name, 0, length);
        put(&store, name, 1, length);
    }
    assert!(allocated(small.path()) <= 4 * MIB && allocated(large.path()) <= 12 * MIB);
    let before: usize = (0..400).map(|name| read_all(&store, name, length).good.len()).sum();
    assert!(before >= 2 * 90, "both are well filled: {before}");
    store.close().unwrap();
    drop(store);
    let reopened = open();
    let after: usize = (0..400).map(|name| read_all(&reopened, name, length).good.len()).sum();
    assert_eq!(after, before, "records remember the directory");
}

/// Fills a directory of 16 MiB with files of many sizes.
fn fill_mixed(store: &PageStore) {
    let length = |name: u64| [LONG, PAGE_SIZE, 3000][name as usize % 3];
    for name in 0..600 {
        assert_eq!(put(store, name, 0, length(name)), PutOutcome::Cached);
    }
}

#[test]
fn reduced_capacity_is_enforced_at_startup() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 16 * MIB, index.clone());
    fill_mixed(&store);
    store.close().unwrap();
    drop(store);
    assert!(allocated(directory.path()) > 8 * MIB);
    let reopened = open(directory.path(), 2 * MIB, index);
    // Nothing new is written until the excess has been evicted.
    assert_eq!(put(&reopened, 500, 0, LONG), PutOutcome::Cached);
    assert!(allocated(directory.path()) <= 2 * MIB);
    assert!(reopened.usage()[0].resident.0 <= 2 * MIB);
}

#[test]
fn reduced_capacity_is_enforced_after_a_crash() {
    let directory = tempdir().unwrap();
    let index = Arc::new(LossyIndex::default());
    let store = open(directory.path(), 16 * MIB, index.clone());
    fill_mixed(&store);
    drop(store);
    index.crash();
    assert!(allocated(directory.path()) > 8 * MIB);
    let reopened = open(directory.path(), 2 * MIB, index);
    // Disk usage is unknown until files have been reconciled with records.
    eventually("pages are accepted again", || put(&reopened, 500, 0, LONG) == PutOutcome::Cached);
    assert!(allocated(directory.path()) <= 2 * MIB);
    assert!(reopened.usage()[0].resident.0 <= 2 * MIB);
}

#[test]
fn records_of_a_directory_that_was_swapped_are_dropped() {
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(first.path(), 8 * MIB, index.clone());
    put(&store, 1, 0, LONG);
    put(&store, 3, 0, 100);
    store.close().unwrap();
    drop(store);
    let other = open(second.path(), 8 * MIB, index.clone());
    assert!(read_all(&other, 1, LONG).good.is_empty());
    assert!(read_all(&other, 3, 100).good.is_empty());
    assert_eq!(other.remove(content(1)).unwrap(), 0);
    assert_eq!(put(&other, 2, 0, LONG), PutOutcome::Cached);
    other.close().unwrap();
    drop(other);
    // Reopen the first directory. Its backing files are removed because they have no records now.
    // Its slabs are kept, because they store their own metadata.
    let reopened = open(first.path(), 8 * MIB, index);
    assert!(read_all(&reopened, 1, LONG).good.is_empty());
    assert_eq!(read_all(&reopened, 3, 100).good, [0]);
    eventually("the orphan file is removed", || files(first.path()).is_empty());
}

#[test]
fn garbage_in_state_files_is_tolerated() {
    for name in ["identity", "state"] {
        let directory = tempdir().unwrap();
        let index = Arc::new(MemoryIndex::new());
        let store = open(directory.path(), 8 * MIB, index.clone());
        put(&store, 1, 0, 100);
        store.close().unwrap();
        drop(store);
        fs::write(directory.path().join(name), [0xff, 0, 7]).unwrap();
        let reopened = open(directory.path(), 8 * MIB, index);
        eventually("reconciliation finishes and pages are cached again", || {
            put(&reopened, 2, 0, 100) == PutOutcome::Cached
        });
        assert_eq!(read_all(&reopened, 2, 100).good, [0]);
    }
}

fn drain_state(store: &PageStore, path: &Path) -> larder_pages::DrainState {
    let usage = store.usage();
    usage.iter().find(|usage| usage.path == path).expect("the directory is listed").drain_state
}

fn add(path: &Path, capacity: u64) -> DirectoryOptions {
    DirectoryOptions { path: path.to_path_buf(), capacity: ByteSize(capacity) }
}

#[test]
fn a_directory_joins_while_the_store_is_open() {
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(first.path(), 4 * MIB, index.clone());
    let length = LONG;
    for name in 0..20 {
        assert_eq!(put(&store, name, 0, length), PutOutcome::Cached);
    }
    store.add_directory(&add(second.path(), 12 * MIB)).unwrap();
    let twice = store
        .add_directory(&add(second.path(), 12 * MIB))
        .expect_err("the directory was already added");
    assert_eq!(twice.kind(), ErrorKind::AlreadyExists);
    for name in 20..120 {
        assert_eq!(put(&store, name, 0, length), PutOutcome::Cached);
    }
    assert!(files(second.path()).len() > 40, "{}", files(second.path()).len());
    for name in 0..120 {
        assert!(read_all(&store, name, length).bad.is_empty());
    }
    let before: usize = (0..120).map(|name| read_all(&store, name, length).good.len()).sum();
    store.close().unwrap();
    drop(store);
    let both = options(&[(first.path(), 4 * MIB), (second.path(), 12 * MIB)]);
    let reopened = PageStore::open(both, index, Arc::new(Metrics::new())).unwrap();
    let after: usize = (0..120).map(|name| read_all(&reopened, name, length).good.len()).sum();
    assert_eq!(after, before, "an added directory keeps its pages across a restart");
}

#[test]
fn a_drained_directory_is_empty_unlocked_and_stays_out() {
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let both = options(&[(first.path(), 8 * MIB), (second.path(), 8 * MIB)]);
    let index = Arc::new(MemoryIndex::new());
    let open_both = || PageStore::open(both.clone(), index.clone(), Arc::new(Metrics::new()));
    let store = open_both().unwrap();
    let length = 2 << 16;
    for name in 0..60 {
        put(&store, name, 0, length);
    }
    let held = store.get(sized(1, length), larder_core::ByteRange { start: 0, end: 1 });
    let here = first.path();
    let gone = second.path();
    assert!(!files(gone).is_empty());
    store.drain_directory(gone).unwrap();
    store.drain_directory(gone).expect("draining is idempotent");
    drop(held);
    for name in 0..60 {
        // New pages of a content in the draining directory are placed in another one.
        assert_eq!(put(&store, name, 1, length), PutOutcome::Cached);
    }
    eventually("the directory is drained", || drain_state(&store, gone) == DrainState::Drained);
    assert_eq!(files(gone).len(), 0);
    assert_eq!(store.usage().iter().map(|usage| usage.resident.0).filter(|b| *b == 0).count(), 1);
    for name in 0..60 {
        let result = read_all(&store, name, length);
        assert!(result.bad.is_empty() && result.good.contains(&1));
    }
    // The directory is unlocked, so another store can open it. It stays drained.
    let other = open(gone, 8 * MIB, Arc::new(MemoryIndex::new()));
    assert_eq!(drain_state(&other, gone), DrainState::Drained);
    assert_eq!(
        put(&other, 7, 0, length),
        PutOutcome::Rejected(larder_pages::PutRejection::DiskFault)
    );
    other.close().unwrap();
    store.close().unwrap();
    drop((other, store));

    let store = open_both().unwrap();
    assert_eq!(drain_state(&store, gone), DrainState::Drained, "the state survives a restart");
    for name in 100..160 {
        assert_eq!(put(&store, name, 0, length), PutOutcome::Cached);
    }
    assert_eq!(files(gone).len(), 0);
    store.resume_directory(gone).unwrap();
    eventually("reconciliation finishes", || store.usage().iter().all(|usage| !usage.reconciling));
    for name in 200..260 {
        assert_eq!(put(&store, name, 0, length), PutOutcome::Cached);
    }
    assert!(files(gone).len() > 10, "{}", files(gone).len());
    assert!(files(here).len() > 10);
    let unknown = store.drain_directory(Path::new("/nowhere")).expect_err("unknown directory");
    assert_eq!(unknown.kind(), ErrorKind::NotFound);
    assert!(unknown.message().contains(&gone.display().to_string()), "{unknown}");
}

#[test]
fn drain_waits_for_readers_and_can_be_cancelled() {
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let both = options(&[(first.path(), 8 * MIB), (second.path(), 8 * MIB)]);
    let index = Arc::new(MemoryIndex::new());
    let store = PageStore::open(both, index, Arc::new(Metrics::new())).unwrap();
    for name in 0..40 {
        put(&store, name, 0, LONG);
    }
    let whole = larder_core::ByteRange { start: 0, end: 1 << 16 };
    let held: Vec<_> = (0..40).map(|name| store.get(sized(name, LONG), whole)).collect();
    store.drain_directory(first.path()).unwrap();
    for name in 0..40 {
        assert_eq!(read_all(&store, name, LONG).good, [0], "pinned pages stay readable");
    }
    assert_eq!(drain_state(&store, first.path()), DrainState::Draining);
    store.resume_directory(first.path()).unwrap();
    assert_eq!(drain_state(&store, first.path()), DrainState::Serving);
    drop(held);
    for name in 0..40 {
        assert_eq!(read_all(&store, name, LONG).good, [0]);
    }
    store.drain_directory(first.path()).unwrap();
    eventually("the directory is drained", || {
        drain_state(&store, first.path()) == DrainState::Drained
    });
    assert!(files(first.path()).is_empty() && !files(second.path()).is_empty());
}

#[test]
fn draining_small_files_waits_for_their_readers() {
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let both = options(&[(first.path(), 8 * MIB), (second.path(), 8 * MIB)]);
    let index = Arc::new(MemoryIndex::new());
    let store = PageStore::open(both.clone(), index.clone(), Arc::new(Metrics::new())).unwrap();
    let length = |name: u64| 1 + name * 1599;
    let whole = |name| larder_core::ByteRange { start: 0, end: length(name) };
    for name in 0..40 {
        assert_eq!(put(&store, name, 0, length(name)), PutOutcome::Cached);
    }
    assert!(!slabs(first.path()).is_empty() && !slabs(second.path()).is_empty());
    let hold = |name| (name, store.get(sized(name, length(name)), whole(name)));
    let held: Vec<_> = (0..40).map(hold).collect();
    store.drain_directory(first.path()).unwrap();
    eventually("the slabs are deleted", || slabs(first.path()).is_empty());
    assert_eq!(drain_state(&store, first.path()), DrainState::Draining);
    for (name, parts) in &held {
        assert_eq!(check(*name, length(*name), whole(*name), parts).good, [0], "{name}");
        assert_eq!(put(&store, *name, 0, length(*name)), PutOutcome::Cached);
        assert_eq!(read_all(&store, *name, length(*name)).good, [0]);
    }
    drop(held);
    eventually("the directory is drained", || {
        drain_state(&store, first.path()) == DrainState::Drained
    });
    assert_eq!(store.usage().iter().map(|usage| usage.small_files).sum::<u64>(), 40);
    store.resume_directory(first.path()).unwrap();
    // Keep putting new files until one lands in the resumed directory, which accepts none until its
    // reconciliation finishes.
    let mut names = 40..;
    eventually("the directory accepts files again", || {
        let name = names.next().unwrap();
        assert_eq!(put(&store, name, 0, 500), PutOutcome::Cached);
        !slabs(first.path()).is_empty()
    });
}

#[test]
fn data_in_a_legacy_format_is_freed() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 8 * MIB, index.clone());
    put(&store, 1, 0, LONG);
    put(&store, 2, 0, 100);
    store.close().unwrap();
    drop(store);
    // Downgrade the record, the slab and the `format` file to unreadable legacy versions.
    let mut records = Vec::new();
    let mut collect = |key, bytes: &[u8]| {
        records.push((key, bytes.to_vec()));
        Ok(())
    };
    index.for_each(&mut collect).unwrap();
    for (key, mut bytes) in records.into_iter().filter(|(_, bytes)| bytes[0] == 3) {
        bytes[0] = 2;
        index.put(key, bytes).unwrap();
    }
    let (slab, _) = slabs(directory.path()).pop().unwrap();
    fs::File::options().write(true).open(slab).unwrap().write_all_at(&[1], 10).unwrap();
    let format = directory.path().join("format");
    fs::write(&format, "larder-pages 2\n").unwrap();
    let store = open(directory.path(), 8 * MIB, index);
    assert!(read_all(&store, 1, LONG).good.is_empty());
    eventually("the legacy data is removed", || allocated(directory.path()) == 0);
    eventually("pages are cached again", || put(&store, 3, 0, LONG) == PutOutcome::Cached);
    assert_eq!(fs::read_to_string(&format).unwrap(), "larder-pages 3\n");
}

#[test]
fn one_unusable_disk_of_several_does_not_stop_a_start() {
    let good = tempdir().unwrap();
    let bad = tempdir().unwrap();
    // Make `format` a directory, so that reading it fails as on a broken disk.
    fs::create_dir(bad.path().join("format")).unwrap();
    let metrics = Arc::new(Metrics::new());
    let both = options(&[(good.path(), 8 * MIB), (bad.path(), 8 * MIB)]);
    let store = PageStore::open(both, Arc::new(MemoryIndex::new()), metrics.clone()).unwrap();
    assert_eq!(metrics.cache_directory_faults.get(), 1);
    for name in 0..20 {
        assert_eq!(put(&store, name, 0, 100), PutOutcome::Cached);
    }
    store.resume_directory(bad.path()).expect_err("the directory is still broken");
    fs::remove_dir(bad.path().join("format")).unwrap();
    store.resume_directory(bad.path()).unwrap();
    for name in 20..60 {
        assert_eq!(put(&store, name, 0, 100), PutOutcome::Cached);
    }
    assert!(!slabs(bad.path()).is_empty());
    fs::create_dir(bad.path().join("other")).unwrap();
    fs::create_dir(bad.path().join("other/format")).unwrap();
    assert_eq!(open_error_at(&bad.path().join("other")).kind(), ErrorKind::Unavailable);
}
