// SPDX-License-Identifier: Apache-2.0
//! Extents: the location of cached data on local disk, which the page store returns to readers.

use std::{any::Any, sync::Arc};

use crate::{ByteRange, OpenFile, PAGE_SIZE};

/// A run of cached pages of one file version, stored contiguously in one local file, with a
/// checksum for each page.
///
/// The reader reads `range.length()` bytes at `offset` in `file`, verifies each page against its
/// checksum, and only then uses the requested part. The pages stay valid as long as the extent is
/// alive, even if they are evicted in the meantime.
#[derive(Clone, derive_more::Debug)]
#[debug("Extent({offset:?}, {range:?})")]
pub struct Extent {
    /// The local file that contains the pages.
    pub file: Arc<OpenFile>,
    /// The offset of the first page in `file`.
    pub offset: u64,
    /// The byte range within the file version. Starts at a page boundary, and ends at a page
    /// boundary or at the end of the file.
    pub range: ByteRange,
    /// CRC-32C of each page, in order.
    pub checksums: Box<[u32]>,
    /// A guard that keeps the pages in place until the last reader drops it.
    pub hold: Option<Arc<dyn Any + Send + Sync>>,
}

impl Extent {
    /// Returns whether `range` starts at a page boundary and has exactly one checksum per page.
    pub fn is_consistent(&self) -> bool {
        self.range.start.is_multiple_of(PAGE_SIZE)
            && self.range.length().div_ceil(PAGE_SIZE) == self.checksums.len() as u64
    }
}

/// The mode bit (the sticky bit) that marks a backing file as handed out for direct access. Such a
/// file must never be hole-punched. The bit has no other meaning on regular files, and persists
/// across restarts.
pub const NO_PUNCH_BIT: u32 = 0o1000;
