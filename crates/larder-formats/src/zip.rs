// SPDX-License-Identifier: Apache-2.0
//! zip and zip64: an end record locates the central directory, which lists the members and their
//! checksums.

use std::io::{Read, copy, sink};

use flate2::{Crc, CrcReader, bufread::DeflateDecoder};

use crate::reader::{ParseResult, RangeReader, ensure, little_endian};

/// Members read from the central directory per batch.
const BATCH: usize = 50_000;
/// Size of the end record, and maximum size of the comment after it.
const END: usize = 22;
const COMMENT_MAX: u64 = 0xffff;
/// Placeholder for a value stored in the zip64 extra field.
const LARGE: u64 = 0xffff_ffff;
const MEMBER: &[u8] = b"PK\x03\x04";
const MISSING: &str = "missing central directory";

struct CentralDirectory {
    start: u64,
    end: u64,
    /// Bytes before the archive, such as a launcher script.
    before: u64,
    /// The number of members, which some writers let wrap at 16 bits.
    count: u64,
}

struct ZipEntry {
    start: u64,
    compressed_length: u64,
    length: u64,
    crc: u64,
    name_crc: u32,
    /// The compression method, or `None` if the member is encrypted.
    method: Option<u64>,
}

pub(crate) fn check(file: &mut RangeReader) -> ParseResult {
    let Some(CentralDirectory { start, end, before, count }) = directory(file)? else {
        file.leave_unchecked("archive is split into several files, or its offsets wrap at 4 GiB");
        return Ok(());
    };
    let mut found = 0_u64;
    // Bound the total size, because overlapping members could make the check run indefinitely.
    let mut next = start;
    let mut remaining = start;
    while next < end {
        let mut members = Vec::new();
        file.position = next;
        while file.position < end && members.len() < BATCH {
            members.push(ZipEntry::read(file)?);
        }
        next = file.position;
        found += members.len() as u64;
        members.sort_unstable_by_key(|it| it.start);
        for member in members {
            remaining = remaining.checked_sub(member.compressed_length).ok_or("members overlap")?;
            file.position = member.start.saturating_add(before);
            member.check(file)?;
        }
    }
    let is_counted = count == 0xffff || count as u16 == found as u16;
    ensure(next == end && is_counted, "invalid central directory")
}

/// Locates the central directory. Returns `None` if its offsets refer to other files or are
/// ambiguous.
fn directory(file: &mut RangeReader) -> ParseResult<Option<CentralDirectory>> {
    let tail = file.read_tail(file.length.min(END as u64 + COMMENT_MAX))?;
    let (at, record, behind) = (0..tail.len())
        .rev()
        .find_map(|at| {
            let record = tail.get(at..at + END).filter(|it| it.starts_with(b"PK\x05\x06"))?;
            Some((at, record, tail.get(at + END + little_endian(&record[20..]) as usize..)?))
        })
        .ok_or(MISSING)?;
    let mut end = file.length - (tail.len() - at) as u64;
    let [mut disk, mut count, mut length, mut offset] =
        [4..6, 10..12, 12..16, 16..20].map(|it| little_endian(&record[it]));
    if end >= 76 && file.matches_at(end - 20, b"PK\x06\x07") {
        file.position = end - 12;
        let offsets = [end - 76, file.read_uint(8)?];
        end = offsets.into_iter().find(|it| file.matches_at(*it, b"PK\x06\x06")).ok_or(MISSING)?;
        file.position = end;
        let record = file.read_bytes(56)?;
        [disk, count, length, offset] =
            [16..20, 32..40, 40..48, 48..56].map(|it| little_endian(&record[it]));
    }
    // This is the last part of a split archive.
    if disk > 0 {
        return Ok(None);
    }
    let start = end.checked_sub(length).ok_or(MISSING)?;
    let before = start.checked_sub(offset).ok_or("part of the archive is missing")?;
    // macOS has written large archives with offsets that wrap at 4 GiB. Such offsets are ambiguous,
    // so leave the archive unchecked.
    if before > 0 && before.is_multiple_of(LARGE + 1) {
        return Ok(None);
    }
    // Reject an end record that belongs to a nested archive, since the outer archive's end record
    // is then missing.
    let is_inner = before > 0 && (file.matches_at(0, MEMBER) || behind.iter().any(|it| *it != 0));
    ensure(!is_inner, MISSING)?;
    Ok(Some(CentralDirectory { start, end, before, count }))
}

impl ZipEntry {
    fn read(file: &mut RangeReader) -> ParseResult<Self> {
        let record = file.read_bytes(46)?;
        ensure(record.starts_with(b"PK\x01\x02"), "invalid central directory")?;
        let [flags, method, crc, name, extra, comment] =
            [8..10, 10..12, 16..20, 28..30, 30..32, 32..34].map(|it| little_endian(&record[it]));
        let name_crc = crc_of(&file.read_bytes(name)?);
        let extra = file.read_bytes(extra)?;
        file.skip(comment)?;
        let mut large = zip64_field(&extra).unwrap_or_default().chunks(8).map(little_endian);
        let [length, compressed_length, start] =
            [24..28, 20..24, 42..46].map(|it| match little_endian(&record[it]) {
                LARGE => large.next().unwrap_or(LARGE),
                number => number,
            });
        let method = (flags & 1 == 0).then_some(method);
        Ok(Self { start, compressed_length, length, crc, name_crc, method })
    }

    fn check(&self, file: &mut RangeReader) -> ParseResult {
        let header = file.read_bytes(30)?;
        ensure(
            header.starts_with(MEMBER),
            "a member is not at the offset given in the central directory",
        )?;
        let name = file.read_bytes(little_endian(&header[26..28]))?;
        ensure(
            crc_of(&name) == self.name_crc,
            "a member's name differs from the central directory",
        )?;
        file.skip(little_endian(&header[28..]))?;
        if !matches!(self.method, Some(0 | 8)) {
            file.leave_unchecked(match self.method {
                None => "a member is encrypted",
                Some(_) => "a member is neither stored nor deflated",
            });
            return file.skip(self.compressed_length);
        }
        let compressed = file.take(self.compressed_length);
        let mut bytes = CrcReader::<Box<dyn Read>>::new(match self.method {
            Some(8) if self.compressed_length > 0 => Box::new(DeflateDecoder::new(compressed)),
            _ => Box::new(compressed),
        });
        let found = (copy(&mut bytes, &mut sink())?, u64::from(bytes.crc().sum()));
        ensure(found == (self.length, self.crc), "member checksum mismatch")
    }
}

fn crc_of(bytes: &[u8]) -> u32 {
    let mut crc = Crc::new();
    crc.update(bytes);
    crc.sum()
}

/// Returns the zip64 extra field.
fn zip64_field(mut extra: &[u8]) -> Option<&[u8]> {
    loop {
        let (head, rest) = extra.split_at_checked(4)?;
        let (field, rest) = rest.split_at_checked(little_endian(&head[2..]) as usize)?;
        if little_endian(&head[..2]) == 1 {
            return Some(field);
        }
        extra = rest;
    }
}
