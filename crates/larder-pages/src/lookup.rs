// SPDX-License-Identifier: Apache-2.0
//! Range lookup: splits a byte range into cached extents and gaps.
//!
//! The lookup handles one segment at a time. It pins the segment under one short lock, gets the
//! decoded record and the file descriptor from their caches, and merges consecutive pages into
//! extents. On any failure, the lookup returns a gap instead of an error and schedules a
//! consistency check of the segment on the fill threads.

use std::{any::Any, ops::Range, sync::Arc};

use larder_core::{
    ByteRange, Extent, FileContent, GenerationStamp, OpenFile, PAGE_SIZE, PageIndex, SEGMENT_PAGES,
    SEGMENT_SIZE, SegmentIndex,
    page::{EXTENT_PAGES, FILE_LENGTH_MAX, pages_of},
};

use crate::{
    IndexKey, Presence, RangePart,
    catalogue::segment::{PinTarget, ResidentContent},
    content::AccessKind,
    maintenance::recover,
    page_set::PageSet,
    pin::Pin,
    record::SegmentRecord,
    slab,
    state::{IoFailure, SharedState},
};

/// Looks up one byte range of a content.
pub(crate) fn get(
    shared: &SharedState,
    content: FileContent,
    range: ByteRange,
    access: AccessKind,
) -> Vec<RangePart> {
    let mut builder = PartsBuilder::default();
    let Some(range) = range.overlap(ByteRange { start: 0, end: content.length }) else {
        return builder.parts;
    };
    if shared.is_closed() || content.length > FILE_LENGTH_MAX {
        builder.push_gap(range);
        return builder.parts;
    }
    let pages = pages_of(range);
    if slab::is_small(content.length) {
        for page in pages {
            let Some(part) = PageIndex(page).range(content.length).overlap(range) else { continue };
            match slab::get(shared, content, part, access) {
                Some(stretch) => builder.parts.push(stretch),
                None => builder.push_gap(part),
            }
        }
        return builder.parts;
    }
    let segments = pages.start / SEGMENT_PAGES..(pages.end - 1) / SEGMENT_PAGES + 1;
    for segment in segments {
        let first = segment * SEGMENT_PAGES;
        let window = pages.start.max(first) - first..(pages.end - first).min(SEGMENT_PAGES);
        let key = IndexKey { content: content.id, segment: SegmentIndex(segment) };
        let whole = bytes_of(first, &window, content.length);
        let requested = whole.overlap(range).unwrap_or(whole);
        let lookup = SegmentLookup { key, length: content.length, window, requested };
        match lookup.pin(shared, access) {
            Ok(resident) => builder.push_segment(&lookup, &resident),
            Err(MissScope::Segment) => builder.push_gap(requested),
            Err(MissScope::Content) => {
                builder.push_gap(ByteRange { start: requested.start, end: range.end });
                break;
            }
        }
    }
    builder.parts
}

/// The part of a lookup that falls within one segment.
struct SegmentLookup {
    key: IndexKey,
    length: u64,
    /// The requested pages, relative to the segment.
    window: Range<u32>,
    /// The requested bytes, relative to the content.
    requested: ByteRange,
}

/// The scope of a miss: only this segment, or the entire content.
enum MissScope {
    Segment,
    Content,
}

/// A pinned segment, with everything needed to read it.
struct ReadableSegment {
    file: Arc<OpenFile>,
    record: Arc<SegmentRecord>,
    hold: Arc<dyn Any + Send + Sync>,
    validity: Option<GenerationStamp>,
    pages: PageSet,
}

impl SegmentLookup {
    fn pin(&self, shared: &SharedState, access: AccessKind) -> Result<ReadableSegment, MissScope> {
        let key = self.key;
        let mut catalogue = shared.catalogue();
        if catalogue.loading && catalogue.pages(key).is_empty() {
            drop(catalogue);
            recover::load_one(shared, key);
            catalogue = shared.catalogue();
        }
        let loading = catalogue.loading;
        let Some(found) = catalogue.find_readable(key.content, self.length) else {
            return Err(if loading { MissScope::Segment } else { MissScope::Content });
        };
        let pinned = catalogue.pin(key, self.window.clone(), access).ok_or(MissScope::Segment)?;
        let validity = catalogue.validity(key.content, found.class);
        drop(catalogue);
        let hold = Pin::new(shared, PinTarget::Segment(pinned.slot));
        let file = self.file(shared, found)?;
        let record = shared.record(key, &pinned.pages).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read segment record; treating it as a cache miss");
            None
        });
        let record = record.filter(|record| record.length == self.length);
        let Some(record) = record else {
            shared.queue.check(found.directory, key);
            return Err(MissScope::Segment);
        };
        let pages = pinned.pages.and(&record.pages());
        if pages != pinned.pages {
            shared.queue.check(found.directory, key);
        }
        Ok(ReadableSegment { file, record, hold: Arc::new(hold), validity, pages })
    }

    fn file(
        &self,
        shared: &SharedState,
        found: ResidentContent,
    ) -> Result<Arc<OpenFile>, MissScope> {
        shared.descriptor(self.key.content, found).map_err(|error| {
            if IoFailure::classify(&error) == IoFailure::Fatal {
                shared.fail_directory(found.directory, &error);
            } else {
                tracing::debug!(%error, "failed to open backing file; treating it as a cache miss");
                shared.queue.check(found.directory, self.key);
            }
            MissScope::Segment
        })
    }
}

/// Accumulates the result of a lookup.
#[derive(Default)]
struct PartsBuilder {
    parts: Vec<RangePart>,
}

impl PartsBuilder {
    fn push_segment(&mut self, lookup: &SegmentLookup, resident: &ReadableSegment) {
        let first = lookup.key.segment.first_page().0;
        let mut at = lookup.requested.start;
        for run in resident.pages.runs(EXTENT_PAGES) {
            let range = bytes_of(first, &run, lookup.length);
            let Some(part) = range.overlap(lookup.requested) else { continue };
            self.push_gap(ByteRange { start: at, end: part.start });
            at = part.end;
            let extent = Extent {
                file: Arc::clone(&resident.file),
                offset: range.start,
                range,
                checksums: resident.record.checksums(run).into(),
                hold: Some(Arc::clone(&resident.hold)),
                validity: resident.validity.clone(),
            };
            self.parts.push(RangePart::Resident { extent, part });
        }
        self.push_gap(ByteRange { start: at, end: lookup.requested.end });
    }

    /// Appends a gap, merging it with an adjacent preceding gap.
    fn push_gap(&mut self, gap: ByteRange) {
        if gap.is_empty() {
            return;
        }
        match self.parts.last_mut() {
            Some(RangePart::Gap(before)) if before.end == gap.start => before.end = gap.end,
            _ => self.parts.push(RangePart::Gap(gap)),
        }
    }
}

/// Returns the byte range of `pages` in the segment that starts at page `first`, clamped to the
/// content length.
fn bytes_of(first: u32, pages: &Range<u32>, length: u64) -> ByteRange {
    let start = u64::from(first + pages.start) * PAGE_SIZE;
    let end = (u64::from(first) + u64::from(pages.end)) * PAGE_SIZE;
    ByteRange { start: start.min(length), end: end.min(length) }
}

/// Returns how much of a content is resident.
pub(crate) fn presence(shared: &SharedState, content: FileContent) -> Presence {
    let FileContent { id, length } = content;
    let mut presence = Presence::default();
    if shared.is_closed() || length > FILE_LENGTH_MAX {
        return presence;
    }
    if slab::is_small(length) {
        return slab::presence(shared, content);
    }
    if shared.catalogue().loading {
        let segments = length.div_ceil(SEGMENT_SIZE) as u32;
        for segment in 0..segments {
            recover::load_one(shared, IndexKey { content: id, segment: SegmentIndex(segment) });
        }
    }
    let catalogue = shared.catalogue();
    if catalogue.find_readable(id, length).is_none() {
        return presence;
    }
    for (segment, pages) in catalogue.segments(id) {
        presence.pages += pages.count();
        for run in pages.runs(SEGMENT_PAGES) {
            presence.bytes += bytes_of(segment.first_page().0, &run, length).length();
        }
    }
    presence
}
