// SPDX-License-Identifier: Apache-2.0
//! Whole-file extents: a fully cached content exposed as one extent, for readers such as the kernel
//! that read the backing file without further lookups.
//!
//! A whole-file extent pins every segment of its content for as long as an application keeps it.
//! Together, these extents must therefore leave a reserve in each directory from which fills can
//! evict. Beyond that, the request returns `None` and the content is read through ordinary lookups.
//! A content counts once, however many extents it has.
//!
//! This module uses only lookup results and does not depend on the disk layout. A local file is an
//! exact copy of a content if it has the same length and holds every part at its original offset.

use std::{
    any::Any,
    collections::HashMap,
    fs::{self, File},
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    sync::{Arc, Weak},
};

use larder_core::{ByteRange, Extent, FileContent, OpenFile, Result};
use parking_lot::Mutex;

use crate::{
    RangePart,
    catalogue::{Catalogue, segment::ResidentContent},
    content::{AccessKind, Incarnation},
    disks::backing,
    evict::LaneIndex,
    lookup, slab,
    state::SharedState,
};

/// The reserve for fills is the space that no pin rule protects, divided by this.
const RESERVE_DIVISOR: u64 = 8;
/// Maximum content length for a whole-file extent; its checksums alone take 8 MiB.
const LENGTH_MAX: u64 = 64 << 30;

/// What whole-file extents pin.
#[derive(Debug, Default)]
pub(crate) struct WholeFileUsage(Mutex<Reservations>);

#[derive(Debug, Default)]
struct Reservations {
    bytes: HashMap<LaneIndex, u64>,
    files: HashMap<Incarnation, Weak<WholeFileReservation>>,
}

/// The pins and the reservation that a whole-file extent holds until its last reader drops it.
struct WholeFileGuard {
    _segments: Vec<Arc<dyn Any + Send + Sync>>,
    _share: Option<Arc<WholeFileReservation>>,
}

/// A reservation against a directory's limit for whole-file extents.
#[derive(Debug)]
struct WholeFileReservation {
    usage: Arc<WholeFileUsage>,
    content: ResidentContent,
}

impl WholeFileReservation {
    /// Returns the reservation that `content` has, or else a new one if that is within `limit`.
    fn take(
        usage: &Arc<WholeFileUsage>,
        content: ResidentContent,
        limit: u64,
    ) -> Option<Arc<Self>> {
        let mut held = usage.0.lock();
        let listed = held.files.get(&content.incarnation).map(Weak::upgrade);
        if let Some(Some(shared)) = listed {
            return Some(shared);
        }
        // A reservation that is being dropped is still listed, and passes its bytes on.
        if listed.is_none() {
            let bytes = held.bytes.entry(content.directory).or_default();
            if *bytes + content.length > limit {
                return None;
            }
            *bytes += content.length;
        }
        let reservation = Arc::new(Self { usage: Arc::clone(usage), content });
        held.files.insert(content.incarnation, Arc::downgrade(&reservation));
        Some(reservation)
    }
}

impl Drop for WholeFileReservation {
    fn drop(&mut self) {
        let ResidentContent { directory, incarnation, length, .. } = self.content;
        let mut held = self.usage.0.lock();
        if held.files.get(&incarnation).is_some_and(|it| it.strong_count() == 0) {
            held.files.remove(&incarnation);
            held.bytes.entry(directory).and_modify(|bytes| *bytes -= length);
        }
    }
}

/// Returns the content as one extent, if it is fully cached in its own backing file.
pub(crate) fn get(
    shared: &SharedState,
    usage: &Arc<WholeFileUsage>,
    content: FileContent,
) -> Option<Extent> {
    let FileContent { id, length } = content;
    // Small files share a slab file with others.
    if slab::is_small(length) || length > LENGTH_MAX {
        return None;
    }
    if lookup::presence(shared, content).bytes != length {
        return None;
    }
    let (found, limit) = {
        let mut catalogue = shared.catalogue();
        let found = catalogue.find_readable(id, length)?;
        let is_evictable = catalogue.classes.can_evict(found.class, 1);
        (found, is_evictable.then(|| pin_limit(&mut catalogue, found.directory)))
    };
    let share = match limit {
        Some(limit) => Some(WholeFileReservation::take(usage, found, limit)?),
        None => None,
    };
    let parts = lookup::get(shared, content, ByteRange::new(0, length), AccessKind::Peek);
    let whole = join(parts, length, share)?;
    shared.catalogue().mark_exposed(id);
    Some(whole)
}

/// Returns how many of a directory's evictable bytes whole-file extents may pin.
fn pin_limit(catalogue: &mut Catalogue, directory: LaneIndex) -> u64 {
    let lanes = catalogue.classes.protected_lanes(directory);
    let protected: u64 = lanes.map(|lane| catalogue.policy.weight(lane)).sum();
    let evictable = catalogue.directory_mut(directory).quota.limit().saturating_sub(protected);
    evictable - evictable / RESERVE_DIVISOR
}

/// Removes the content whose backing file is `file`, unless it is pinned. Returns whether it did.
pub(crate) fn give_up(shared: &SharedState, file: &File) -> Result<bool> {
    // The pages may have passed to another content since the file was opened.
    let owner = || {
        let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()?;
        backing::content_of(path.parent()?.file_name()?, path.file_name()?)
    };
    let Some(content) = owner() else { return Ok(false) };
    let _guard = shared.content_locks.acquire(content);
    let is_current = owner() == Some(content);
    let mut catalogue = shared.catalogue();
    let removed = (is_current && !catalogue.is_pinned(content)).then(|| catalogue.remove(content));
    drop(catalogue);
    removed.flatten().map_or(Ok(false), |it| shared.delete_removed(content, &it).map(|_| true))
}

/// Merges `parts` into one extent. Returns `None` unless they cover exactly one entire file.
fn join(
    parts: Vec<RangePart>,
    length: u64,
    share: Option<Arc<WholeFileReservation>>,
) -> Option<Extent> {
    let mut segments: Vec<Arc<dyn Any + Send + Sync>> = Vec::new();
    let mut checksums = Vec::new();
    let mut whole: Option<Arc<OpenFile>> = None;
    let mut end = 0;
    for part in parts {
        let RangePart::Resident { extent, .. } = part else { return None };
        let file = whole.get_or_insert_with(|| Arc::clone(&extent.file));
        let is_at_own_offset = extent.range.start == end && extent.offset == end;
        if !is_at_own_offset || !is_same_file(file, &extent.file) {
            return None;
        }
        end = extent.range.end;
        checksums.extend_from_slice(&extent.checksums);
        // All runs of a segment share one pin.
        if let Some(hold) = extent.hold
            && segments.last().is_none_or(|last| !Arc::ptr_eq(last, &hold))
        {
            segments.push(hold);
        }
    }
    let file = whole.filter(|_| end == length)?;
    backing::mark_exposed(&file).ok()?;
    let exact =
        file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() == length);
    exact.then(|| Extent {
        file,
        offset: 0,
        range: ByteRange::new(0, length),
        checksums: checksums.into(),
        hold: Some(Arc::new(WholeFileGuard { _segments: segments, _share: share })),
        validity: None,
    })
}

/// Concurrent first lookups each open the backing file, so its segments can differ in descriptor.
fn is_same_file(one: &Arc<OpenFile>, other: &Arc<OpenFile>) -> bool {
    let identity = |file: &File| file.metadata().ok().map(|it| (it.dev(), it.ino()));
    Arc::ptr_eq(one, other) || identity(one).is_some_and(|it| Some(it) == identity(other))
}
