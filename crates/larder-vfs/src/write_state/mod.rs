// SPDX-License-Identifier: Apache-2.0
//! In-memory state of writable mounts: content types of renamed files, write permissions, links to
//! open files and scan detection.

mod content_types;
mod open_links;
mod scan_detector;
mod write_permissions;

pub(crate) use content_types::RecentContentTypes;
pub(crate) use open_links::{OpenLink, OpenLinks};
pub(crate) use scan_detector::ScanDetector;
pub(crate) use write_permissions::WritePermissionCache;
