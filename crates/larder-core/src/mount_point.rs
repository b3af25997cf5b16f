// SPDX-License-Identifier: Apache-2.0
//! How local paths below the FUSE mount point correspond to Larder paths.

use std::path::PathBuf;

use crate::MountName;

/// The directory of a node's FUSE file system.
#[derive(Debug, Clone)]
pub struct MountPoint {
    /// Its local path.
    pub path: PathBuf,
    /// The mount whose files are in it. Without one, each mount is a directory in it.
    pub root: Option<MountName>,
}

impl MountPoint {
    /// Returns the Larder path of `below`, which is relative to the mount point.
    pub fn larder_path(&self, below: &str) -> String {
        match &self.root {
            Some(root) => root.join(below),
            None => format!("/{below}"),
        }
    }

    /// Returns where `mount/key` is relative to the mount point, if that mount is shown.
    pub fn relative_path<'a>(&self, path: &'a str) -> Option<&'a str> {
        match &self.root {
            Some(root) => path.strip_prefix(&root.directory()[1..]),
            None => Some(path),
        }
    }
}
