// SPDX-License-Identifier: Apache-2.0
//! Fuzzing harnesses for the format parsers. Each returns whether the input is an intact file.

#[cfg(test)]
#[path = "../../../fuzz/corpus.rs"]
mod corpus;

use std::{
    io::{Write, copy, sink},
    ops::ControlFlow,
    sync::LazyLock,
};

use bytes::Bytes;
use flate2::{Compression, Crc, bufread::MultiGzDecoder, write::GzEncoder};
use futures::{FutureExt, StreamExt, future::ready, stream};
use larder_core::ByteRange;
use tokio::runtime::{Builder, Runtime};

use crate::{
    CheckOutcome,
    compression::{self, GZIP, PZSTD, ZSTD},
    parquet::footer_length,
    reader::{ParseResult, RangeReader, WINDOW_MIN},
};

/// A read window that makes a small input arrive in many requests, as a large file does.
const SMALL_WINDOW: u64 = 61;
/// Maximum length of a fuzzed `.tar.zst`, so that its expansion is parsed well within a second.
const ZSTD_TAR_MAX: usize = 400;
const INTACT: Option<CheckOutcome> = Some(CheckOutcome::Intact);

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread().build().expect("a current-thread runtime can be built")
});

/// Parquet: an intact file has a footer within its bounds and a readable schema.
pub fn parquet(input: &[u8]) -> bool {
    let footer = footer_length(&input[input.len().saturating_sub(8)..], input.len() as u64);
    assert!(!footer.is_ok_and(|length| length + 12 > input.len() as u64));
    let columns = walk(input, WINDOW_MIN, crate::parquet::columns);
    let is_intact = needs_last_byte(crate::parquet::check, input);
    if is_intact {
        assert!(footer.is_ok());
        assert!(columns.err().is_none_or(|why| why.to_string().contains("too large")));
    }
    is_intact
}

/// ORC and Avro.
pub fn tables(input: &[u8]) -> bool {
    needs_last_byte(crate::tables::orc, input) | needs_last_byte(crate::tables::avro, input)
}

/// safetensors and NumPy: the header of an intact file accounts for every byte. The parser of model
/// headers asks only for bytes that it lacks.
pub fn tensors(input: &[u8]) -> bool {
    if let Ok(ControlFlow::Continue(needed)) = crate::model_tensors(input, u64::MAX) {
        assert!(needed > input.len() as u64);
    }
    [crate::tensors::safetensors, crate::tensors::numpy].into_iter().any(|check| {
        let is_intact = needs_last_byte(check, input);
        assert!(!is_intact || outcome_of(check, &[input, b"x"].concat()) != INTACT);
        is_intact
    })
}

/// gzip and zstd, compared with the decoders of flate2 and libzstd for whole streams.
pub fn compressed(input: &[u8]) -> bool {
    let gzip = outcome_of(compression::gzip, input);
    match copy(&mut MultiGzDecoder::new(input), &mut sink()) {
        Ok(_) => assert!(gzip == INTACT || input.windows(4).any(|it| it == b"BC\x02\0")),
        Err(error) => assert!(gzip.is_none() || input.ends_with(&[0]), "{error}"),
    }
    let zstd = outcome_of(compression::zstd, input);
    match zstd::stream::copy_decode(input, sink()) {
        Ok(()) => assert!(zstd.is_some() || input.starts_with(PZSTD)),
        Err(error) => assert!(zstd != INTACT || error.to_string().contains("memory"), "{error}"),
    }
    gzip == INTACT || zstd == INTACT
}

/// tar: compression does not change the result, and a corrupted header is detected. A header whose
/// checksum is eight spaces is first given a valid one.
pub fn tar(input: &[u8]) -> bool {
    if (input.starts_with(ZSTD) || input.starts_with(&PZSTD[..4])) && input.len() > ZSTD_TAR_MAX {
        return false;
    }
    let is_unsummed = |block: &[u8]| block.get(148..156) == Some(b"        ");
    let mut file = input.to_vec();
    for block in file.as_chunks_mut::<512>().0.iter_mut().filter(|it| is_unsummed(&it[..])) {
        let sum: u32 = block.iter().map(|byte| u32::from(*byte)).sum();
        block[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    }
    let outcome = outcome_of(crate::tar::by_name, &file);
    if input.len() >= 512 && is_unsummed(input) {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
        let gzip = encoder.write_all(&file).and_then(|()| encoder.finish()).expect("in memory");
        assert_eq!(outcome_of(crate::tar::by_content, &gzip), outcome, "gzip changes the result");
        if outcome == INTACT && ![GZIP, ZSTD, b"PK", b"P*"].iter().any(|it| file.starts_with(it)) {
            file[100] ^= 1;
            assert_ne!(
                outcome_of(crate::tar::by_name, &file),
                INTACT,
                "a corrupted header went undetected"
            );
        }
    }
    outcome == INTACT
}

/// zip: an archive nested in another neither invalidates the outer one nor masks its truncation.
pub fn zip(input: &[u8]) -> bool {
    if outcome_of(crate::zip::check, input) != INTACT {
        return false;
    }
    let mut crc = Crc::new();
    crc.update(input);
    let numbers = [crc.sum(), input.len() as u32, input.len() as u32, 1].map(u32::to_le_bytes);
    let fields = [&[20, 0, 0, 0, 0, 0, 0, 0, 0, 0], numbers.as_flattened()].concat();
    let member = [b"PK\x03\x04", &fields[..], b"a", input].concat();
    let directory = [b"PK\x01\x02\x14\0", &fields[..], &[0; 14], b"a"].concat();
    let position = [directory.len() as u32, member.len() as u32].map(u32::to_le_bytes);
    let end = [b"PK\x05\x06\0\0\0\0\x01\0\x01\0", position.as_flattened(), b"\0\0"].concat();
    let mut outer = [&member[..], &directory, &end].concat();
    assert_eq!(outcome_of(crate::zip::check, &outer), INTACT);
    assert_ne!(
        outcome_of(crate::zip::check, &member),
        INTACT,
        "a missing central directory went undetected"
    );
    outer[member.len() - 1] ^= 1;
    assert_eq!(outcome_of(crate::zip::check, &outer), None, "a corrupted member went undetected");
    true
}

/// Returns whether the file is intact and, if so, asserts that dropping its last byte is detected.
fn needs_last_byte(check: fn(&mut RangeReader) -> ParseResult, file: &[u8]) -> bool {
    let is_intact = outcome_of(check, file) == INTACT;
    assert!(
        !is_intact || outcome_of(check, &file[..file.len() - 1]) != INTACT,
        "a truncated file went undetected"
    );
    is_intact
}

/// Returns a parser's outcome, or `None` for damage. Asserts that it does not depend on the read
/// window.
fn outcome_of(check: fn(&mut RangeReader) -> ParseResult, file: &[u8]) -> Option<CheckOutcome> {
    let [whole, in_pieces] = [WINDOW_MIN, SMALL_WINDOW]
        .map(|window| walk(file, window, |file| check(file).map(|()| file.outcome())).ok());
    assert_eq!(whole, in_pieces, "the result depends on the read window");
    whole
}

/// Runs a parser on this thread, and asserts that it never reads past the end of the file.
fn walk<T>(file: &[u8], window: u64, walker: impl FnOnce(&mut RangeReader) -> T) -> T {
    let length = file.len() as u64;
    let bytes = Bytes::copy_from_slice(file);
    let fetch = move |range: ByteRange| {
        assert!(!range.is_empty() && range.end <= length, "requested {range} of {length} bytes");
        let part = bytes.slice(range.start as usize..range.end as usize);
        ready(Ok(stream::iter([Ok(part)]).boxed())).boxed()
    };
    let _context = RUNTIME.enter();
    let (mut file, _waiting) = RangeReader::new(length, Box::new(fetch), window);
    walker(&mut file)
}

#[test]
fn the_corpus_passes() {
    corpus::replay("parquet", parquet);
    corpus::replay("tables", tables);
    corpus::replay("tensors", tensors);
    corpus::replay("compressed", compressed);
    corpus::replay("tar", tar);
    corpus::replay("zip", zip);
}
