// SPDX-License-Identifier: Apache-2.0
//! gzip and zstd. Both allow concatenated members that decompress to one stream.

use std::io::{BufRead, Read, Write, copy, sink};

use flate2::bufread::GzDecoder;

use crate::reader::{MEMORY_MAX, ParseResult, RangeReader, ensure, little_endian};

pub(crate) const GZIP: &[u8] = b"\x1f\x8b";
pub(crate) const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";
pub(crate) const NO_DECODER: &str = "unsupported compression format";
/// The skippable frame in which pzstd announces the length of the next frame.
pub(crate) const PZSTD: &[u8] = b"\x50\x2a\x4d\x18\x04\0\0\0";
/// The length of the shortest gzip member.
const MEMBER_MIN: u64 = 20;
/// Maximum record size to which tape and pipe writers pad their output.
const RECORD: u64 = 10_240;

pub(crate) fn gzip(file: &mut RangeReader) -> ParseResult {
    let zeros = gunzip(file, &mut sink())?;
    let is_padding = zeros < RECORD && file.length.is_multiple_of(512);
    if zeros >= MEMBER_MIN && !is_padding {
        file.leave_unchecked("trailing zeros may be padding or lost members");
    }
    Ok(())
}

pub(crate) fn zstd(file: &mut RangeReader) -> ParseResult {
    unzstd(file, &mut sink()).map(drop)
}

/// Decompresses all members. Returns the number of zero bytes after the last one.
pub(crate) fn gunzip(file: &mut RangeReader, into: &mut impl Write) -> ParseResult<u64> {
    loop {
        let mut member = GzDecoder::new(&mut *file);
        let length = copy(&mut member, into)?;
        // Detect bgzip, whose files must end with an empty member as their EOF marker.
        let is_block = member.header().and_then(|it| it.extra()).is_some_and(is_bgzip);
        let end = file.position;
        // Skip the zeros with which block-oriented writers pad the last block.
        while let zeros @ 1.. = file.fill_buf()?.iter().take_while(|it| **it == 0).count() {
            file.consume(zeros);
        }
        if file.remaining() == 0 {
            ensure(!is_block || length == 0, "missing bgzip EOF block")?;
            return Ok(file.position - end);
        }
        // `gzip -d` stops here, and drops the rest.
        ensure(file.position == end, "zeros between members")?;
    }
}

fn is_bgzip(extra: &[u8]) -> bool {
    extra.starts_with(b"BC\x02\0")
}

/// Decompresses all frames and returns whether that was possible. From the first frame that needs a
/// dictionary or exceeds the memory limit, only the block structure is checked.
pub(crate) fn unzstd(file: &mut RangeReader, into: &mut impl Write) -> ParseResult<bool> {
    let mut is_all = true;
    let mut has_content = false;
    let is_pzstd = file.matches_at(0, PZSTD);
    while file.remaining() > 0 {
        let announces = is_pzstd && file.matches_at(file.position, PZSTD);
        let start = file.position;
        let magic = file.read_bytes(4)?;
        if little_endian(&magic) >> 4 == 0x0184_d2a5 {
            // A skippable frame.
            let length = file.read_uint(4)?;
            file.skip(length)?;
            ensure(!announces || file.remaining() > 0, "missing frame announced by pzstd")?;
            continue;
        }
        ensure(magic == ZSTD, "invalid frame magic number")?;
        let frame = ZstdFrameHeader::read(file)?;
        has_content = true;
        is_all &= !frame.has_dictionary && frame.memory <= MEMORY_MAX;
        if !is_all {
            file.leave_unchecked(match frame.has_dictionary {
                true => "a frame needs a dictionary",
                false => "a frame needs a window above 256 MiB",
            });
            frame.skip_blocks(file)?;
            continue;
        }
        let _lease = file.lease(frame.memory)?;
        file.position = start;
        let mut bytes = zstd::Decoder::with_buffer(file.by_ref())?.single_frame();
        // Allow any window size: short content uses little of a large window.
        bytes.window_log_max(31)?;
        copy(&mut bytes, into)?;
    }
    if !has_content {
        file.leave_unchecked("file contains only skippable frames");
    }
    Ok(is_all)
}

/// The header of a frame, RFC 8878 §3.1.1.1.
struct ZstdFrameHeader {
    /// Memory needed to decompress the frame.
    memory: u64,
    has_dictionary: bool,
    has_checksum: bool,
}

impl ZstdFrameHeader {
    fn read(file: &mut RangeReader) -> ParseResult<Self> {
        let flags = file.read_uint(1)?;
        let is_one_segment = flags & 0x20 != 0;
        let mut memory = u64::MAX;
        if !is_one_segment {
            let window = file.read_uint(1)?;
            memory = (8 + (window & 7)) << (7 + (window >> 3));
        }
        let has_dictionary = file.read_uint([0, 1, 2, 4][(flags & 3) as usize])? != 0;
        if let bytes @ 1.. = [u64::from(is_one_segment), 2, 4, 8][(flags >> 6) as usize] {
            memory = memory.min(file.read_uint(bytes)?);
        }
        Ok(Self { memory, has_dictionary, has_checksum: flags & 4 != 0 })
    }

    fn skip_blocks(&self, file: &mut RangeReader) -> ParseResult {
        loop {
            let header = file.read_uint(3)?;
            let is_last = header & 1 == 1;
            let kind = (header >> 1) & 3;
            let length = header >> 3;
            ensure(kind < 3 && length <= 128 << 10, "invalid block header")?;
            // An RLE block stores its byte only once.
            file.skip(if kind == 1 { 1 } else { length })?;
            if is_last {
                return file.skip(if self.has_checksum { 4 } else { 0 });
            }
        }
    }
}
