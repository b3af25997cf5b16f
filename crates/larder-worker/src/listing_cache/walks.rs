// SPDX-License-Identifier: Apache-2.0
//! The directories that programs have listed recently. A reader that knows the names in a tree is
//! much more likely to read all of it.

use std::time::Duration;

use larder_core::{FileId, FixedCache, MountName, Path, path::directories};
use larder_protocol::wire::message::ListRequest;

const DIRECTORIES_MAX: usize = 65_536;
/// Training can start long after its files were listed.
const WALK_AGE_MAX: Duration = Duration::from_hours(1);

/// How much of a directory a listing shows.
#[derive(Debug, Clone, Copy)]
enum Depth {
    Children,
    Tree,
}

/// When each directory was last listed, by a hash of its path and the depth.
#[derive(Debug, Default)]
pub(crate) struct Walks(FixedCache<u64, Duration, DIRECTORIES_MAX>);

impl Walks {
    /// Records the listing of a program on this node.
    pub(crate) fn record(&self, request: &ListRequest, now: Duration) {
        let depth = if request.delimiter.is_some() { Depth::Children } else { Depth::Tree };
        let directory = directories(&request.prefix).next().unwrap_or_default();
        self.0.insert(hash(&request.mount, directory, depth), now);
        // Many programs leave out the slash after the name of the directory.
        if directory != request.prefix {
            self.0.insert(hash(&request.mount, &format!("{}/", request.prefix), depth), now);
        }
    }

    /// Records that a program on another node has listed `file`.
    pub(crate) fn record_at_peer(&self, file: &Path, now: Duration) {
        let directory = directories(file.key.name()).next().unwrap_or_default();
        self.0.insert(hash(&file.mount, directory, Depth::Children), now);
    }

    /// Returns whether a program has recently listed `file`.
    pub(crate) fn includes(&self, file: &Path, now: Duration) -> bool {
        let is_recent = |directory, depth| {
            self.0
                .get(&hash(&file.mount, directory, depth))
                .is_some_and(|at| now < at + WALK_AGE_MAX)
        };
        directories(file.key.name()).take(1).any(|it| is_recent(it, Depth::Children))
            || directories(file.key.name()).any(|it| is_recent(it, Depth::Tree))
    }
}

fn hash(mount: &MountName, directory: &str, depth: Depth) -> u64 {
    FileId::of_uri(&format!("{mount}/{directory}")).0 as u64 ^ depth as u64
}
