// SPDX-License-Identifier: Apache-2.0
//! Recognizes the full paths of a job's files: as a Larder path, as a URI, under the FUSE mount
//! point, or through another mount of the same store. This module performs no I/O.

use std::{borrow::Cow, sync::Arc};

use larder_client::MountRecord;
use larder_core::{MountName, MountPoint, SnapshotName, StoreKind, path};

const FILE: &str = "file://";
const S3: &str = "s3://";

/// All the ways to write the directories of one job.
pub(crate) struct Spellings {
    mounts: Arc<[MountRecord]>,
    /// The FUSE mount point, under each of its paths.
    mount_points: Vec<MountPoint>,
    /// In order of precedence.
    spellings: Vec<Spelling>,
}

struct Spelling {
    /// The full path of a directory; ends with a slash.
    prefix: String,
    /// The same directory relative to the job's. It is empty, except for a mount within the job.
    directory: String,
}

/// A full path within the job. Its relative path is `directory` followed by `rest`.
pub(crate) struct PathInJob<'a> {
    /// The part of the full path that names `directory`.
    pub(crate) prefix: &'a str,
    pub(crate) directory: &'a str,
    pub(crate) rest: &'a str,
}

/// Returns whether `text` starts with a slash or a URI scheme, as every full path does.
pub fn may_be_full_path(text: &str) -> bool {
    let is_scheme = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_alphanumeric());
    text.starts_with('/') || text.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme))
}

impl Spellings {
    pub(crate) fn new(mounts: Arc<[MountRecord]>, mount_points: Vec<MountPoint>) -> Self {
        Self { mounts, mount_points, spellings: Vec::new() }
    }

    /// Adds a directory of the job, given by its mount and its store URI. A local directory has no
    /// mount.
    pub(crate) fn add_directory(&mut self, mount: Option<&MountName>, uri: &str) {
        let mounts = Arc::clone(&self.mounts);
        let own = mounts.iter().find(|it| Some(&it.name) == mount);
        let endpoint = own.and_then(|it| it.endpoint.as_ref());
        let same_store = mounts
            .iter()
            .filter(|it| it.kind != StoreKind::Snapshot && it.endpoint.as_ref() == endpoint);
        for mount in own.into_iter().chain(same_store) {
            let root = format!("{}/", mount.uri.strip_suffix('/').unwrap_or(&mount.uri));
            let snapshot =
                mount.snapshot_name().map(|it| format!("{}@{}", it.origin(), it.label()));
            for name in [mount.name.to_string()].into_iter().chain(snapshot) {
                if let Some(key) = uri.strip_prefix(&root) {
                    self.add_larder_path(&path::join(&name, key)[1..], "");
                } else if let Some(directory) = root.strip_prefix(uri) {
                    self.add_larder_path(&path::join(&name, "")[1..], directory);
                }
            }
        }
        self.add(uri.to_owned(), "");
        if let Some(path) = uri.strip_prefix(FILE).filter(|path| *path != "/") {
            self.add(path.to_owned(), "");
        }
    }

    /// Returns `text` in the form that the other methods expect. Empty and `.` components are
    /// dropped from local paths only, because they are significant in the key of an object.
    pub(crate) fn normalize<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if let Some(rest) = text.strip_prefix("s3a://") {
            return format!("{S3}{rest}").into();
        }
        let scheme = if text.starts_with(FILE) { FILE } else { "" };
        let mut path = Cow::from(&text[scheme.len()..]);
        while path.contains("//") || path.contains("/./") {
            path = path.replace("//", "/").replace("/./", "/").into();
        }
        if scheme == FILE || self.mount_point_of(&path).is_some() {
            return format!("{scheme}{path}").into();
        }
        text.into()
    }

    /// Returns the places in the job that the full path `text` can mean, in order of precedence.
    pub(crate) fn find<'a>(&'a self, text: &'a str) -> impl Iterator<Item = PathInJob<'a>> {
        self.spellings.iter().filter_map(move |Spelling { prefix, directory }| {
            let is_directory = prefix.strip_suffix('/') == Some(text);
            let rest = if is_directory { "" } else { text.strip_prefix(prefix)? };
            Some(PathInJob { prefix, directory, rest })
        })
    }

    /// Returns the start of the absolute path `text`, if that is the mount point or a mount.
    pub(crate) fn larder_root_of<'a>(&'a self, text: &'a str) -> Option<&'a str> {
        self.mount_point_of(text).or_else(|| {
            let name = text.strip_prefix('/')?.split('/').next()?;
            let encoded = SnapshotName::encode_user_input(name);
            let origin = SnapshotName::origin_in(&encoded);
            let mut mounts = self.mounts.iter().map(|it| it.name.as_str());
            mounts.any(|it| it == name || Some(it) == origin).then(|| &text[..=name.len()])
        })
    }

    /// Returns the FUSE mount point, if `path` is at or below it.
    pub(crate) fn mount_point_of(&self, path: &str) -> Option<&str> {
        self.mount_points.iter().filter_map(text_of).find(|point| is_within(path, point))
    }

    /// Returns the bucket of the URI `text`, if a mount of another location has the same name.
    pub(crate) fn ambiguous_bucket<'a>(&self, text: &'a str) -> Option<&'a str> {
        let bucket = text.strip_prefix(S3)?.split('/').next()?;
        let root = &text[..S3.len() + bucket.len()];
        let mount = self.mounts.iter().find(|it| it.name.as_str() == bucket)?;
        let is_store = self.mounts.iter().any(|it| is_within(&it.uri, root));
        (is_store && mount.uri.trim_end_matches('/') != root).then_some(bucket)
    }

    /// Adds the spellings of `path`, which has the form `mount/key/`.
    fn add_larder_path(&mut self, path: &str, directory: &str) {
        // In a job for `/`, an anchored pattern and a full path are the same.
        if !path.is_empty() {
            self.add(format!("/{path}"), directory);
            self.add(format!("{S3}{path}"), directory);
        }
        for point in self.mount_points.clone() {
            let Some((point, path)) = text_of(&point).zip(point.relative_path(path)) else {
                continue;
            };
            self.add(format!("{point}/{path}"), directory);
            self.add(format!("{FILE}{point}/{path}"), directory);
        }
    }

    fn add(&mut self, prefix: String, directory: &str) {
        if self.spellings.iter().all(|it| it.prefix != prefix) {
            self.spellings.push(Spelling { prefix, directory: directory.to_owned() });
        }
    }
}

/// Returns the path of a mount point, without a trailing slash.
fn text_of(point: &MountPoint) -> Option<&str> {
    Some(point.path.to_str()?.trim_end_matches('/'))
}

fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
