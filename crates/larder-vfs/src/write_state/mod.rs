// SPDX-License-Identifier: Apache-2.0
//! In-memory state of writable mounts: emptied directories, content types of renamed files,
//! write permissions, directory modification times, links to open files and scan
//! detection.

mod content_types;
mod directory_times;
mod emptied;
mod open_links;
mod scan_detector;
mod write_permissions;

pub(crate) use content_types::RecentContentTypes;
pub(crate) use directory_times::DirectoryTimes;
pub(crate) use emptied::EmptiedDirectories;
pub(crate) use open_links::{OpenLink, OpenLinks};
pub(crate) use scan_detector::ScanDetector;
pub(crate) use write_permissions::WritePermissionCache;

/// Returns the key of the journal record that describes `directory`.
fn record_key(directory: &larder_core::Path) -> u64 {
    crate::inode::Inode::Directory(directory.clone()).number()
}
