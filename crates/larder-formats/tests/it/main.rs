// SPDX-License-Identifier: Apache-2.0
//! Tests for damage that looks like a clean end of file, and for files that cannot be validated.

mod archives;
mod models;
mod streams;
mod tables;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::ready, stream};
use larder_core::{ByteRange, ErrorKind};
use larder_formats::CheckOutcome;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CheckResult {
    Intact,
    Unchecked,
    Broken,
}

async fn check(name: &str, bytes: &[u8]) -> CheckResult {
    let length = bytes.len() as u64;
    let bytes = Bytes::copy_from_slice(bytes);
    let fetch = move |range: ByteRange| {
        let part = bytes.slice(range.start as usize..range.end as usize);
        ready(Ok(stream::iter([Ok(part)]).boxed())).boxed()
    };
    match larder_formats::check(name, length, Box::new(fetch)).await {
        Ok(CheckOutcome::Intact) => CheckResult::Intact,
        Ok(CheckOutcome::Unchecked(_) | CheckOutcome::UnknownFormat) => CheckResult::Unchecked,
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
            CheckResult::Broken
        }
    }
}

/// Asserts that the file is intact, and that truncating it anywhere but at `boundaries` is
/// detected.
async fn assert_truncation_detected(name: &str, bytes: &[u8], boundaries: &[usize]) {
    assert_eq!(check(name, bytes).await, CheckResult::Intact, "{name}");
    for end in (1..bytes.len()).filter(|end| !boundaries.contains(end)) {
        assert_eq!(check(name, &bytes[..end]).await, CheckResult::Broken, "{name} cut at {end}");
    }
}

fn zeroed(bytes: &[u8], range: std::ops::Range<usize>) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[range].fill(0);
    bytes
}

#[tokio::test]
async fn a_format_without_a_decoder_is_unchecked() {
    for name in ["a.xz", "a.tar.bz2", "a.TXZ", "a.7z", "a.jpg", "README", "._a.parquet"] {
        assert_eq!(check(name, b"anything").await, CheckResult::Unchecked, "{name}");
    }
    for (name, start) in [("a.tar", &b"BZh9"[..]), ("a.tgz", b"\xfd7zXZ\0"), ("a.tar", b"\x80\x02")]
    {
        assert_eq!(check(name, start).await, CheckResult::Unchecked, "{name} {start:?}");
    }
}
