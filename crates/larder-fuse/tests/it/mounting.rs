// SPDX-License-Identifier: Apache-2.0
//! Tests of mounting and unmounting, and of store and process failures.

use std::{
    env,
    fs::{self, File},
    io::{BufRead, BufReader, Read},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
    process::{Command, Stdio},
    sync::{Arc, Barrier},
    thread,
    time::Duration,
};

use bytes::Bytes;
use larder_core::{Clock, ErrorKind, Freshness};
use larder_fuse::{FuseFrontEnd, Settings};
use rustix::{
    fs::OFlags,
    io::Errno,
    mount::{UnmountFlags, unmount},
};

use crate::support::{Behavior, TestMount, can_mount, filesystem, is_mounted, runtime, settings};

/// Environment variable that tells the child process where to mount.
const CHILD: &str = "LARDER_TEST_MOUNTPOINT";

fn elapsed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let clock = Clock::system();
    let result = work();
    (result, clock.elapsed())
}

#[test]
fn unusable_mount_points_are_explained() {
    if !can_mount() {
        return;
    }
    let mounted = TestMount::new(Freshness::default());
    let scratch = tempfile::tempdir().unwrap();
    let refused = |point: &Path, kind: ErrorKind, word: &str| {
        let error = mounted.mount_at(point).expect_err("must be refused");
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(word), "{error}");
        assert!(!is_mounted(point));
    };
    refused(&scratch.path().join("missing"), ErrorKind::NotFound, "create the directory");
    refused(&scratch.path().join("missing/deeper"), ErrorKind::NotFound, "create the directory");
    fs::write(scratch.path().join("file"), "x").unwrap();
    refused(&scratch.path().join("file"), ErrorKind::NotADirectory, "not a directory");
    refused(scratch.path(), ErrorKind::NotEmpty, "not empty");
    let error = mounted.mount_at(mounted.directory.path()).expect_err("must be refused");
    assert_eq!(error.kind(), ErrorKind::AlreadyExists);
    assert!(error.to_string().contains("fuse.larder"), "{error}");
    let lines = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let point = mounted.directory.path().to_str().unwrap();
    assert_eq!(lines.lines().filter(|line| line.contains(point)).count(), 1);
}

#[test]
fn idle_mount_unmounts_quickly_and_remounts() {
    if !can_mount() {
        return;
    }
    let mut mounted = TestMount::new(Freshness::default());
    mounted.store.put("a", "hello");
    let point = mounted.directory.path().to_owned();
    for _ in 0..3 {
        assert_eq!(mounted.read("a").unwrap(), b"hello");
        let front_end = mounted.front_end.take().unwrap();
        assert_eq!(front_end.mountpoint(), point);
        let (result, took) = elapsed(|| front_end.unmount());
        result.unwrap();
        assert!(took < Duration::from_secs(2), "{took:?}");
        assert!(!is_mounted(&point));
        mounted.front_end = Some(mounted.mount_at(&point).unwrap());
    }
    drop(mounted);
    assert!(!is_mounted(&point));
}

#[test]
fn busy_mount_is_detached_and_open_files_keep_working() {
    if !can_mount() {
        return;
    }
    let mut mounted = TestMount::new(Freshness::default());
    mounted.store.put("a", vec![7; 200_000]);
    let file = File::open(mounted.path("a")).unwrap();
    let front_end = mounted.front_end.take().unwrap();
    let (result, took) = elapsed(|| front_end.unmount());
    result.unwrap();
    assert!(took < Duration::from_secs(8), "{took:?}");
    assert!(!is_mounted(mounted.directory.path()));
    let mut page = [0; 4096];
    file.read_exact_at(&mut page, 100_000).unwrap();
    assert_eq!(page, [7; 4096]);
    drop(file);
    mounted.front_end = Some(mounted.mount_at(mounted.directory.path()).unwrap());
    assert_eq!(mounted.read("a").unwrap().len(), 200_000);
}

#[test]
fn unmount_succeeds_after_manual_unmount() {
    if !can_mount() {
        return;
    }
    let mut mounted = TestMount::new(Freshness::default());
    let by_hand = Command::new("fusermount3").arg("-u").arg(mounted.directory.path()).status();
    match by_hand {
        Ok(status) => assert!(status.success()),
        Err(_) => return eprintln!("SKIPPED: fusermount3 is not installed"),
    }
    mounted.front_end.take().unwrap().unmount().unwrap();
    assert!(!is_mounted(mounted.directory.path()));
}

/// The kernel reuses device numbers, so both mounts have the same one.
#[test]
fn unmount_leaves_a_later_mount_at_the_same_path() {
    if !can_mount() {
        return;
    }
    let mut mounted = TestMount::new(Freshness::default());
    mounted.store.put("a", "hello");
    let point = mounted.directory.path().to_owned();
    let first = mounted.front_end.take().unwrap();
    assert!(Command::new("fusermount3").arg("-u").arg(&point).status().unwrap().success());
    mounted.front_end = Some(mounted.mount_at(&point).unwrap());
    first.unmount().unwrap();
    assert_eq!(mounted.read("a").unwrap(), b"hello");
}

#[test]
fn unmount_removes_a_mount_whose_connection_was_aborted() {
    if !can_mount() || !rustix::process::geteuid().is_root() {
        return;
    }
    let mut mounted = TestMount::new(Freshness::default());
    let point = mounted.directory.path().to_owned();
    let open_directory = File::open(&point).unwrap();
    assert_eq!(unmount(&point, UnmountFlags::FORCE), Err(Errno::BUSY));
    drop(open_directory);
    mounted.front_end.take().unwrap().unmount().unwrap();
    assert!(!is_mounted(&point));
}

/// Not a real test: runs as the child process that `dead_mount_of_killed_process_is_removed` kills.
#[test]
fn holds_a_mount_for_another_test() {
    let Some(point) = env::var_os(CHILD) else { return };
    let filesystem = filesystem(&Arc::default(), Freshness::default());
    let runtime = runtime();
    let front_end =
        FuseFrontEnd::mount(&settings(), Path::new(&point), filesystem, runtime.handle().clone());
    println!("\nmounted");
    // Block until the parent closes stdin or kills this process.
    let _ = std::io::stdin().read(&mut [0]);
    drop(front_end);
}

#[test]
fn dead_mount_of_killed_process_is_removed() {
    if !can_mount() {
        return;
    }
    let mounted = TestMount::new(Freshness::default());
    mounted.store.put("a", "hello");
    let scratch = tempfile::tempdir().unwrap();
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["--exact", "mounting::holds_a_mount_for_another_test", "--nocapture"])
        .env(CHILD, scratch.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "mounted"));
    // Fill the kernel's cache, which keeps serving `stat` after the server has died.
    assert!(fs::read_dir(scratch.path()).unwrap().next().is_some());
    fs::metadata(scratch.path()).unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(
        fs::metadata(scratch.path()).is_ok(),
        "precondition: stat is served from the kernel's cache"
    );
    let error = fs::read_dir(scratch.path()).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(Errno::NOTCONN.raw_os_error()));
    let front_end = mounted.mount_at(scratch.path()).unwrap();
    assert_eq!(fs::read(scratch.path().join("lake/a")).unwrap(), b"hello");
    front_end.unmount().unwrap();
    assert!(!is_mounted(scratch.path()), "the dead mount must be gone too");
}

#[test]
fn unresponsive_store_times_out_without_blocking_others() {
    if !can_mount() {
        return;
    }
    let mounted = Arc::new(TestMount::new(Freshness::Always));
    // A small file would be read when it is opened.
    for at in 0..20 {
        mounted.store.put(&format!("f{at}"), vec![at; 70_000]);
    }
    let files: Vec<_> =
        (0..20).map(|at| File::open(mounted.path(&format!("f{at}"))).unwrap()).collect();
    mounted.store.set_behavior(Behavior::Unresponsive);
    let stuck: Vec<_> = files
        .into_iter()
        .map(|file| {
            thread::spawn(move || {
                // The kernel retries after a failed read-ahead, so the read may succeed or fail.
                let (_, took) = elapsed(|| file.read_at(&mut [0; 10], 0));
                assert!(took < Duration::from_secs(8), "{took:?}");
                took
            })
        })
        .collect();
    while mounted.store.counts.reads.load(std::sync::atomic::Ordering::SeqCst) < 20 {
        thread::yield_now();
    }
    mounted.store.set_behavior(Behavior::Healthy);
    let (names, took) = elapsed(|| mounted.names(""));
    assert_eq!(names.len(), 20);
    assert_eq!(mounted.read("f3").unwrap_or_default().len() % 70_000, 0);
    assert!(took < Duration::from_millis(900), "{took:?}: the listing waited for the stuck reads");
    for thread in stuck {
        assert!(thread.join().unwrap() >= Duration::from_millis(900));
    }
    mounted.store.put("cold", vec![0; 70_000]);
    let file = File::open(mounted.path("cold")).unwrap();
    mounted.store.set_behavior(Behavior::Unresponsive);
    for operation in [
        &(|| fs::metadata(mounted.path("f1")).map(|_| ())) as &dyn Fn() -> std::io::Result<()>,
        &|| file.read_at(&mut [0; 10], 0).map(|_| ()),
    ] {
        let (result, took) = elapsed(operation);
        assert_eq!(result.unwrap_err().raw_os_error(), Some(Errno::IO.raw_os_error()));
        assert!(took > Duration::from_millis(900), "{took:?}");
        assert!(took < Duration::from_secs(4), "{took:?}");
    }
}

#[test]
fn stuck_reads_block_neither_other_mounts_nor_cached_reads() {
    /// More than the runtime's blocking pool can hold.
    const READERS: usize = 600;
    if !can_mount() {
        return;
    }
    let settings = Settings {
        passthrough: larder_fuse::Passthrough::Off,
        operation_timeout_s: 4.try_into().unwrap(),
        ..settings()
    };
    let mounted = TestMount::with(Freshness::Always, &settings);
    // Larger than one page, so that the kernel reads ahead.
    let bytes = Bytes::from(vec![1; 300_000]);
    let names = (0..READERS).map(|at| format!("f{at}"));
    let files: Vec<_> = names
        .map(|name| {
            mounted.store.put(&name, bytes.clone());
            File::open(mounted.path(&name)).unwrap()
        })
        .collect();
    mounted.store.put("cold", bytes.clone());
    mounted.store.put("here", bytes.clone());
    mounted.store.cache_locally("here");
    // Bypass the kernel's page cache, so that reads reach the daemon.
    let direct = i32::try_from(OFlags::DIRECT.bits()).unwrap();
    let here = File::options().read(true).custom_flags(direct).open(mounted.path("here")).unwrap();
    mounted.store.set_behavior(Behavior::Unresponsive);
    let all_here = Arc::new(Barrier::new(READERS + 1));
    let stuck: Vec<_> = files
        .into_iter()
        .map(|file| {
            let all_here = Arc::clone(&all_here);
            thread::spawn(move || {
                all_here.wait();
                elapsed(|| file.read_at(&mut [0; 10], 0)).1
            })
        })
        .collect();
    all_here.wait();
    // Wait until all read permits are taken and the other readers are queued.
    mounted.runtime.block_on(Clock::system().sleep(Duration::from_millis(500)));
    let mut into = vec![0; bytes.len()];
    let (read, took) = elapsed(|| here.read_exact_at(&mut into, 0));
    assert!(read.is_ok() && into == bytes);
    assert!(took < Duration::from_secs(1), "{took:?}: a cached read waited for the store");
    // Make the store slow, so that this read also needs a permit and a blocking thread.
    mounted.store.set_behavior(Behavior::Slow);
    let (read, took) = elapsed(|| fs::read(mounted.path_in_pond("cold")));
    assert!(read.unwrap() == bytes);
    assert!(took < Duration::from_secs(1), "{took:?}: the read waited for the stuck reads");
    for thread in stuck {
        assert!(thread.join().unwrap() < Duration::from_secs(12));
    }
}

#[test]
fn slow_store_returns_data_and_failed_store_returns_eio() {
    if !can_mount() {
        return;
    }
    let mounted = TestMount::new(Freshness::Always);
    mounted.store.put("d/a", vec![9; 2_000_000]);
    mounted.store.set_behavior(Behavior::Slow);
    assert_eq!(mounted.names("d"), ["a"]);
    assert!(mounted.read("d/a").unwrap() == vec![9; 2_000_000]);
    mounted.store.set_behavior(Behavior::Down);
    let error = mounted.read("d/a").unwrap_err();
    assert_eq!(error.raw_os_error(), Some(Errno::IO.raw_os_error()));
    mounted.store.set_behavior(Behavior::Healthy);
    assert!(mounted.read("d/a").unwrap() == vec![9; 2_000_000]);
}
