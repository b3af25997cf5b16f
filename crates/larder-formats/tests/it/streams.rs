// SPDX-License-Identifier: Apache-2.0
//! gzip and zstd.

use std::io::Write;

use flate2::{Compression, write::GzEncoder};

use crate::{
    CheckResult::{Broken, Intact, Unchecked},
    assert_truncation_detected, check, zeroed,
};

const TEXT: &[u8] = b"one line\nand another line\nand one more line\n";

pub(crate) fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder
        .write_all(content)
        .and_then(|()| encoder.finish())
        .expect("writing to memory cannot fail")
}

#[tokio::test]
async fn zeroed_gzip_members_are_detected() {
    let one = gzip(TEXT).len();
    let three = gzip(TEXT).repeat(3);
    assert_truncation_detected("a.gz", &three, &[one, 2 * one]).await;
    assert_eq!(check("a.gz", &zeroed(&three, one..2 * one)).await, Broken);
    assert_eq!(check("a.gz", &zeroed(&three, 2 * one..3 * one)).await, Unchecked);
    // The last three bytes of the length are zeros anyway.
    for start in 2 * one + 1..3 * one - 3 {
        assert_eq!(check("a.gz", &zeroed(&three, start..3 * one)).await, Broken, "{start}");
    }
    assert_eq!(check("a.gz", &[&three[..], b"x"].concat()).await, Broken);
    let padded = [&three[..], &vec![0; 10_240 - three.len()]].concat();
    assert_eq!(check("a.gz", &padded).await, Intact);
}

#[tokio::test]
async fn zstd_frames_that_are_missing_or_skipped_are_not_intact() {
    let frame = zstd::encode_all(TEXT, 1).expect("writing to memory cannot fail");
    assert_truncation_detected("a.zst", &frame.repeat(2), &[frame.len()]).await;
    assert_eq!(check("a.zst", &[&frame[..], &[0; 64]].concat()).await, Broken);
    let length = (frame.len() as u32).to_le_bytes();
    let announced = [b"\x50\x2a\x4d\x18\x04\0\0\0", &length[..], &frame].concat();
    assert_truncation_detected("a.zst", &announced.repeat(2), &[announced.len()]).await;
    assert_eq!(check("a.zst", b"\x5e\x2a\x4d\x18\x01\0\0\0x").await, Unchecked);
    // Dictionary 7, then a window of 2 GiB; each with one raw block.
    for header in [&b"\x01\x00\x07"[..], b"\x00\xa8"] {
        let frame = [b"\x28\xb5\x2f\xfd", header, b"\x09\0\0x"].concat();
        for name in ["a.zst", "a.tar.zst"] {
            assert_eq!(check(name, &frame).await, Unchecked);
            assert_eq!(check(name, &frame[..frame.len() - 1]).await, Broken);
        }
    }
}
