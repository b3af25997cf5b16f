// SPDX-License-Identifier: Apache-2.0
//! gzip and zstd. Both may be many members in a row, whose bytes make one stream.

use std::io::{BufRead, Read, Write, copy, sink};

use flate2::bufread::GzDecoder;

use crate::ranges::{MEMORY_MAX, Ranges, Verdict, holds, little};

pub(crate) const GZIP: &[u8] = b"\x1f\x8b";
pub(crate) const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";
pub(crate) const NO_DECODER: &str = "Larder can't decompress its format";
/// The skippable frame in which pzstd announces the length of the next frame.
pub(crate) const PZSTD: &[u8] = b"\x50\x2a\x4d\x18\x04\0\0\0";
/// The length of the shortest gzip member.
const MEMBER_MIN: u64 = 20;
/// Writers of tapes and pipes pad to whole blocks, up to a record of this length.
const RECORD: u64 = 10_240;

pub(crate) fn gzip(file: &mut Ranges) -> Verdict {
    let zeros = gunzip(file, &mut sink())?;
    let is_padding = zeros < RECORD && file.length.is_multiple_of(512);
    if zeros >= MEMBER_MIN && !is_padding {
        file.leave_unchecked("it ends with zeros, which may be padding or lost members");
    }
    Ok(())
}

pub(crate) fn zstd(file: &mut Ranges) -> Verdict {
    unzstd(file, &mut sink()).map(drop)
}

/// Returns the number of zero bytes that follow the last member.
pub(crate) fn gunzip(file: &mut Ranges, into: &mut impl Write) -> Verdict<u64> {
    loop {
        let mut member = GzDecoder::new(&mut *file);
        let length = copy(&mut member, into)?;
        // bgzip writes member by member, and an empty one to say that it is done.
        let is_block = member.header().and_then(|it| it.extra()).is_some_and(is_of_bgzip);
        let end = file.at;
        // Who writes in blocks fills the last one with zeros.
        while let zeros @ 1.. = file.fill_buf()?.iter().take_while(|it| **it == 0).count() {
            file.consume(zeros);
        }
        if file.left() == 0 {
            holds(!is_block || length == 0, "the block with which bgzip ends is missing")?;
            return Ok(file.at - end);
        }
        // `gzip -d` stops here, and drops the rest.
        holds(file.at == end, "zeros lie between its members")?;
    }
}

fn is_of_bgzip(extra: &[u8]) -> bool {
    extra.starts_with(b"BC\x02\0")
}

/// Answers whether all was unpacked. Of a frame that needs a dictionary, or more memory than there
/// is for checks, only the blocks are counted off.
pub(crate) fn unzstd(file: &mut Ranges, into: &mut impl Write) -> Verdict<bool> {
    let (mut is_all, mut has_content, is_pzstd) = (true, false, file.has(0, PZSTD));
    while file.left() > 0 {
        let announces = is_pzstd && file.has(file.at, PZSTD);
        let (start, magic) = (file.at, file.next(4)?);
        if little(&magic) >> 4 == 0x0184_d2a5 {
            // One that is to be skipped.
            let length = file.number(4)?;
            file.skip(length)?;
            holds(!announces || file.left() > 0, "a frame that pzstd announces is missing")?;
            continue;
        }
        holds(magic == ZSTD, "a frame does not begin as one")?;
        let frame = Frame::read(file)?;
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
        file.at = start;
        let mut bytes = zstd::Decoder::with_buffer(file.by_ref())?.single_frame();
        // A short content needs little of a long window.
        bytes.window_log_max(31)?;
        copy(&mut bytes, into)?;
    }
    if !has_content {
        file.leave_unchecked("it has only skippable frames");
    }
    Ok(is_all)
}

/// The header of a frame, RFC 8878 §3.1.1.1.
struct Frame {
    /// What it takes to unpack it.
    memory: u64,
    has_dictionary: bool,
    has_checksum: bool,
}

impl Frame {
    fn read(file: &mut Ranges) -> Verdict<Self> {
        let flags = file.number(1)?;
        let is_one_segment = flags & 0x20 != 0;
        let mut memory = u64::MAX;
        if !is_one_segment {
            let window = file.number(1)?;
            memory = (8 + (window & 7)) << (7 + (window >> 3));
        }
        let has_dictionary = file.number([0, 1, 2, 4][(flags & 3) as usize])? != 0;
        if let bytes @ 1.. = [u64::from(is_one_segment), 2, 4, 8][(flags >> 6) as usize] {
            memory = memory.min(file.number(bytes)?);
        }
        Ok(Self { memory, has_dictionary, has_checksum: flags & 4 != 0 })
    }

    fn skip_blocks(&self, file: &mut Ranges) -> Verdict {
        loop {
            let header = file.number(3)?;
            let (is_last, kind, length) = (header & 1 == 1, (header >> 1) & 3, header >> 3);
            holds(kind < 3 && length <= 128 << 10, "a block does not begin as one")?;
            // A byte that is repeated is there once.
            file.skip(if kind == 1 { 1 } else { length })?;
            if is_last {
                return file.skip(if self.has_checksum { 4 } else { 0 });
            }
        }
    }
}
