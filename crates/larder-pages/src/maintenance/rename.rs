// SPDX-License-Identifier: Apache-2.0
//! Transfers cached pages to a new content id by renaming the backing file and rewriting its
//! records.
//!
//! A crash midway leaves records without a file, or a file without records. Both are just misses.

use larder_core::{ByteRange, ContentId, Error, FileContent, PAGE_SIZE, Result};

use crate::{IndexKey, disks::backing, page_set::PageSet, state::SharedState};

/// Drops the pages of `content` that do not start within one of the sorted `ranges`, because they
/// do not belong to the content that it is about to become.
pub(crate) fn retain(shared: &SharedState, content: ContentId, ranges: &[ByteRange]) -> Result<()> {
    let _guard = shared.content_locks.acquire(content);
    let segments = shared.catalogue().segments(content);
    for (segment, pages) in segments {
        let is_outside = |page: &u32| {
            let start = segment.first_page().start() + u64::from(*page) * PAGE_SIZE;
            let next = ranges.get(ranges.partition_point(|range| range.end <= start));
            next.is_none_or(|range| range.start > start)
        };
        let outside: PageSet = pages.iter().filter(is_outside).collect();
        shared.drop_pages(IndexKey { content, segment }, &outside)?;
    }
    Ok(())
}

/// Transfers the pages of `old` to `content`. Returns `false` if `old` has no backing file of its
/// own, or if `content` already has pages.
pub(crate) fn rename(shared: &SharedState, old: ContentId, content: FileContent) -> Result<bool> {
    let FileContent { id: new, length } = content;
    if old == new {
        return Ok(false);
    }
    // Lock in id order, so that concurrent renames cannot deadlock.
    let _guards =
        (shared.content_locks.acquire(old.min(new)), shared.content_locks.acquire(old.max(new)));
    let (found, segments) = {
        let mut catalogue = shared.catalogue();
        let Some(found) = catalogue.find(old) else { return Ok(false) };
        let is_free = catalogue.find(new).is_none() && catalogue.small(new).is_none();
        if !is_free || !catalogue.directory_mut(found.directory).accepts_pages() {
            return Ok(false);
        }
        (found, catalogue.segments(old))
    };
    let mut records = Vec::with_capacity(segments.len());
    for (segment, pages) in segments.into_iter().filter(|(_, pages)| !pages.is_empty()) {
        let record = shared.record(IndexKey { content: old, segment }, &pages)?;
        records.extend(record.map(|record| {
            let mut record = record.retain(&pages);
            record.length = length;
            (segment, record)
        }));
    }
    let (removed, is_read) = {
        let mut catalogue = shared.catalogue();
        let is_read = catalogue.is_pinned(old);
        let Some(removed) = catalogue.remove(old) else { return Ok(false) };
        (removed, is_read)
    };
    let bytes = removed.bytes;
    let moved = shared.unflushed.begin_write(bytes).and_then(|()| {
        let root = shared.root(found.directory);
        let moved = backing::rename(root, old, content, is_read).map_err(|error| {
            Error::unavailable("failed to rename backing file").with_source(error)
        });
        let moved = moved.and_then(|()| {
            records.iter().try_for_each(|(segment, record)| {
                shared.put_record(IndexKey { content: new, segment: *segment }, record.clone())
            })
        });
        shared.unflushed.end_write(bytes);
        if moved.is_err() {
            backing::unlink(root, new)
                .unwrap_or_else(|error| shared.fail_directory(found.directory, &error));
        }
        moved
    });
    // Delete what remains under the old id: its records, and the file if the rename failed.
    let cleared = shared.delete_removed(old, &removed);
    moved.and(cleared)?;
    let mut catalogue = shared.catalogue();
    for (segment, record) in &records {
        let key = IndexKey { content: new, segment: *segment };
        catalogue.restore_record(key, found.directory, record);
    }
    Ok(true)
}
