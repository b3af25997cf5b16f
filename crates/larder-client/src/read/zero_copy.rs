// SPDX-License-Identifier: Apache-2.0
//! Sends bytes to a socket directly from the page cache, for data that is read repeatedly.

use std::os::unix::fs::MetadataExt;

use larder_core::{ByteRange, Extent, NO_PUNCH_BIT, page::SMALL_FILE_MAX};
use larder_protocol::wire::message::WholeFileRequest;

use super::{
    body::{BodyReader, first_piece},
    source::{MAPPED_MIN, file_range},
};
use crate::{
    buffer::BUFFER_SIZE,
    extent::VerifyResult,
    map::{MappedBytes, REGION, verified_pages},
    page_run::PageRun,
};

/// Maximum bytes per `sendfile` call.
const SENDFILE_MAX: u64 = 1 << 20;

impl BodyReader {
    /// Maps and verifies the first piece of `part`. Returns `None` to fall back to the buffered
    /// path, which also handles corrupt pages.
    pub(crate) fn map_next(&mut self, extent: &Extent, part: ByteRange) -> Option<MappedBytes> {
        if !self.to_socket || part.length() < MAPPED_MIN || part.length() > self.rest.length() {
            return None;
        }
        let is_own_file =
            self.status.length > SMALL_FILE_MAX && extent.offset == extent.range.start;
        let metadata = is_own_file.then(|| extent.file.metadata().ok()).flatten();
        let use_sendfile = metadata.as_ref().is_some_and(|it| it.mode() & NO_PUNCH_BIT != 0);
        let part =
            ByteRange::new(part.start, part.end.min((part.start + 1).next_multiple_of(REGION)));
        let (piece, pages) =
            first_piece(extent, part, if use_sendfile { SENDFILE_MAX } else { BUFFER_SIZE as u64 });
        let map = self.source.mmap_cache.map(&extent.file, &file_range(extent, pages))?;
        let verified = verified_pages(&extent.file)?;
        if !map.is_in_memory(&file_range(extent, pages)) {
            verified.invalidate();
            return None;
        }
        let verify =
            || matches!(PageRun::of(extent, None).verify_mapped(pages, &map), VerifyResult::Good);
        let is_good = metadata.map_or_else(verify, |it| {
            verified.verify_cached(pages, &it, &self.source.clock, verify)
        });
        self.wants_sendfile =
            is_own_file && !use_sendfile && self.rest.length() == self.status.length;
        if is_good {
            MappedBytes::new(map, &file_range(extent, piece), extent, use_sendfile)
        } else {
            None
        }
    }

    /// Asks the worker never to hole-punch a repeatedly read file, so that it can be sent with
    /// `sendfile`. From then on the file is evicted only as a whole.
    pub(crate) async fn enable_sendfile(&mut self) {
        let request = WholeFileRequest { path: self.path.clone(), status: self.status.clone() };
        // Ignore a failure: the file is then served by copying instead.
        let _ = self.source.worker.whole_file(request).await;
    }
}
