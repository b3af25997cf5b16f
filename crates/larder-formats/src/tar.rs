// SPDX-License-Identifier: Apache-2.0
//! tar, as V7, POSIX and GNU write it: blocks of 512 bytes, of which two of zeros end it.
//!
//! So any run of zeros looks like the end, and `tar` stops there with exit code 0: in a download
//! that was preallocated and broke off, or at a hole. What follows the end is examined for that.

use std::io::{self, Write, copy};

use crate::{
    packed::{GZIP, NO_DECODER, PZSTD, ZSTD, gunzip, unzstd},
    ranges::{Ranges, Verdict, holds},
    zip,
};

const BLOCK: usize = 512;
/// Bytes of an extended header in which the length of its file is looked for.
const RECORDS_MAX: usize = 1 << 20;
/// Blocks of a record by default. An archive is padded to whole records.
const RECORD_BLOCKS: u64 = 20;
/// Other record lengths that are in use, for tapes.
const LARGE_RECORD_BLOCKS: [u64; 9] = [32, 64, 126, 128, 256, 512, 1_024, 2_048, 4_096];
/// How bzip2, xz, LZ4, lzip and compress begin.
const UNSUPPORTED: [&[u8]; 5] = [b"BZh", b"\xfd7zXZ", b"\x04\x22\x4d\x18", b"LZIP", b"\x1f\x9d"];
const PICKLE: &[u8] = b"\x80";
const HOLE: &str = "zeros lie where a header should be, and more of the archive follows";

/// A file that is called `.tar`. So are packed ones, and many checkpoints of PyTorch.
pub(crate) fn by_name(file: &mut Ranges) -> Verdict {
    let is_tar = begins_with_header(file);
    if !is_tar && file.has(0, b"PK\x03\x04") {
        return zip::check(file);
    }
    if !is_tar && file.has(0, PICKLE) {
        file.leave_unchecked("it is a pickle");
        return Ok(());
    }
    packed(file)
}

fn begins_with_header(file: &mut Ranges) -> bool {
    let is_tar = file.next(BLOCK as u64).is_ok_and(|it| is_header(&it));
    file.at = 0;
    is_tar
}

/// One that is packed as its first bytes say: so `tar` reads it.
pub(crate) fn packed(file: &mut Ranges) -> Verdict {
    let mut tar = Tar::default();
    if begins_with_header(file) {
        copy(file, &mut tar)?;
    } else if UNSUPPORTED.iter().any(|it| file.has(0, it)) {
        file.leave_unchecked(NO_DECODER);
        return Ok(());
    } else if file.has(0, GZIP) {
        gunzip(file, &mut tar)?;
    } else if file.has(0, ZSTD) || file.has(0, &PZSTD[..4]) {
        if !unzstd(file, &mut tar)? {
            return Ok(());
        }
    } else {
        copy(file, &mut tar)?;
    }
    tar.finish()?.into_iter().for_each(|why| file.leave_unchecked(why));
    Ok(())
}

/// Takes the bytes of an archive.
#[derive(Default)]
struct Tar {
    /// The part of a header that has come.
    header: Vec<u8>,
    /// Bytes of the member that are still to come.
    left: u64,
    /// The map of a sparse file goes on before them.
    has_more_map: bool,
    /// The last member, if it says something about the next one.
    records: Option<Vec<u8>>,
    /// The last header describes the next one, which has to follow.
    expects_header: bool,
    /// Since the last block that was something else.
    zero_blocks: u64,
    /// Bytes so far.
    length: u64,
    /// The last block of the last member, be that its header, is not all zeros.
    last_block_has_data: bool,
    /// Something that is no header has followed the end.
    has_trailing_data: bool,
    /// A header has followed zeros at a place where archives are not usually joined.
    has_odd_joint: bool,
}

impl Write for Tar {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.left > 0 && !self.has_more_map {
            let count = self.left.min(bytes.len() as u64) as usize;
            if let Some(records) = self.records.as_mut().filter(|it| it.len() < RECORDS_MAX) {
                records.extend(&bytes[..count]);
            }
            self.left -= count as u64;
            if self.left < BLOCK as u64 {
                let last = &bytes[count.saturating_sub(BLOCK - self.left as usize)..count];
                self.last_block_has_data |= last.iter().any(|it| *it != 0);
            }
            self.length += count as u64;
            return Ok(count);
        }
        let count = bytes.len().min(BLOCK - self.header.len());
        self.header.extend(&bytes[..count]);
        self.length += count as u64;
        if self.header.len() == BLOCK {
            let header = std::mem::take(&mut self.header);
            self.take(&header).map_err(io::Error::other)?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Tar {
    fn take(&mut self, block: &[u8]) -> Verdict {
        if self.has_more_map {
            self.has_more_map = block[504] != 0;
            return Ok(());
        }
        if block.iter().all(|it| *it == 0) {
            self.zero_blocks += 1;
            return holds(!self.expects_header, "an extended header has no member");
        }
        let zero_blocks = std::mem::take(&mut self.zero_blocks);
        if !is_header(block) {
            self.has_trailing_data |= zero_blocks >= 2;
            return holds(self.has_trailing_data, "a header does not fit its checksum");
        }
        holds(zero_blocks != 1 && !self.has_trailing_data, HOLE)?;
        let start = self.length / BLOCK as u64 - 1;
        let is_padded = zero_blocks <= RECORD_BLOCKS + 1 && start.is_multiple_of(RECORD_BLOCKS);
        self.has_odd_joint |= zero_blocks > 2 && !is_padded;
        let own = number(&block[124..136]).ok_or("a header has no length")?;
        let told = self.records.take().and_then(|it| length_in(&it));
        let length = match block[156] {
            // Links, devices and directories.
            b'1'..=b'6' => 0,
            b'x' | b'X' | b'g' | b'K' | b'L' => own,
            _ => told.unwrap_or(own),
        };
        self.records = matches!(block[156], b'x' | b'X').then(Vec::new);
        self.expects_header = matches!(block[156], b'x' | b'X' | b'K' | b'L');
        self.has_more_map = block[156] == b'S' && block[482] != 0;
        self.left = length.checked_next_multiple_of(BLOCK as u64).ok_or("a member has no end")?;
        self.last_block_has_data = length == 0;
        Ok(())
    }

    /// Judges the end. Returns why it leaves doubt, if it does.
    fn finish(&self) -> Verdict<Option<&'static str>> {
        if self.has_trailing_data {
            // That is the true end, so the zeros before it were none.
            holds(self.zero_blocks < 2, HOLE)?;
        } else {
            holds(self.zero_blocks >= 2, "the blocks that end it are missing")?;
        }
        if self.has_trailing_data || self.header.iter().any(|it| *it != 0) {
            return Ok(Some("other data follows the blocks that end it"));
        }
        if self.has_odd_joint {
            return Ok(Some("zeros lie between its members, which may be padding or a hole"));
        }
        if self.zero_blocks <= RECORD_BLOCKS + 1 {
            return Ok(None);
        }
        let blocks = self.length / BLOCK as u64;
        let pads = |record: &u64| blocks.is_multiple_of(*record) && self.zero_blocks <= record + 1;
        match (LARGE_RECORD_BLOCKS.iter().any(pads), self.last_block_has_data) {
            (true, true) => Ok(None),
            (false, false) if self.zero_blocks < blocks => {
                Err("it has only zeros from within a member to its end".into())
            }
            _ => Ok(Some("it ends with zeros, which may be padding or lost members")),
        }
    }
}

/// Its checksum counts itself as spaces. Some writers sum up bytes with a sign.
fn is_header(block: &[u8]) -> bool {
    let bytes = || block[..148].iter().chain(b"        ").chain(&block[156..]);
    let unsigned: i64 = bytes().map(|it| i64::from(*it)).sum();
    let signed: i64 = bytes().map(|it| i64::from(it.cast_signed())).sum();
    number(&block[148..156]).is_some_and(|it| [unsigned, signed].contains(&it.cast_signed()))
}

/// In octal digits, or in bytes where the first bit is set.
fn number(field: &[u8]) -> Option<u64> {
    if let [0x80, bytes @ ..] = field {
        return bytes
            .iter()
            .try_fold(0_u64, |sum, it| Some(sum.checked_mul(256)? + u64::from(*it)));
    }
    let digits = field.split(|it| *it == 0).next()?.trim_ascii();
    digits.iter().try_fold(0, |sum, it| Some(sum * 8 + u64::from(char::from(*it).to_digit(8)?)))
}

/// Each record is `LENGTH NAME=VALUE\n`, and a value may hold any byte.
fn length_in(mut records: &[u8]) -> Option<u64> {
    let decimal = |digits: &[u8]| str::from_utf8(digits.trim_ascii()).ok()?.parse::<u64>().ok();
    loop {
        let space = records.iter().position(|it| *it == b' ')?;
        let (record, rest) = records.split_at_checked(decimal(&records[..space])? as usize)?;
        if let Some(digits) = record.get(space + 1..)?.strip_prefix(b"size=") {
            return decimal(digits);
        }
        records = rest;
    }
}
