// SPDX-License-Identifier: Apache-2.0
//! Sends bytes to a socket directly from the page cache, for data that is read repeatedly.

use std::{cell::OnceCell, os::unix::fs::MetadataExt};

use larder_core::{ByteRange, Extent, NO_PUNCH_BIT, page::SMALL_FILE_MAX};
use larder_protocol::wire::message::WholeFileRequest;

use super::{
    body::{BodyReader, first_piece},
    source::{MAPPED_MIN, file_range},
};
use crate::{
    buffer::BUFFER_SIZE,
    extent::{VerifyResult, verify_in_memory},
    map::{MappedBytes, REGION, is_known_in_memory},
    page_run::PageRun,
};

/// Maximum bytes per `sendfile` call.
const SENDFILE_MAX: u64 = 1 << 20;
/// A file above the cache's capacity divided by this is too large to be evicted as a whole.
const CAPACITY_DIVISOR: u64 = 4;

impl BodyReader {
    /// Verifies the first piece of `part` in place. Returns `None` to fall back to the buffered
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
        let record = metadata.as_ref().map(|it| (it, self.source.verified.of(it)));
        self.wants_sendfile = !use_sendfile
            && self.rest.length() == self.status.length
            && record.as_ref().is_some_and(|(file, verified)| verified.record_whole_read(file));
        let bytes = file_range(extent, pages);
        // A file that is sent with `sendfile` is mapped only if it must be verified again.
        let mapping = OnceCell::new();
        let map = || mapping.get_or_init(|| self.source.mmap_cache.map(&extent.file, &bytes));
        if !((use_sendfile && is_known_in_memory(&extent.file, &bytes))
            || map().as_ref().is_some_and(|map| map.is_in_memory(&bytes)))
        {
            if let Some((_, verified)) = record.as_ref().filter(|_| use_sendfile || map().is_some())
            {
                verified.invalidate();
            }
            // Without a mapping, the verification below finds out without waiting for the disk.
            if !use_sendfile || map().is_some() {
                return None;
            }
        }
        let verify = || {
            let found = match map() {
                Some(map) => Some(PageRun::of(extent, None).verify_mapped(pages, map)),
                None => verify_in_memory(extent, pages),
            };
            matches!(found, Some(VerifyResult::Good))
        };
        let is_good = record.map_or_else(verify, |(file, verified)| {
            verified.verify_cached(pages, file, &self.source.clock, verify)
        });
        let map = is_good.then(|| mapping.into_inner().flatten())?;
        match use_sendfile {
            true => MappedBytes::of_file(map, &file_range(extent, piece), extent),
            false => MappedBytes::of_mapping(map?, &file_range(extent, piece), extent),
        }
    }

    /// Asks the worker never to hole-punch a repeatedly read file, so that it can be sent with
    /// `sendfile`. From then on the file is evicted only as a whole.
    pub(crate) async fn enable_sendfile(&mut self) {
        if self.status.length > self.source.loads.cache_capacity() / CAPACITY_DIVISOR {
            return;
        }
        let request = WholeFileRequest { path: self.path.clone(), status: self.status.clone() };
        // Ignore a failure: the file is then served by copying instead.
        let _ = self.source.worker.whole_file(request).await;
    }
}
