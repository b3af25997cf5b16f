// SPDX-License-Identifier: Apache-2.0
//! zip and zip64: a record at the end names a directory, which names members with checksums.

use std::io::{Read, copy, sink};

use flate2::{Crc, CrcReader, bufread::DeflateDecoder};

use crate::ranges::{Ranges, Verdict, holds, little};

/// Members that are taken from the directory at once.
const BATCH: usize = 50_000;
/// Bytes of the last record, and of the comment behind it at most.
const END: usize = 22;
const COMMENT_MAX: u64 = 0xffff;
/// Stands for a number that needs 64 bits.
const LARGE: u64 = 0xffff_ffff;
const MEMBER: &[u8] = b"PK\x03\x04";
const MISSING: &str = "the directory that ends it is missing";

struct Directory {
    start: u64,
    end: u64,
    /// Bytes before the archive, such as a script that runs it.
    before: u64,
    /// The number of its members, which some writers let wrap at 16 bits.
    count: u64,
}

struct Member {
    start: u64,
    packed_length: u64,
    length: u64,
    crc: u64,
    name_crc: u32,
    /// `None`: it is encrypted.
    method: Option<u64>,
}

pub(crate) fn check(file: &mut Ranges) -> Verdict {
    let Some(Directory { start, end, before, count }) = directory(file)? else {
        file.leave_unchecked("it is split into several files, or its offsets wrap at 4 GiB");
        return Ok(());
    };
    let mut found = 0_u64;
    // Members that overlap would be read without end.
    let (mut next, mut room) = (start, start);
    while next < end {
        let mut members = Vec::new();
        file.at = next;
        while file.at < end && members.len() < BATCH {
            members.push(Member::read(file)?);
        }
        next = file.at;
        found += members.len() as u64;
        members.sort_unstable_by_key(|it| it.start);
        for member in members {
            room = room.checked_sub(member.packed_length).ok_or("its members overlap")?;
            file.at = member.start.saturating_add(before);
            member.check(file)?;
        }
    }
    let is_counted = count == 0xffff || count as u16 == found as u16;
    holds(next == end && is_counted, "its directory is damaged")
}

/// `None` where the places that it names are not in this file, or not known.
fn directory(file: &mut Ranges) -> Verdict<Option<Directory>> {
    let tail = file.last(file.length.min(END as u64 + COMMENT_MAX))?;
    let (at, record, behind) = (0..tail.len())
        .rev()
        .find_map(|at| {
            let record = tail.get(at..at + END).filter(|it| it.starts_with(b"PK\x05\x06"))?;
            Some((at, record, tail.get(at + END + little(&record[20..]) as usize..)?))
        })
        .ok_or(MISSING)?;
    let mut end = file.length - (tail.len() - at) as u64;
    let [mut disk, mut count, mut length, mut offset] =
        [4..6, 10..12, 12..16, 16..20].map(|it| little(&record[it]));
    if end >= 76 && file.has(end - 20, b"PK\x06\x07") {
        file.at = end - 12;
        let places = [end - 76, file.number(8)?];
        end = places.into_iter().find(|it| file.has(*it, b"PK\x06\x06")).ok_or(MISSING)?;
        file.at = end;
        let record = file.next(56)?;
        [disk, count, length, offset] =
            [16..20, 32..40, 40..48, 48..56].map(|it| little(&record[it]));
    }
    // The last one of several files.
    if disk > 0 {
        return Ok(None);
    }
    let start = end.checked_sub(length).ok_or(MISSING)?;
    let before = start.checked_sub(offset).ok_or("some of its bytes are missing")?;
    // macOS has written large archives with numbers that begin again at 4 GiB.
    if before > 0 && before.is_multiple_of(LARGE + 1) {
        return Ok(None);
    }
    // The end of a member that is an archive itself.
    let is_inner = before > 0 && (file.has(0, MEMBER) || behind.iter().any(|it| *it != 0));
    holds(!is_inner, MISSING)?;
    Ok(Some(Directory { start, end, before, count }))
}

impl Member {
    fn read(file: &mut Ranges) -> Verdict<Self> {
        let record = file.next(46)?;
        holds(record.starts_with(b"PK\x01\x02"), "its directory is damaged")?;
        let [flags, method, crc, name, extra, comment] =
            [8..10, 10..12, 16..20, 28..30, 30..32, 32..34].map(|it| little(&record[it]));
        let name_crc = crc_of(&file.next(name)?);
        let extra = file.next(extra)?;
        file.skip(comment)?;
        let mut large = large_numbers(&extra).unwrap_or_default().chunks(8).map(little);
        let [length, packed_length, start] =
            [24..28, 20..24, 42..46].map(|it| match little(&record[it]) {
                LARGE => large.next().unwrap_or(LARGE),
                number => number,
            });
        let method = (flags & 1 == 0).then_some(method);
        Ok(Self { start, packed_length, length, crc, name_crc, method })
    }

    fn check(&self, file: &mut Ranges) -> Verdict {
        let header = file.next(30)?;
        holds(header.starts_with(MEMBER), "a member is not where its directory says")?;
        let name = file.next(little(&header[26..28]))?;
        holds(crc_of(&name) == self.name_crc, "a member has another name than in its directory")?;
        file.skip(little(&header[28..]))?;
        if !matches!(self.method, Some(0 | 8)) {
            file.leave_unchecked(match self.method {
                None => "a member is encrypted",
                Some(_) => "a member is neither stored nor deflated",
            });
            return file.skip(self.packed_length);
        }
        let packed = file.take(self.packed_length);
        let mut bytes = CrcReader::<Box<dyn Read>>::new(match self.method {
            Some(8) if self.packed_length > 0 => Box::new(DeflateDecoder::new(packed)),
            _ => Box::new(packed),
        });
        let found = (copy(&mut bytes, &mut sink())?, u64::from(bytes.crc().sum()));
        holds(found == (self.length, self.crc), "a member does not fit its checksum")
    }
}

fn crc_of(bytes: &[u8]) -> u32 {
    let mut crc = Crc::new();
    crc.update(bytes);
    crc.sum()
}

/// The extra field of zip64.
fn large_numbers(mut extra: &[u8]) -> Option<&[u8]> {
    loop {
        let (head, rest) = extra.split_at_checked(4)?;
        let (field, rest) = rest.split_at_checked(little(&head[2..]) as usize)?;
        if little(&head[..2]) == 1 {
            return Some(field);
        }
        extra = rest;
    }
}
