// SPDX-License-Identifier: Apache-2.0
//! Lookup and verification of small files.

use std::{io, os::unix::fs::FileExt, sync::Arc};

use larder_core::{
    ByteRange, ContentId, Error, Extent, FileContent, PageIndex, Result, SegmentIndex, crc32c,
};

use super::{
    is_small,
    resident::PinnedSlot,
    small_page::{self, SmallPage},
};
use crate::{
    IndexKey, Presence, RangePart,
    catalogue::segment::PinTarget,
    content::AccessKind,
    pin::Pin,
    state::{IoFailure, SharedState},
};

/// Looks up `part` of one page of a small file. Returns `None` on a miss.
pub(crate) fn get(
    shared: &SharedState,
    content: FileContent,
    part: ByteRange,
    access: AccessKind,
) -> Option<RangePart> {
    let index = PageIndex::at(part.start);
    let range = index.range(content.length);
    let (pinned, validity) = {
        let mut catalogue = shared.catalogue();
        let page = SmallPage::new(content.id, index);
        let pinned = catalogue.pin_small(page, range.length(), access)?;
        let class = catalogue.class_of_small(pinned.number);
        (pinned, catalogue.validity(content.id, class))
    };
    let hold = Pin::new(shared, PinTarget::Small(pinned.number));
    let file = match shared.slab_descriptor(&pinned) {
        Ok(file) => file,
        Err(error) => {
            drop(hold);
            handle_open_error(shared, content.id, &pinned, &error);
            return None;
        }
    };
    let extent = Extent {
        file,
        offset: pinned.offset,
        range,
        checksums: [pinned.entry.checksum].into(),
        hold: Some(Arc::new(hold)),
        validity,
    };
    Some(RangePart::Resident { extent, part })
}

fn handle_open_error(
    shared: &SharedState,
    content: ContentId,
    pinned: &PinnedSlot,
    error: &io::Error,
) {
    if IoFailure::classify(error) == IoFailure::Fatal {
        shared.fail_directory(pinned.file.directory, error);
        return;
    }
    tracing::debug!(%error, "failed to open slab; treating it as a cache miss");
    shared.queue.check(pinned.file.directory, IndexKey { content, segment: SegmentIndex(0) });
}

/// Returns how much of a small file is resident and readable.
pub(crate) fn presence(shared: &SharedState, content: FileContent) -> Presence {
    let catalogue = shared.catalogue();
    let mut presence = Presence::default();
    for page in small_page::pages(content.length).map(PageIndex) {
        let bytes = page.range(content.length).length();
        if catalogue.small_readable(SmallPage::new(content.id, page), bytes).is_some() {
            presence.pages += 1;
            presence.bytes += bytes;
        }
    }
    presence
}

/// Rereads pages of a small file and drops the corrupt ones. Returns the number dropped, or `None`
/// if the content is not a small file.
pub(crate) fn verify(
    shared: &SharedState,
    content: FileContent,
    pages: &[PageIndex],
) -> Result<Option<u32>> {
    if !is_small(content.length) {
        return Ok(None);
    }
    let mut dropped = 0;
    for page in small_page::pages(content.length).map(PageIndex).filter(|page| pages.contains(page))
    {
        let bytes = page.range(content.length).length();
        dropped += u32::from(verify_page(shared, SmallPage::new(content.id, page), bytes)?);
    }
    Ok(Some(dropped))
}

/// Rereads one page of a small file. Returns `true` if it was corrupt and has been dropped.
pub(crate) fn verify_page(shared: &SharedState, page: SmallPage, length: u64) -> Result<bool> {
    let Some(pinned) = shared.catalogue().pin_small(page, length, AccessKind::Peek) else {
        return Ok(false);
    };
    let _hold = Pin::new(shared, PinTarget::Small(pinned.number));
    let mut bytes = vec![0; pinned.entry.length as usize];
    let read =
        shared.slab_descriptor(&pinned).and_then(|f| f.read_exact_at(&mut bytes, pinned.offset));
    match read {
        Ok(()) if crc32c(&bytes) == pinned.entry.checksum => return Ok(false),
        Ok(()) => {}
        Err(error) => match (error.kind(), IoFailure::classify(&error)) {
            (io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound, _) => {}
            (_, IoFailure::Transient) => {
                return Err(Error::unavailable("failed to open slab").with_source(error));
            }
            _ => {
                shared.fail_directory(pinned.file.directory, &error);
                return Ok(true);
            }
        },
    }
    tracing::warn!(content = %page.content, "dropping a corrupt page of a small file");
    shared.metrics.pages_corrupt.inc();
    // If the page was rewritten in the meantime, this drops a good copy, which only causes a miss.
    shared.remove_small_page(page);
    Ok(true)
}
