// SPDX-License-Identifier: Apache-2.0
//! Makes real key mounts, over a worker without stores and with a keeper in a thread.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    sync::{Arc, atomic::AtomicBool},
    thread,
    time::Duration,
};

use larder_client::{Filesystem, FilesystemParts};
use larder_control::VolumeSource;
use larder_core::{ByteSize, Clock, ErrorKind, MemoryBudget, Metrics, Result, UnixMillis};
use larder_fuse::{Settings, is_mounted, resend_unavailable_reason};
use larder_keeper::{Holdings, Keeper, KeeperLink, Role};
use larder_pages::{DirectoryOptions, PageStoreOptions};
use larder_protocol::wire::service::Services;
use larder_staging::StagingBacklog;
use larder_worker::{Worker, WorkerParts};
use rustix::{
    mount::{UnmountFlags, unmount},
    process::geteuid,
};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::{KeyMountParts, KeyMounts, choose};

const PAST_GRACE_PERIOD: Duration = Duration::from_secs(61);

struct Server {
    mounts: KeyMounts,
    clock: Clock,
    _runtime: Runtime,
    directory: TempDir,
}

impl Server {
    /// Returns `None` if the test cannot mount for all users.
    fn start() -> Option<Self> {
        if !geteuid().is_root() || std::env::var_os("LARDER_TEST_NO_FUSE").is_some() {
            eprintln!("SKIPPED: key mounts need root and FUSE");
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let runtime = Runtime::new().unwrap();
        let state = directory.path().canonicalize().unwrap();
        let clock = Clock::manual(UnixMillis(0));
        let keeper = Keeper::start(&state, Role::Separate).unwrap();
        // It ends when its socket is removed with the directory.
        thread::spawn(|| keeper.run(&AtomicBool::new(false)));
        let parts = KeyMountParts {
            settings: Settings { threads: 1.try_into().unwrap(), ..Settings::default() },
            mountpoint: state.join("mnt"),
            filesystem: runtime.block_on(async { filesystem(&state, &clock) }),
            backlog: Arc::new(StagingBacklog::new(state.join("staging"), state.join("uploads"))),
            keeper: KeeperLink::open(&state).unwrap().0,
            runtime: runtime.handle().clone(),
        };
        let mounts = KeyMounts::start(parts, &mut Holdings::default(), &mut Holdings::default());
        Some(Self { mounts, clock, _runtime: runtime, directory })
    }

    fn provide(&self, key: &str) -> Result<VolumeSource> {
        self.mounts.provide(&key.into())
    }

    fn assert_keeper_holds(&self, keys: &[&str]) {
        if resend_unavailable_reason().is_none() {
            assert_eq!(KeeperLink::open(self.directory.path()).unwrap().1.keys(), keys);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.mounts.unmount();
    }
}

fn filesystem(state: &Path, clock: &Clock) -> Arc<Filesystem> {
    let budget = MemoryBudget::new(64 << 20);
    let metrics = Arc::new(Metrics::new());
    let cache = DirectoryOptions { path: state.join("cache"), capacity: ByteSize(64 << 20) };
    let worker = Worker::open(WorkerParts {
        id: Default::default(),
        metadata: state.join("meta"),
        pages: PageStoreOptions { directories: vec![cache], ..Default::default() },
        stores: Vec::new(),
        rules: Vec::new(),
        budget: budget.clone(),
        clock: clock.clone(),
        metrics: Arc::clone(&metrics),
    });
    Filesystem::new(FilesystemParts {
        mounts: Vec::new(),
        worker: Services::of(&worker.unwrap()),
        rights: Arc::default(),
        budget,
        clock: clock.clone(),
        metrics,
    })
}

#[test]
fn each_key_has_one_mount_that_other_users_cannot_reach() {
    let Some(server) = Server::start() else { return };
    let [a, b, again] = ["a", "b", "a"].map(|key| server.provide(key).unwrap());
    assert!(a.device == again.device && a.device != b.device);
    assert!(a.mountpoint.ends_with(".mnt-volumes/key-a"), "{a:?}");
    assert_eq!(fs::metadata(&a.mountpoint).unwrap().dev(), a.device);
    let parent = fs::metadata(a.mountpoint.parent().unwrap()).unwrap();
    assert_eq!(parent.permissions().mode() & 0o777, 0o700);
    server.assert_keeper_holds(&["a", "b"]);
}

#[test]
fn a_mount_is_released_only_without_volumes_and_after_the_grace_period() {
    let Some(server) = Server::start() else { return };
    let [used, renewed, unused] =
        ["used", "renewed", "unused"].map(|it| server.provide(it).unwrap());
    server.mounts.release_unused(&[]);
    assert!(is_mounted(&unused.mountpoint));
    server.clock.advance(PAST_GRACE_PERIOD);
    server.provide("renewed").unwrap();
    server.mounts.release_unused(&[used.device]);
    assert!(is_mounted(&used.mountpoint) && is_mounted(&renewed.mountpoint));
    assert!(!unused.mountpoint.exists());
    server.assert_keeper_holds(&["renewed", "used"]);
}

#[test]
fn a_mount_that_was_unmounted_is_made_again() {
    let Some(server) = Server::start() else { return };
    let point = server.provide("a").unwrap().mountpoint;
    unmount(&point, UnmountFlags::DETACH).unwrap();
    let again = server.provide("a").unwrap();
    assert_eq!(larder_fuse::mount_device(&point), Some(again.device));
}

#[test]
fn a_stopping_server_unmounts_all_and_provides_no_more() {
    let Some(server) = Server::start() else { return };
    let point = server.provide("a").unwrap().mountpoint;
    server.mounts.unmount();
    assert!(!point.exists());
    assert_eq!(server.provide("a").unwrap_err().kind(), ErrorKind::Unavailable);
}

#[test]
fn at_the_limit_a_new_key_is_refused_until_a_mount_is_released() {
    let Some(mut server) = Server::start() else { return };
    server.mounts.mounts_max = 2;
    let [a, _] = ["a", "b"].map(|key| server.provide(key).unwrap().device);
    assert_eq!(server.provide("c").unwrap_err().kind(), ErrorKind::Exhausted);
    assert_eq!(server.provide("a").unwrap().device, a);
    server.clock.advance(PAST_GRACE_PERIOD);
    server.mounts.release_unused(&[a]);
    server.provide("c").unwrap();
}

#[test]
fn the_keeper_can_hold_the_descriptors_of_the_most_mounts() {
    let Some(server) = Server::start() else { return };
    // The main mount and the listeners have five.
    let count = 2 * server.mounts.mounts_max + 5;
    let mut holdings = Holdings { keep_for: Duration::MAX, ..Holdings::default() };
    let file = tempfile::tempfile().unwrap();
    (0..count).for_each(|number| holdings.add(&format!("{number:080}"), &file).unwrap());
    let open = || KeeperLink::open(server.directory.path()).unwrap();
    open().0.retain(&holdings);
    drop(holdings);
    assert_eq!(open().1.descriptors.len(), count);
}

#[test]
fn a_subject_needs_exactly_one_key() {
    let choose = |keys: &[&str], wanted| {
        choose("pod", BTreeSet::from_iter(keys.iter().map(|it| (*it).to_owned())), wanted)
    };
    assert_eq!(choose(&["a"], None).unwrap(), "a");
    for (keys, wanted, kind, remedy) in [
        (&["a", "b"][..], None, ErrorKind::Invalid, "(a, b); name one"),
        (&[], None, ErrorKind::Denied, r#"has no key; add "pod" = "KEY""#),
        (&[], Some("c"), ErrorKind::Denied, r#"may not assume c; add "pod" = "c""#),
    ] {
        let error = choose(keys, wanted).unwrap_err();
        assert!(error.kind() == kind && error.message().contains(remedy), "{error}");
    }
}
