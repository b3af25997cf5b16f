// SPDX-License-Identifier: Apache-2.0
//! Encodes the frames of a batch reply, without their file data.

use bytes::{BufMut, Bytes};
use larder_client::message::CacheOutcome;

use super::entry::FoundFile;
use crate::error::ErrorReply;

pub(super) const CONTENT_TYPE: &str = "application/vnd.larder.batch";
const HEADER_BYTES: usize = 32;

const FILE: u8 = 1;
const DATA: u8 = 2;
const ERROR: u8 = 3;
const END: u8 = 4;

/// The fields of a frame's header, in their order.
#[derive(Default)]
struct Header<'a> {
    kind: u8,
    cache: u8,
    status: u16,
    index: u32,
    text: &'a str,
    data_length: u64,
    length: u64,
    size: u64,
}

/// Begins an entry, whose first `data_length` bytes follow.
pub(super) fn file(index: u32, file: &FoundFile, data_length: u64) -> Bytes {
    let cache = match file.outcome {
        CacheOutcome::Hit => 1,
        CacheOutcome::Revalidated => 2,
        CacheOutcome::Part => 3,
        CacheOutcome::Miss => 4,
        CacheOutcome::StaleIfError => 5,
    };
    let text = &file.status.version.to_etag();
    let length = file.length;
    let size = file.status.length;
    Header { kind: FILE, cache, status: 200, index, text, data_length, length, size }.encode()
}

/// Continues an entry, whose next `data_length` bytes follow.
pub(super) fn data(index: u32, data_length: u64) -> Bytes {
    Header { kind: DATA, index, data_length, ..Header::default() }.encode()
}

/// Fails an entry.
pub(super) fn error(index: u32, error: &ErrorReply) -> Bytes {
    let status = error.status.as_u16();
    let text = &format!("{} {}", error.code, error.message);
    Header { kind: ERROR, status, index, text, ..Header::default() }.encode()
}

/// Ends a reply of `count` entries.
pub(super) fn end(count: u32) -> Bytes {
    Header { kind: END, index: count, ..Header::default() }.encode()
}

impl Header<'_> {
    fn encode(self) -> Bytes {
        let short = |length: u64| u32::try_from(length).expect("a frame fits in memory");
        let mut bytes = Vec::with_capacity(HEADER_BYTES + self.text.len());
        bytes.put_u8(self.kind);
        bytes.put_u8(self.cache);
        bytes.put_u16_le(self.status);
        bytes.put_u32_le(self.index);
        bytes.put_u32_le(short(self.text.len() as u64));
        bytes.put_u32_le(short(self.data_length));
        bytes.put_u64_le(self.length);
        bytes.put_u64_le(self.size);
        bytes.put_slice(self.text.as_bytes());
        bytes.into()
    }
}
