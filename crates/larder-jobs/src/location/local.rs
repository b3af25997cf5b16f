// SPDX-License-Identifier: Apache-2.0
//! Aliases in local directories. One file may be reachable under several paths, through a link or
//! Larder's own mount point. Removing one path must not destroy the file under the others.

use std::{
    io::{
        self,
        ErrorKind::{InvalidFilename, NotADirectory, NotFound},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use larder_core::{path::snapshot_folder, tree::Symlinks};
use tokio::fs::{canonicalize, metadata, read_link, symlink_metadata};

use crate::location::directory::{FILE, Location};

/// Resolves symbolic links in the part of `path` that exists.
pub(crate) async fn canonicalize_existing(path: &Path) -> PathBuf {
    for above in path.ancestors() {
        if let (Ok(real), Ok(rest)) = (canonicalize(above).await, path.strip_prefix(above)) {
            return real.join(rest);
        }
    }
    path.to_owned()
}

/// Returns whether a bind mount exposes all or part of a snapshot folder at, above or below
/// `directory`.
pub(crate) async fn shows_snapshot_folder(directory: &Path) -> io::Result<bool> {
    let mounts = match tokio::fs::read("/proc/self/mountinfo").await {
        // A system without /proc must still be able to run jobs.
        Err(error) if error.kind() == NotFound => return Ok(false),
        mounts => mounts?,
    };
    Ok(String::from_utf8_lossy(&mounts).lines().any(|line| {
        // The root and mount point fields; see proc_pid_mountinfo(5).
        let mut fields = line.split(' ').skip(3);
        let (Some(root), Some(point)) = (fields.next(), fields.next()) else { return false };
        let point = PathBuf::from(point.replace("\\040", " "));
        snapshot_folder(&format!("{root}/")).is_some()
            && (directory.starts_with(&point) || point.starts_with(directory))
    }))
}

/// What exists at a key in a local directory, without following links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LocalEntryKind {
    /// Nothing exists, or the location is not a local directory.
    Nothing,
    File,
    Link,
    Directory,
    /// This parent key is a file.
    FileAbove(String),
    /// This parent key is a symbolic link.
    LinkAbove(String),
}

impl Location {
    /// Returns the local path of `key`, or `None` if it has none.
    fn local_path(&self, key: &str) -> Option<PathBuf> {
        let key = key.strip_suffix('/').unwrap_or(key);
        let is_path = key.is_empty() || key.split('/').all(|name| !matches!(name, "" | "." | ".."));
        let uri = (is_path && self.is_directory()).then(|| format!("{}{key}", self.uri()))?;
        // If the location is a single link, a trailing slash would make the kernel follow it.
        let is_file = key.is_empty() && !self.name("").ends_with('/');
        Some(if is_file { uri.trim_end_matches('/') } else { &uri }.strip_prefix(FILE)?.into())
    }

    /// Inspects a key and its parents before it is written or removed.
    pub(crate) async fn inspect(&self, key: &str) -> LocalEntryKind {
        let (Some(top), Some(path)) = (self.local_path(""), self.local_path(key)) else {
            return LocalEntryKind::Nothing;
        };
        let key = key.to_owned();
        let hard_links = Arc::clone(&self.view().hard_links);
        let look = move || {
            for (slash, _) in key.match_indices('/') {
                let above = key[..slash].to_owned();
                match std::fs::symlink_metadata(top.join(&above)) {
                    Ok(found) if found.is_dir() => {}
                    Ok(found) if found.is_symlink() => return LocalEntryKind::LinkAbove(above),
                    Ok(_) => return LocalEntryKind::FileAbove(above),
                    Err(_) => return LocalEntryKind::Nothing,
                }
            }
            match std::fs::symlink_metadata(path) {
                Ok(found) if found.is_dir() => LocalEntryKind::Directory,
                Ok(found) => {
                    hard_links.insert(&found);
                    if found.is_symlink() { LocalEntryKind::Link } else { LocalEntryKind::File }
                }
                Err(_) => LocalEntryKind::Nothing,
            }
        };
        tokio::task::spawn_blocking(look).await.unwrap_or(LocalEntryKind::Nothing)
    }

    /// Returns whether a file that the listing omitted may still exist, because it is in Larder's
    /// own directories, in an unreadable directory, or behind a currently dangling link.
    pub(crate) async fn may_hide(&self, key: &str) -> bool {
        let Some(path) = self.local_path(key) else { return false };
        if let LocalEntryKind::LinkAbove(link) = self.inspect(key).await {
            let Some(link) = self.local_path(&link) else { return false };
            if self.view().symlinks == Symlinks::Keep {
                return false;
            } else if canonicalize(link).await.is_err() {
                return true;
            }
        }
        match symlink_metadata(&path).await {
            _ if key.ends_with('/') => false,
            Ok(_) => !metadata(&path).await.is_ok_and(|found| found.is_dir()),
            Err(error) => !matches!(error.kind(), NotFound | NotADirectory | InvalidFilename),
        }
    }

    /// Returns the canonical path of a key in a local directory.
    pub(crate) async fn resolve(&self, key: &str) -> Option<PathBuf> {
        canonicalize(self.local_path(key)?).await.ok()
    }

    /// Returns whether a link's target is, or was, inside this location.
    pub(crate) async fn leads_inside(&self, key: &str) -> bool {
        let (Some(top), Some(link)) = (self.local_path(""), self.local_path(key)) else {
            return false;
        };
        let (Ok(target), Some(parent)) = (read_link(&link).await, link.parent()) else {
            return false;
        };
        canonicalize_existing(&parent.join(target))
            .await
            .starts_with(canonicalize_existing(&top).await)
    }

    /// Returns whether the local directory for `marker` is empty or does not exist.
    pub(crate) async fn is_empty_or_gone(&self, marker: &str) -> bool {
        let Some(path) = self.local_path(marker) else { return false };
        // Strip the trailing slash so that a link is not followed.
        let path: PathBuf = path.components().collect();
        let look = move || match std::fs::symlink_metadata(&path) {
            Ok(found) => {
                found.is_dir() && std::fs::read_dir(&path).is_ok_and(|mut it| it.next().is_none())
            }
            Err(error) => error.kind() == NotFound,
        };
        tokio::task::spawn_blocking(look).await.unwrap_or(false)
    }

    /// Returns whether the location is on a FUSE file system.
    pub(crate) async fn is_fuse(&self) -> bool {
        const FUSE_SUPER_MAGIC: rustix::fs::FsWord = 0x6573_5546;
        let Some(path) = self.local_path("") else { return false };
        let look = move || path.ancestors().find_map(|it| rustix::fs::statfs(it).ok());
        let found = tokio::task::spawn_blocking(look).await;
        found.is_ok_and(|found| found.is_some_and(|it| it.f_type == FUSE_SUPER_MAGIC))
    }
}
