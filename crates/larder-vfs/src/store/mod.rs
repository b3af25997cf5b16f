// SPDX-License-Identifier: Apache-2.0
//! The stores as the file system sees them. Nothing here knows of open files or drafts.
//!
//! `namespace` resolves names, `entries` adds symlinks, and `versions` revalidates files.
//! `small_objects` writes markers and links, and `content_types` remembers the types of renamed
//! files. `write_probe` checks whether writes are allowed, and `prefetch` fetches metadata for the
//! scans and walks that `scan_detector` and `walk_detector` find.

mod content_types;
mod entries;
mod namespace;
mod prefetch;
mod scan_detector;
mod small_objects;
mod versions;
mod walk_detector;
mod write_permissions;
mod write_probe;

pub(crate) use content_types::RecentContentTypes;
pub(crate) use entries::{LISTED_TARGET_MAX, may_hide_type};
pub(crate) use namespace::{Namespace, NamespaceSettings, ResolvedEntry};
pub(crate) use prefetch::MetadataPrefetcher;
pub(crate) use small_objects::put_small;
pub(crate) use write_probe::WriteProbe;
