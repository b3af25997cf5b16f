// SPDX-License-Identifier: Apache-2.0
//! Inputs and outputs of the page store: pages to cache, put outcomes and lookup results.

use std::any::Any;

use larder_core::{ByteRange, ContentId, Extent, PageIndex, page::FILE_LENGTH_MAX};

use crate::{catalogue::class::ContentClass, content::Ownership, page_bytes::PageBytes};

/// One part of a looked-up range: either cached bytes or a gap.
#[derive(Debug, Clone)]
pub enum RangePart {
    /// Cached bytes.
    Resident {
        /// The location and checksums of the complete pages that hold the bytes.
        extent: Extent,
        /// The requested bytes within the extent.
        part: ByteRange,
    },
    /// Uncached bytes, clamped to the requested range and not aligned to pages.
    Gap(ByteRange),
}

/// A page to cache.
#[derive(derive_more::Debug)]
#[debug("NewPage({content:?}, {length:?}, {index:?})")]
pub struct NewPage {
    /// The content that the page belongs to.
    pub content: ContentId,
    /// The length of the entire content.
    pub length: u64,
    /// The page's index within the content.
    pub index: PageIndex,
    /// The page's data. Its length must match the page's length in a content of `length` bytes.
    pub bytes: PageBytes,
    /// CRC-32C of the bytes.
    pub checksum: u32,
    /// The class that the content belongs to.
    pub class: ContentClass,
    /// Whether the page is owned by this node or is a replica.
    pub ownership: Ownership,
    /// A guard held until the page is written or discarded, usually a memory lease.
    pub hold: Option<Box<dyn Any + Send>>,
}

impl NewPage {
    /// Returns whether the data has exactly the length expected for this page index.
    pub(crate) fn is_valid(&self) -> bool {
        self.length <= FILE_LENGTH_MAX
            && self.bytes.length() > 0
            && self.index.range(self.length).length() == self.bytes.length()
    }
}

/// The result of putting a page into the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutOutcome {
    /// The page is now resident.
    Cached,
    /// The page was not cached. This is harmless: the next read is a miss.
    Rejected(PutRejection),
}

/// The reason why a page was not cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutRejection {
    /// The fill queue is full.
    QueueFull,
    /// Nothing could be evicted to make space.
    NoSpace,
    /// The disk or the index failed.
    DiskFault,
    /// The store is closed or closing.
    Closed,
    /// The page's data has the wrong length.
    Invalid,
    /// The quota of the page's class is full, and nothing in the class could be evicted.
    QuotaFull,
    /// A rule excludes the page from caching. Reported by callers, never by the store itself.
    Excluded,
}

/// How much of a content is resident.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Presence {
    /// Number of resident pages.
    pub pages: u32,
    /// Number of content bytes in the resident pages.
    pub bytes: u64,
}
