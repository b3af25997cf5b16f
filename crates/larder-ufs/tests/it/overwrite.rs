// SPDX-License-Identifier: Apache-2.0
//! What is preserved when Larder overwrites a local file, and which entries it refuses to
//! overwrite.

use std::{
    fs::{self, File},
    os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Attributes, ErrorKind, FileStatus, Key, PosixMetadata, Result};
use larder_ufs::{NewFile, UnderStorage, WritePrecondition, mount::StoreConfig};
use rustix::fs::{XattrFlags, fsetxattr, getxattr};

use crate::stores::open_foreground;

const LIST: &str = "system.posix_acl_access";

fn open(directory: &Path) -> Arc<dyn UnderStorage> {
    open_foreground(&StoreConfig::new(format!("file://{}", directory.display())))
}

fn key(name: &str) -> Key {
    Key::new(name).expect("a legal key")
}

async fn put(store: &Arc<dyn UnderStorage>, name: &str, mode: Option<u16>) -> Result<FileStatus> {
    let mut attributes = Attributes::default();
    PosixMetadata { permissions: mode, modified: None }.apply_to(&mut attributes);
    let body = stream::iter([Ok(Bytes::from_static(b"new"))]).boxed();
    store.write(&key(name), NewFile::new(3, body, &attributes)).await
}

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path).expect("the file exists").mode() & 0o777
}

fn attribute(path: &Path, name: &str) -> Vec<u8> {
    let mut value = [0; 256];
    let length = getxattr(path, name, &mut value[..]).unwrap_or(0);
    value[..length].to_vec()
}

/// An ACL that grants one extra user read access: version 2, then the tag, permissions and user of
/// each entry.
fn access_list() -> Vec<u8> {
    const ALL: u32 = u32::MAX;
    let entries = [(1, 6, ALL), (2, 4, 4321), (4, 0, ALL), (16, 4, ALL), (32, 0, ALL)];
    let entry = |(tag, permissions, user): (u16, u16, u32)| {
        [&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &user.to_le_bytes()].concat()
    };
    [2_u32.to_le_bytes().to_vec(), entries.map(entry).concat()].concat()
}

#[tokio::test]
async fn overwrite_preserves_permissions() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path();
    let store = open(directory.path());
    fs::write(root.join("source"), "new").expect("a file");
    let is_root = fs::metadata(root).expect("the directory exists").uid() == 0;
    for method in ["bytes", "bytes with a mode", "copy"] {
        let path = root.join("secret");
        fs::write(&path, "old").expect("a file");
        fs::set_permissions(&path, PermissionsExt::from_mode(0o600))
            .expect("the test owns the file");
        let owner = is_root.then_some(4242);
        chown(&path, owner, owner).expect("only root changes the owner");
        let file = File::open(&path).expect("open");
        // Not every file system supports these attributes.
        for (name, value) in [("user.colour", b"blue".to_vec()), (LIST, access_list())] {
            let _ = fsetxattr(&file, name, &value, XattrFlags::empty());
        }
        let snapshot = || {
            let metadata = fs::metadata(&path).expect("the file exists");
            let lists = ["user.colour", LIST].map(|name| attribute(&path, name));
            (metadata.mode(), metadata.uid(), metadata.gid(), lists)
        };
        let before = snapshot();
        match method {
            "bytes" => put(&store, "secret", None).await.expect(method),
            // The FUSE mount displays 0644 for every file, so writing with that mode must not count
            // as a permission change.
            "bytes with a mode" => put(&store, "secret", Some(0o644)).await.expect(method),
            _ => store
                .copy(&key("source"), &key("secret"), None, WritePrecondition::None)
                .await
                .expect(method),
        };
        assert_eq!(fs::read(&path).expect("bytes"), b"new");
        assert_eq!(snapshot(), before, "{method}");
        fs::remove_file(&path).expect("the file exists");
    }
}

#[tokio::test]
async fn new_file_is_private_while_being_written() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path().to_owned();
    fs::write(root.join("secret"), "old").expect("a file");
    fs::set_permissions(root.join("secret"), PermissionsExt::from_mode(0o600))
        .expect("the test owns the file");
    let store = open(&root);
    for (name, mode) in [("secret", None), ("new", Some(0o600))] {
        let root = root.clone();
        let mut attributes = Attributes::default();
        PosixMetadata { permissions: mode, modified: None }.apply_to(&mut attributes);
        let body = stream::iter([Ok(Bytes::from_static(b"ne")), Ok(Bytes::from_static(b"w"))]);
        let body = body.inspect(move |_| {
            for entry in fs::read_dir(&root).expect("a directory") {
                let metadata = entry.and_then(|entry| entry.metadata()).expect("the entry exists");
                assert_eq!(metadata.mode() & 0o077, 0);
            }
        });
        store.write(&key(name), NewFile::new(3, body.boxed(), &attributes)).await.expect("written");
    }
    assert_eq!(mode(&root.join("new")), 0o600);
}

#[tokio::test]
async fn setting_only_mtime_preserves_mode() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let path = directory.path().join("f");
    fs::write(&path, "x").expect("a file");
    fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).expect("the test owns the file");
    let store = open(directory.path());
    for (requested, expected) in [(None, 0o600), (Some(0o644), 0o644), (Some(0o755), 0o755)] {
        let mut attributes = Attributes::default();
        let modified = Some(std::time::UNIX_EPOCH);
        PosixMetadata { permissions: requested, modified }.apply_to(&mut attributes);
        store
            .copy(&key("f"), &key("f"), Some(&attributes), WritePrecondition::None)
            .await
            .expect("the metadata is updated");
        assert_eq!((mode(&path), fs::metadata(&path).expect("it").mtime()), (expected, 0));
    }
}

#[tokio::test]
async fn write_to_a_link_updates_its_target() {
    let scratch = tempfile::tempdir().expect("a scratch directory");
    let root = &scratch.path().join("root");
    fs::create_dir_all(root.join("d/e")).expect("directories");
    for name in ["root/d/file", "root/d/over", "outside"] {
        fs::write(scratch.path().join(name), "old").expect("a file");
    }
    let links = [
        ("near", "d/file"),
        ("d/e/up", "../over"),
        ("far", "near"),
        ("fresh", "d/none"),
        ("out", "../outside"),
        ("lost", "none/none"),
        ("endless", "endless"),
    ];
    for (name, target) in links {
        symlink(target, root.join(name)).expect("a link");
    }
    let store = open(root);
    for (name, target) in [("far", "d/file"), ("d/e/up", "d/over"), ("fresh", "d/none")] {
        put(&store, name, None).await.expect(name);
        assert_eq!(fs::read(root.join(target)).expect(target), b"new", "{name}");
    }
    for name in ["out", "lost", "endless"] {
        let refused = put(&store, name, None).await.expect_err(name);
        assert_eq!(refused.kind(), ErrorKind::Denied, "{name}");
    }
    for (name, target) in links {
        assert_eq!(fs::read_link(root.join(name)).expect(name), Path::new(target), "{name}");
    }
    assert_eq!(fs::read(scratch.path().join("outside")).expect("bytes"), b"old");
}

/// A move is a copy followed by deleting the source.
#[tokio::test]
async fn copy_never_aliases_its_source() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let root = directory.path();
    fs::create_dir(root.join("d")).expect("a directory");
    fs::write(root.join("d/f"), "x").expect("a file");
    symlink("d", root.join("same")).expect("a link");
    symlink("d/f", root.join("link")).expect("a link");
    fs::hard_link(root.join("d/f"), root.join("hard")).expect("a link");
    let store = open(root);
    let refused = store
        .copy(&key("d/f"), &key("same/f"), None, WritePrecondition::None)
        .await
        .expect_err("the same");
    assert_eq!(refused.kind(), ErrorKind::AlreadyExists);
    for name in ["link", "hard"] {
        store.copy(&key("d/f"), &key(name), None, WritePrecondition::None).await.expect(name);
    }
    store.delete(&key("d/f")).await.expect("removed");
    for name in ["link", "hard"] {
        assert_eq!(fs::read(root.join(name)).expect(name), b"x");
    }
}

#[tokio::test]
async fn special_file_is_not_overwritten() {
    let directory = tempfile::tempdir().expect("a scratch directory");
    let path = directory.path().join("socket");
    let _socket = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
    let store = open(directory.path());
    let refused = put(&store, "socket", None).await.expect_err("a socket");
    assert_eq!(refused.kind(), ErrorKind::Denied);
    store.delete(&key("socket")).await.expect("there is no such file");
    assert!(path.exists());
}
