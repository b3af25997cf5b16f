// SPDX-License-Identifier: Apache-2.0
//! tar and zip.

use flate2::Crc;

use crate::{
    CheckResult::{Broken, Intact, Unchecked},
    assert_truncation_detected, check,
    streams::gzip,
    zeroed,
};

const BLOCK: usize = 512;

/// Builds a tar header of type `kind`, followed by `blocks` data blocks.
fn member(kind: u8, blocks: usize) -> Vec<u8> {
    let mut header = vec![0; BLOCK];
    header[0] = b'a';
    header[124..135].copy_from_slice(format!("{:011o}", blocks * BLOCK).as_bytes());
    header[148..156].fill(b' ');
    header[156] = kind;
    let sum: u32 = header.iter().map(|it| u32::from(*it)).sum();
    header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    [header, vec![b'x'; blocks * BLOCK]].concat()
}

/// Terminates an archive and pads it to records of `record` blocks.
fn terminated(mut members: Vec<u8>, record: usize) -> Vec<u8> {
    members.resize((members.len() + 2 * BLOCK).next_multiple_of(record * BLOCK), 0);
    members
}

#[tokio::test]
async fn a_tar_needs_both_end_blocks_and_may_be_padded_or_joined() {
    let members = member(b'0', 1).repeat(2);
    assert_truncation_detected("a.tar", &terminated(members.clone(), 1), &[]).await;
    assert_eq!(check("a.tgz", &gzip(&members)).await, Broken);
    for record in [1, 20, 126, 2_048] {
        assert_eq!(check("a.tar", &terminated(members.clone(), record)).await, Intact, "{record}");
    }
    for record in [1, 20] {
        assert_eq!(check("a.tar", &terminated(members.clone(), record).repeat(2)).await, Intact);
    }
    assert_eq!(check("a.tar", &terminated(member(b'L', 1), 20)).await, Broken);
    for rest in [&b"signature"[..], &[b'x'; 700]] {
        assert_eq!(
            check("a.tar", &[&terminated(members.clone(), 20), rest].concat()).await,
            Unchecked
        );
    }
}

#[tokio::test]
async fn zeros_within_a_tar_are_not_its_end() {
    // Headers are at blocks 0, 31, 62 and 93.
    let tar = terminated(member(b'0', 30).repeat(4), 20);
    for (blocks, expected) in [
        (40..140, Broken),
        (62..140, Unchecked),
        (24..40, Broken),
        (88..96, Broken),
        (31..62, Unchecked),
        (31..32, Broken),
    ] {
        let damaged = zeroed(&tar, blocks.start * BLOCK..blocks.end * BLOCK);
        assert_eq!(check("a.tar", &damaged).await, expected, "{blocks:?}");
        assert_eq!(check("a.tar.gz", &gzip(&damaged)).await, expected, "{blocks:?}");
    }
    let empty_files = terminated(member(b'0', 0).repeat(3), 20);
    assert_eq!(check("a.tar", &zeroed(&empty_files, BLOCK..2 * BLOCK)).await, Broken);
}

/// Builds an archive with one uncompressed member, `a`.
fn zip(flags: u8, method: u8) -> Vec<u8> {
    let mut crc = Crc::new();
    crc.update(b"content");
    let numbers = [crc.sum(), 7, 7, 1].map(u32::to_le_bytes).concat();
    let fields = [&[20, 0, flags, 0, method, 0, 0, 0, 0, 0], &numbers[..]].concat();
    let local = [b"PK\x03\x04", &fields[..], b"a", b"content"].concat();
    let central = [b"PK\x01\x02\x14\0", &fields[..], &[0; 14], b"a"].concat();
    let position = [central.len() as u32, local.len() as u32].map(u32::to_le_bytes).concat();
    [&local[..], &central, b"PK\x05\x06\0\0\0\0\x01\0\x01\0", &position, b"\0\0"].concat()
}

#[tokio::test]
async fn a_zip_is_intact_only_if_each_member_was_verified() {
    let plain = zip(0, 0);
    assert_truncation_detected("a.zip", &plain, &[]).await;
    assert_eq!(check("a.zip", &zip(1, 0)).await, Unchecked);
    assert_eq!(check("a.zip", &zip(0, 14)).await, Unchecked);
    let changed = |at: usize, byte| [&plain[..at], &[byte], &plain[at + 1..]].concat();
    let name = 30;
    let content = 31;
    let disk = plain.len() - 18;
    let count = plain.len() - 12;
    for at in [name, content, count] {
        assert_eq!(check("a.zip", &changed(at, 2)).await, Broken, "{at}");
    }
    assert_eq!(check("a.zip", &changed(disk, 2)).await, Unchecked);
    let script = [b"#!/bin/sh\n", &plain[..]].concat();
    assert_eq!(check("a.jar", &script).await, Intact);
    assert_eq!(check("a.jar", &zeroed(&script, script.len() - 10..script.len())).await, Broken);
}
