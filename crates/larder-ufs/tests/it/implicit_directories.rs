// SPDX-License-Identifier: Apache-2.0
//! Implicit directories, and cleanup of temporary files after a crash.

use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Attributes, Clock, Error, ErrorKind, Key, UnixMillis};
use larder_ufs::{
    ListRequest, NewFile, UnderStorage,
    mount::{self, StoreConfig, StoreContext},
};
use rustix::fs::{CWD, Mode, OFlags, XattrFlags, fsetxattr, openat};

use crate::stores::{lake, store_context};

/// Opens the store for `directory`, with its clock set `later` into the future.
fn open(directory: &Path, later: Duration) -> Arc<dyn UnderStorage> {
    let config = StoreConfig::new(format!("file://{}", directory.display()));
    let now = Clock::system().now().0 + i64::try_from(later.as_millis()).expect("not long");
    let seams = StoreContext { clock: Clock::manual(UnixMillis(now)), ..store_context() };
    mount::open(&config, &lake(), seams).expect("a store").foreground()
}

fn key(name: &str) -> Key {
    Key::new(name).expect("a legal key")
}

async fn put(store: &Arc<dyn UnderStorage>, name: &str) {
    let length = u64::from(!name.ends_with('/'));
    let bytes = Bytes::from_static(&b"x"[..usize::from(length == 1)]);
    let body = stream::iter([Ok(bytes)]).boxed();
    store.write(&key(name), NewFile::new(length, body, &Attributes::default())).await.expect(name);
}

async fn names(store: &Arc<dyn UnderStorage>) -> Vec<String> {
    let page = store.list(&ListRequest { max: 1000, ..ListRequest::default() }).await;
    page.expect("a page").entries.iter().map(|entry| entry.key.as_str().to_owned()).collect()
}

fn supports_xattrs(directory: &Path) -> bool {
    let directory = File::open(directory).expect("a directory");
    let kept = fsetxattr(directory, "user.test", b"x", XattrFlags::empty()).is_ok();
    if !kept {
        eprintln!("skipped: this file system does not support extended attributes");
    }
    kept
}

#[tokio::test]
async fn implicit_directories_are_pruned_and_explicit_ones_stay() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path();
    let store = open(directory.path(), Duration::ZERO);
    if !supports_xattrs(root) {
        return;
    }
    fs::create_dir(root.join("by-hand")).expect("a directory");
    put(&store, "marked/").await;
    let files = ["jobs/out/0", "jobs/out/1", "by-hand/a/b/f", "marked/a/f", "later/f", "shared/f"];
    for name in files {
        put(&store, name).await;
    }
    // Writing a marker or changing the mode makes a directory explicit.
    put(&store, "later/").await;
    let mode = PermissionsExt::from_mode(0o2770);
    fs::set_permissions(root.join("shared"), mode).expect("the test owns the directory");
    store.delete(&key(files[0])).await.expect("removed");
    assert!(names(&store).await.contains(&files[1].to_owned()));
    for name in &files[1..] {
        store.delete(&key(name)).await.expect("removed");
    }
    assert_eq!(names(&store).await, ["by-hand/", "later/", "marked/", "shared/"]);
    store.delete(&key("marked/")).await.expect("removed");
    assert_eq!(names(&store).await, ["by-hand/", "later/", "shared/"]);
}

#[tokio::test]
async fn an_upload_that_fails_leaves_no_directory() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let store = open(directory.path(), Duration::ZERO);
    if !supports_xattrs(directory.path()) {
        return;
    }
    let body = stream::iter([Err(Error::corrupt("a failing source"))]).boxed();
    let written = store.write(&key("a/b/c"), NewFile::new(5, body, &Attributes::default())).await;
    assert_eq!(written.expect_err("it fails").kind(), ErrorKind::Corrupt);
    assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_file_is_lost_to_the_removal_of_its_directory() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let store = open(directory.path(), Duration::ZERO);
    let other = Arc::clone(&store);
    let emptying = tokio::spawn(async move {
        for _ in 0..100 {
            put(&other, "d/e/other").await;
            other.delete(&key("d/e/other")).await.expect("removed");
        }
    });
    for _ in 0..100 {
        put(&store, "d/e/mine").await;
        assert!(directory.path().join("d/e/mine").exists());
        store.delete(&key("d/e/mine")).await.expect("removed");
        put(&store, "d/e/").await;
        assert!(directory.path().join("d/e").exists());
        // While the other file exists, this is not a marker.
        store.delete(&key("d/e/")).await.ok();
    }
    emptying.await.expect("the task succeeds");
}

#[tokio::test]
async fn a_file_that_is_being_written_has_no_name() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path().to_owned();
    let flags = OFlags::WRONLY | OFlags::TMPFILE;
    if openat(CWD, &root, flags, Mode::from_raw_mode(0o600)).is_err() {
        eprintln!("skipped: this file system does not support O_TMPFILE");
        return;
    }
    let store = open(&root, Duration::ZERO);
    for before in [0, 1] {
        let root = root.clone();
        let body = stream::iter([Ok(Bytes::from_static(b"a")), Ok(Bytes::from_static(b"b"))]);
        let body = body.inspect(move |_| {
            assert_eq!(fs::read_dir(&root).expect("a directory").count(), before);
        });
        store
            .write(&key("f"), NewFile::new(2, body.boxed(), &Attributes::default()))
            .await
            .expect("written");
    }
    assert_eq!(fs::read(root.join("f")).expect("bytes"), b"ab");
    assert_eq!(fs::read_dir(&root).expect("a directory").count(), 1);
}

#[tokio::test]
async fn abandoned_temporary_files_are_removed() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path();
    let leftover = ".larder-tmp-0123456789abcdef";
    for subdirectory in ["full", "empty"] {
        fs::create_dir(root.join(subdirectory)).expect("a directory");
        fs::write(root.join(subdirectory).join(leftover), "unfinished").expect("a file");
    }
    fs::write(root.join("full/.larder-tmp-mine"), "x").expect("a file");
    // Another node could still be writing the file.
    let now = open(root, Duration::ZERO);
    assert_eq!(names(&now).await, ["empty/", "full/"]);
    let refused = now.delete(&key("empty/")).await.expect_err("the directory is not empty");
    assert_eq!(refused.kind(), ErrorKind::NotEmpty);
    assert!(
        root.join("empty").join(leftover).exists() && root.join("full").join(leftover).exists()
    );
    let later = open(root, Duration::from_secs(7200));
    later.delete(&key("empty/")).await.expect("removed");
    assert!(!root.join("empty").exists());
    assert_eq!(names(&later).await, ["full/"]);
    put(&later, "f").await;
    assert!(
        !root.join("full").join(leftover).exists(),
        "a file seen by a listing should be removed"
    );
    assert!(
        root.join("full/.larder-tmp-mine").exists(),
        "a name that Larder did not generate should stay"
    );
}
