// SPDX-License-Identifier: Apache-2.0
//! Tests of FUSE passthrough.

use std::{
    fs::File,
    io::Read,
    os::unix::fs::{FileExt, OpenOptionsExt},
    sync::atomic::Ordering,
    time::Duration,
};

use larder_core::{Freshness, PAGE_SIZE};
use larder_fuse::{Passthrough, Settings, passthrough_unavailable_reason};
use rustix::{
    fs::OFlags,
    thread::{CapabilitySet, capabilities, set_capabilities},
};

use crate::support::{TestMount, can_mount, settings};

const LENGTH: usize = 900_001;

/// Returns whether passthrough is available, and prints a notice if it is not.
fn can_pass_through() -> bool {
    let unavailable = passthrough_unavailable_reason();
    if let Some(reason) = unavailable {
        eprintln!("SKIPPED: {reason}");
    }
    can_mount() && unavailable.is_none()
}

fn pattern(length: usize, seed: u8) -> Vec<u8> {
    (0..length).map(|at| (at / 7) as u8 ^ (at / 4096) as u8 ^ seed).collect()
}

fn reads(mounted: &TestMount) -> u64 {
    mounted.store.counts.reads.load(Ordering::SeqCst)
}

fn passthrough_opens(mounted: &TestMount) -> u64 {
    mounted.count("passthrough", "ok")
}

/// Polls `condition` for up to two seconds. Needed because the kernel sends the release
/// asynchronously, after close(2) returns.
fn eventually(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..200 {
        if condition() {
            return;
        }
        let (_never, receiver) = std::sync::mpsc::channel::<()>();
        let _ = receiver.recv_timeout(Duration::from_millis(10));
    }
    panic!("timed out after two seconds waiting until {what}");
}

#[test]
fn fully_cached_file_is_read_by_passthrough() {
    if !can_pass_through() {
        return;
    }
    let mounted = TestMount::new(Freshness::default());
    let content = pattern(LENGTH, 1);
    mounted.store.put("a", content.clone());
    mounted.store.cache_locally("a");
    let first = File::open(mounted.path("a"));
    let second = File::open(mounted.path("a"));
    let mut first = first.unwrap();
    let second = second.unwrap();
    assert!(mounted.store.is_held("a"));
    let mut all = Vec::new();
    first.read_to_end(&mut all).unwrap();
    assert!(all == content);
    let mut part = vec![0; 1000];
    second.read_exact_at(&mut part, 300_000).unwrap();
    assert!(part == content[300_000..301_000]);
    assert_eq!(second.read_at(&mut part, LENGTH as u64).unwrap(), 0, "no data past the end");
    assert_eq!((reads(&mounted), passthrough_opens(&mounted)), (0, 2));
    // Each open counts the full file length, however much is read.
    eventually("both opens are counted", || {
        mounted.filesystem.metrics().passthrough_bytes.get() == 2 * LENGTH as u64
            && mounted.store.counts.whole_files.load(Ordering::SeqCst) == 2
    });
    drop(first);
    second.read_exact_at(&mut part, 0).unwrap();
    assert!(mounted.store.is_held("a"), "held while any descriptor is open");
    drop(second);
    eventually("the last close releases the file", || !mounted.store.is_held("a"));
}

#[test]
fn corruption_before_open_is_never_served() {
    if !can_pass_through() {
        return;
    }
    let mounted = TestMount::new(Freshness::default());
    let content = pattern(LENGTH, 2);
    mounted.store.put("a", content.clone());
    let local = mounted.store.cache_locally("a");
    assert!(mounted.read("a").unwrap() == content);
    assert_eq!((reads(&mounted), passthrough_opens(&mounted)), (0, 1));
    // Corruption is detected even if the file was verified a moment ago.
    for at in [0, 65_536, LENGTH as u64 - 1] {
        eventually("the file is closed", || !mounted.store.is_held("a"));
        let mut byte = [0];
        local.read_exact_at(&mut byte, at).unwrap();
        local.write_all_at(&[byte[0] ^ 1], at).unwrap();
        assert!(mounted.read("a").unwrap() == content, "byte {at}");
        let page = u32::try_from(at / PAGE_SIZE).unwrap();
        assert_eq!(mounted.store.suspects.lock().unwrap().last(), Some(&page));
        local.write_all_at(&byte, at).unwrap();
    }
    assert_eq!(passthrough_opens(&mounted), 1);
}

#[test]
fn regular_open_disables_passthrough_until_closed() {
    if !can_pass_through() {
        return;
    }
    let mounted = TestMount::new(Freshness::default());
    let content = pattern(LENGTH, 3);
    mounted.store.put("a", content.clone());
    let early = File::open(mounted.path("a")).unwrap();
    mounted.store.cache_locally("a");
    assert!(mounted.read("a").unwrap() == content);
    assert_eq!(passthrough_opens(&mounted), 0, "the two I/O modes are never mixed");
    assert!(reads(&mounted) > 0);
    drop(early);
    for _ in 0..50 {
        assert!(mounted.read("a").unwrap() == content);
    }
    eventually("the I/O mode is decided again", || {
        assert!(mounted.read("a").unwrap() == content);
        passthrough_opens(&mounted) > 0
    });
}

#[test]
fn overwritten_file_stays_readable_beside_new_version() {
    if !can_pass_through() {
        return;
    }
    let mounted = TestMount::new(Freshness::Always);
    let old = pattern(LENGTH, 4);
    let new = pattern(LENGTH - 5, 5);
    mounted.store.put("a", old.clone());
    mounted.store.cache_locally("a");
    let mut before = File::open(mounted.path("a")).unwrap();
    mounted.store.put("a", new.clone());
    assert!(mounted.read("a").unwrap() == new);
    let mut all = Vec::new();
    before.read_to_end(&mut all).unwrap();
    assert!(all == old);
    assert_eq!(passthrough_opens(&mounted), 1, "the new version is not fully cached");
}

#[test]
fn direct_io_uses_passthrough() {
    if !can_pass_through() {
        return;
    }
    let mounted = TestMount::new(Freshness::default());
    mounted.store.put("a", pattern(LENGTH, 6));
    mounted.store.cache_locally("a");
    let flags = i32::try_from(OFlags::DIRECT.bits()).unwrap();
    let direct = File::options().read(true).custom_flags(flags).open(mounted.path("a")).unwrap();
    let mut buffer = vec![0; 8192];
    let aligned = buffer.as_ptr().align_offset(4096);
    let part = &mut buffer[aligned..][..4096];
    direct.read_exact_at(part, 4096).unwrap();
    assert!(*part == pattern(LENGTH, 6)[4096..8192]);
    assert_eq!((passthrough_opens(&mounted), reads(&mounted)), (1, 0));
}

#[test]
fn passthrough_can_be_disabled() {
    if !can_mount() {
        return;
    }
    let off = Settings { passthrough: Passthrough::Off, ..settings() };
    let mounted = TestMount::with(Freshness::default(), &off);
    mounted.store.put("a", pattern(LENGTH, 7));
    mounted.store.cache_locally("a");
    assert!(mounted.read("a").unwrap() == pattern(LENGTH, 7));
    assert_eq!(passthrough_opens(&mounted), 0);
    assert!(reads(&mounted) > 0);
}

#[test]
fn falls_back_without_cap_sys_admin() {
    if !can_pass_through() {
        return;
    }
    // Capabilities are per thread, and are inherited by the threads it spawns.
    let outcome = std::thread::spawn(|| {
        let mut sets = capabilities(None).unwrap();
        sets.effective.remove(CapabilitySet::SYS_ADMIN);
        set_capabilities(None, sets).unwrap();
        assert!(passthrough_unavailable_reason().is_some());
        let mounted = TestMount::new(Freshness::default());
        mounted.store.put("a", pattern(LENGTH, 8));
        mounted.store.cache_locally("a");
        assert!(mounted.read("a").unwrap() == pattern(LENGTH, 8));
        assert_eq!(passthrough_opens(&mounted), 0);
        assert!(reads(&mounted) > 0);
    })
    .join();
    outcome.unwrap();
}
