// SPDX-License-Identifier: Apache-2.0
//! tar, as V7, POSIX and GNU write it: blocks of 512 bytes, of which two of zeros end it.

use std::io::{self, Write, copy};

use crate::{
    packed::{GZIP, ZSTD, gunzip, unzstd},
    ranges::{Ranges, Verdict, holds},
    zip,
};

const BLOCK: usize = 512;
/// Bytes of an extended header in which the length of its file is looked for.
const RECORDS_MAX: usize = 1 << 20;
/// How pickles, bzip2 and xz begin.
const UNKNOWN: [&[u8]; 3] = [b"\x80", b"BZh", b"\xfd7zXZ"];

/// A file that is called `.tar`. So are packed ones, and many checkpoints of PyTorch.
pub(crate) fn by_name(file: &mut Ranges) -> Verdict {
    let is_tar = file.next(BLOCK as u64).is_ok_and(|it| is_header(&it));
    file.at = 0;
    if !is_tar && file.has(0, b"PK\x03\x04") {
        return zip::check(file);
    }
    if !is_tar && UNKNOWN.iter().any(|it| file.has(0, it)) {
        return Ok(());
    }
    packed(file)
}

/// One that is packed as its first bytes say: so `tar` reads it.
pub(crate) fn packed(file: &mut Ranges) -> Verdict {
    let mut tar = Tar::default();
    if file.has(0, GZIP) {
        gunzip(file, &mut tar)?;
    } else if file.has(0, ZSTD) || file.has(0, b"\x50\x2a\x4d\x18") {
        if !unzstd(file, &mut tar)? {
            return Ok(());
        }
    } else {
        copy(file, &mut tar)?;
    }
    holds(tar.zero_blocks >= 2, "the blocks that end it are missing")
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
    /// Since the last header.
    zero_blocks: u64,
}

impl Write for Tar {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.left > 0 && !self.has_more_map {
            let count = self.left.min(bytes.len() as u64) as usize;
            if let Some(records) = self.records.as_mut().filter(|it| it.len() < RECORDS_MAX) {
                records.extend(&bytes[..count]);
            }
            self.left -= count as u64;
            return Ok(count);
        }
        let count = bytes.len().min(BLOCK - self.header.len());
        self.header.extend(&bytes[..count]);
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
            return Ok(());
        }
        if !is_header(block) {
            // Behind the end anything may lie; another archive too.
            return holds(self.zero_blocks >= 2, "a header does not fit its checksum");
        }
        let own = number(&block[124..136]).ok_or("a header has no length")?;
        let told = self.records.take().and_then(|it| length_in(&it));
        let length = match block[156] {
            // Links, devices and directories.
            b'1'..=b'6' => 0,
            b'x' | b'X' | b'g' | b'K' | b'L' => own,
            _ => told.unwrap_or(own),
        };
        self.records = matches!(block[156], b'x' | b'X').then(Vec::new);
        self.has_more_map = block[156] == b'S' && block[482] != 0;
        self.left = length.checked_next_multiple_of(BLOCK as u64).ok_or("a member has no end")?;
        self.zero_blocks = 0;
        Ok(())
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
