// SPDX-License-Identifier: Apache-2.0
//! Framing of file data between nodes. A frame is a 4-byte length, a 4-byte CRC-32C (both
//! little-endian) and at most [`FRAME_MAX`] bytes of payload. If the highest bit of the length is
//! set, the payload is whole pages and the CRC covers their page checksums. No byte is yielded
//! before its frame is verified.
//!
//! The body also contains *marks*, which identify bytes that were fetched from the
//! backing store and have not been read before. A mark is a frame header without a payload. It has
//! the second highest bit of the length set, and an offset in place of the checksum. It covers
//! `length` bytes, starting `offset` bytes after the data sent so far. Marks only affect
//! statistics, so they have no checksum.

use std::{collections::VecDeque, mem::take};

use bytes::{Buf, Bytes};
use larder_client::{BodyBytes, ChecksummedChunk, ChunkChecksumKind};
use larder_core::{ByteRange, Error, PAGE_SIZE, Result, checksum::crc32c_of_parts, crc32c};
use larder_protocol::wire::peer::PiecePart;

use crate::sendfile::SendfileQueue;

/// Maximum payload size: large enough to amortize overhead, small enough for low read latency.
const FRAME_MAX: usize = 256 << 10;
const HEADER_BYTES: usize = 8;
const PAGES: u32 = 1 << 31;
const MARK: u32 = 1 << 30;

/// Encodes a mark frame, which flags `unread` as fetched from the backing store and not read
/// before. `position` is the file offset of the next data to be sent.
pub(crate) fn mark(unread: ByteRange, position: u64) -> Bytes {
    let short = |number| u32::try_from(number).expect("a part's length fits in u32");
    let length = short(unread.length()) | MARK;
    let offset = short(unread.start - position);
    [length.to_le_bytes(), offset.to_le_bytes()].concat().into()
}

/// Returns the number of file bytes in `part`.
pub(crate) fn length_of(part: &ChecksummedChunk) -> u64 {
    match &part.bytes {
        BodyBytes::Bytes(bytes) => bytes.len() as u64,
        BodyBytes::Mapped(pages) => pages.length() as u64,
    }
}

/// Encodes checksummed bytes as one frame. Header and payload stay separate, to avoid a copy.
fn frame(
    ChecksummedChunk { bytes, checksum, kind: checksums }: ChecksummedChunk,
    sendfile: &SendfileQueue,
) -> Vec<Bytes> {
    let head = |length| {
        let pages = if checksums == ChunkChecksumKind::Pages { PAGES } else { 0 };
        let length = u32::try_from(length).expect("a frame's length fits in u32") | pages;
        [length.to_le_bytes(), checksum.to_le_bytes()].concat()
    };
    match bytes {
        BodyBytes::Bytes(bytes) => vec![head(bytes.len()).into(), bytes],
        BodyBytes::Mapped(pages) => vec![sendfile.enqueue(head(pages.length()), pages)],
    }
}

/// Encodes a chunk of any length as frames. A chunk larger than [`FRAME_MAX`] is split, and each
/// frame gets a newly computed checksum.
pub(crate) fn frames(part: ChecksummedChunk, sendfile: &SendfileQueue) -> Vec<Bytes> {
    match &part.bytes {
        BodyBytes::Bytes(long) if long.len() > FRAME_MAX => long
            .chunks(FRAME_MAX)
            .flat_map(|it| frame(ChecksummedChunk::of(long.slice_ref(it)), sendfile))
            .collect(),
        _ => frame(part, sendfile),
    }
}

/// An incremental decoder of framed bodies.
#[derive(Debug, Default)]
pub(crate) struct FrameDecoder {
    buffered: VecDeque<Bytes>,
    length: usize,
    /// The file offset of the next frame.
    position: u64,
}

impl FrameDecoder {
    /// Creates a decoder for a body that starts at file offset `position`.
    pub(crate) fn at(position: u64) -> Self {
        Self { position, ..Self::default() }
    }

    /// Appends received bytes, and returns the parts that are now complete and verified.
    ///
    /// Fails with `Corrupt` if a frame is malformed or fails its checksum.
    pub(crate) fn add(&mut self, bytes: Bytes) -> Result<Vec<PiecePart>> {
        self.length += bytes.len();
        self.buffered.push_back(bytes);
        let mut verified = Vec::new();
        while self.length >= HEADER_BYTES {
            let mut head = self.peek(HEADER_BYTES);
            let length = head.get_u32_le();
            let checksum = head.get_u32_le();
            if length & (PAGES | MARK) == MARK {
                self.take(HEADER_BYTES);
                let start = self.position + u64::from(checksum);
                let unread = ByteRange::new(start, start + u64::from(length & !MARK));
                verified.push(PiecePart::Unread(unread));
                continue;
            }
            let is_pages = length & PAGES != 0;
            let length = (length & !PAGES) as usize;
            if length == 0 || length > FRAME_MAX {
                return Err(Error::corrupt("peer sent a malformed frame"));
            }
            if self.length < HEADER_BYTES + length {
                break;
            }
            self.take(HEADER_BYTES);
            let parts = self.take(length);
            let found = match is_pages {
                true => crc32c(&page_checksums(&parts)),
                false => crc32c_of_parts(parts.iter().map(|part| &part[..])),
            };
            if found != checksum {
                return Err(Error::corrupt("checksum mismatch in data from a peer"));
            }
            self.position += length as u64;
            verified.extend(parts.into_iter().map(PiecePart::Bytes));
        }
        Ok(verified)
    }

    /// Returns the first `count` buffered bytes without consuming them.
    fn peek(&self, count: usize) -> Bytes {
        match self.buffered.front() {
            Some(first) if first.len() >= count => first.slice(..count),
            _ => self.buffered.iter().flat_map(|part| part.iter().copied()).take(count).collect(),
        }
    }

    fn take(&mut self, mut count: usize) -> Vec<Bytes> {
        self.length -= count;
        let mut taken = Vec::new();
        while count > 0 {
            let Some(first) = self.buffered.front_mut() else { break };
            if first.len() > count {
                taken.push(first.split_to(take(&mut count)));
            } else {
                count -= first.len();
                taken.extend(self.buffered.pop_front());
            }
        }
        taken.retain(|part| !part.is_empty());
        taken
    }
}

/// Splits the bytes into pages and returns the concatenated page checksums.
fn page_checksums(parts: &[Bytes]) -> Vec<u8> {
    let mut checksums = Vec::new();
    let mut page = Vec::new();
    let mut left = PAGE_SIZE as usize;
    for mut part in parts.iter().map(|part| &part[..]) {
        while !part.is_empty() {
            let (now, behind) = part.split_at(part.len().min(left));
            page.push(now);
            (part, left) = (behind, left - now.len());
            if left == 0 {
                checksums.extend(crc32c_of_parts(page.drain(..)).to_le_bytes());
                left = PAGE_SIZE as usize;
            }
        }
    }
    if !page.is_empty() {
        checksums.extend(crc32c_of_parts(page).to_le_bytes());
    }
    checksums
}

#[cfg(test)]
mod tests {
    use larder_core::Random;

    use super::*;

    /// Encodes the first part of `bytes` as plain frames and the rest as page frames.
    fn encode(bytes: &[u8]) -> Vec<u8> {
        let (some, pages) = bytes.split_at(300_000);
        let mut sent =
            frames(ChecksummedChunk::of(Bytes::copy_from_slice(some)), &SendfileQueue::default())
                .concat();
        for part in pages.chunks(5 * PAGE_SIZE as usize) {
            let checksums =
                part.chunks(PAGE_SIZE as usize).flat_map(|page| crc32c(page).to_le_bytes());
            let checksum = crc32c(&checksums.collect::<Vec<u8>>());
            let bytes = Bytes::copy_from_slice(part);
            sent.extend(
                frame(
                    ChecksummedChunk {
                        bytes: BodyBytes::Bytes(bytes),
                        checksum,
                        kind: ChunkChecksumKind::Pages,
                    },
                    &SendfileQueue::default(),
                )
                .concat(),
            );
        }
        sent
    }

    #[test]
    fn mark_decodes_to_the_file_range_that_follows() {
        let bytes = Bytes::from_static(b"0123456789");
        let unread = ByteRange::new(113, 117);
        let frame = frames(ChecksummedChunk::of(bytes.clone()), &SendfileQueue::default()).concat();
        let sent = [&frame[..], &mark(unread, 110), &frame].concat();
        let part = PiecePart::Bytes(bytes);
        let parts = FrameDecoder::at(100).add(sent.into()).expect("intact");
        assert_eq!(parts, [part.clone(), PiecePart::Unread(unread), part]);
    }

    #[test]
    fn decoder_handles_any_chunking_and_rejects_bit_flips() {
        let random = Random::seeded(7);
        let bytes: Vec<u8> = (0..700_000_u32).map(|at| ((at * 31) >> 3) as u8).collect();
        let sent = encode(&bytes);
        for round in 0..20 {
            let mut sent = sent.clone();
            if round % 2 == 1 {
                let at = usize::try_from(random.below(sent.len() as u64)).expect("small");
                sent[at] ^= 1 << random.below(8);
            }
            let mut frames = FrameDecoder::default();
            let mut rest = &sent[..];
            let mut arrived = Vec::new();
            let mut outcome = Ok(());
            while !rest.is_empty() && outcome.is_ok() {
                let cut =
                    usize::try_from(1 + random.below(100_000)).expect("small").min(rest.len());
                outcome = frames.add(Bytes::copy_from_slice(&rest[..cut])).map(|parts| {
                    for part in parts {
                        if let PiecePart::Bytes(bytes) = part {
                            arrived.extend_from_slice(&bytes);
                        }
                    }
                });
                rest = &rest[cut..];
            }
            assert!(bytes.starts_with(&arrived), "no corrupt byte is yielded");
            assert_eq!(arrived.len() == bytes.len(), round % 2 == 0, "round {round}");
        }
    }
}
