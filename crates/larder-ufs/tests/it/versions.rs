// SPDX-License-Identifier: Apache-2.0
//! Which changes to a local file create a new version.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::{StreamExt, TryStreamExt};
use larder_core::{ByteRange, Key, RangeSpec, Version};
use larder_ufs::{Condition, Content, ListRequest, ReadOutcome, UnderStorage, mount::StoreConfig};

use crate::stores::open_foreground;

const LENGTH: usize = 3 << 20;

fn open(directory: &Path) -> Arc<dyn UnderStorage> {
    open_foreground(&StoreConfig::new(format!("file://{}", directory.display())))
}

fn key() -> Key {
    Key::new("file").expect("a legal key")
}

/// Overwrites the file in place and resets its mtime to a fixed date.
fn write(path: &Path, byte: u8) {
    let long_ago = SystemTime::UNIX_EPOCH + Duration::from_secs(315_532_800);
    tick_after(path);
    let mut file = File::options().create(true).truncate(false).write(true).open(path);
    let file = file.as_mut().expect("it can be written");
    std::io::Write::write_all(file, &vec![byte; LENGTH]).expect("written");
    file.set_modified(long_ago).expect("dated");
}

/// Waits until the kernel's coarse clock, which ticks every few milliseconds, has passed the file's
/// ctime.
fn tick_after(path: &Path) {
    let changed = |file: fs::Metadata| (file.ctime(), file.ctime_nsec());
    let Ok(before) = fs::metadata(path).map(changed) else { return };
    while tempfile::tempfile().and_then(|new| new.metadata()).map(changed).expect("a new file")
        <= before
    {}
}

/// Returns the file's version, and checks that stat and listing agree on it.
async fn version(store: &Arc<dyn UnderStorage>) -> Version {
    let version = store.stat(&key()).await.expect("the file exists").version;
    let listed = store.list(&ListRequest { max: 10, ..ListRequest::default() }).await;
    assert_eq!(listed.expect("a page").entries[0].status.version, version);
    version
}

async fn read(store: &Arc<dyn UnderStorage>, span: RangeSpec, condition: Condition) -> Content {
    match store.read(&key(), span, &condition).await.expect("an answer") {
        ReadOutcome::Content(content) => content,
        _ => panic!("bytes"),
    }
}

#[tokio::test]
async fn rewrite_with_same_mtime_is_a_new_version() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let store = open(directory.path());
    let path = directory.path().join("file");
    write(&path, 1);
    let first = version(&store).await;
    assert_eq!(version(&store).await, first);
    write(&path, 2);
    let second = version(&store).await;
    fs::remove_file(&path).expect("the file exists");
    write(&path, 3);
    let third = version(&store).await;
    assert!(first != second && second != third, "{first} {second} {third}");
    let content = read(&store, RangeSpec::Last(1), Condition::NoneMatch(second)).await;
    let bytes: Vec<_> = content.body.try_collect().await.expect("bytes");
    assert_eq!((bytes.concat(), content.status.version), (vec![3], third));
}

#[tokio::test]
async fn read_survives_chmod() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let store = open(directory.path());
    let path = directory.path().join("file");
    write(&path, 1);
    let before = version(&store).await;
    let mut content = read(&store, RangeSpec::All, Condition::None).await;
    let first = content.body.next().await.expect("a chunk").expect("bytes");
    tick_after(&path);
    fs::set_permissions(&path, Permissions::from_mode(0o640)).expect("the test owns the file");
    let rest: Vec<_> = content.body.try_collect().await.expect("the read continues");
    assert_eq!(first.len() + rest.concat().len(), LENGTH);
    // A follow-up read that is conditional on the old version also succeeds.
    let next = RangeSpec::Range(ByteRange::new(5, 10));
    let content = read(&store, next, Condition::Match(before.clone())).await;
    assert_eq!(content.status.version, before);
    assert_ne!(version(&store).await, before);
}
