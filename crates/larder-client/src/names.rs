// SPDX-License-Identifier: Apache-2.0
//! File names and inode numbers in the directory tree.

use larder_core::{ContentId, FileId, FileStatus, Path};

/// The maximum file name length on Linux.
const NAME_LENGTH_MAX: usize = 255;

/// Returns whether a path component is a valid Linux file name.
pub fn is_valid_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && name.len() <= NAME_LENGTH_MAX && !name.contains(['/', '\0'])
}

/// Returns the inode number of a file version, which is stable across lookups and remounts.
/// Programs such as `cp -r` read the files of a directory in inode order.
pub fn inode_number(path: &Path, status: &FileStatus) -> u64 {
    let hash = ContentId::new(FileId::of_uri(&path.to_string()), &status.version).0;
    u64::try_from(hash & u128::from(u64::MAX)).expect("masked to 64 bits")
}
