// SPDX-License-Identifier: Apache-2.0
//! Integration tests of the metadata store's public API.

mod crash;
mod damage;
mod model;
mod rewrite;
mod rot;
mod soak;
mod statuses;

use std::{path::Path as FsPath, sync::Arc, time::Duration};

use larder_core::{FileStatus, Key, MountName, Path, UnixMillis, Version};
use larder_meta::{MetaStore, MetaStoreOptions, MetadataEntry, PathState};

fn open(directory: &FsPath) -> Arc<MetaStore> {
    open_with(options(directory))
}

fn open_with(options: MetaStoreOptions) -> Arc<MetaStore> {
    MetaStore::open(options, Arc::default()).expect("the store opens")
}

fn options(directory: &FsPath) -> MetaStoreOptions {
    let flush_interval = Duration::from_millis(20);
    MetaStoreOptions { flush_interval, map_bytes: 1 << 30, ..MetaStoreOptions::new(directory) }
}

fn mount(name: &str) -> MountName {
    MountName::new(name).expect("a legal mount name")
}

fn path(key: &str) -> Path {
    Path::new(mount("lake"), Key::new(key).expect("a legal key"))
}

fn present(version: &str, length: u64) -> MetadataEntry {
    let version = Version::new(version);
    let modified = UnixMillis(5);
    let fact = PathState::Present(FileStatus {
        length,
        version,
        modified,
        attributes: None,
        execute_bits: 0,
    });
    let checked = UnixMillis(length.cast_signed());
    MetadataEntry { state: fact, checked_at: checked, is_leaf: false, needs_revalidation: false }
}
