// SPDX-License-Identifier: Apache-2.0
//! Reads resident pages with positioned reads and verifies each against its checksum.
//!
//! On an async thread, a non-blocking read (`RWF_NOWAIT`) is tried first. Page cache hits stay on
//! that thread; only reads that need the disk go to the blocking pool.

use std::{fs::File, io::IoSliceMut, os::unix::fs::FileExt, sync::Arc};

use larder_core::{
    ByteRange, Extent, OpenFile, PageIndex, Result,
    checksum::BLOCK_SIZE,
    request::{self, Wait},
    unblock,
};
use rustix::io::Errno;

use crate::{
    buffer::Buffer,
    nowait,
    page_run::{PageRun, slice_length},
};

/// The result of verifying part of an extent.
#[derive(Debug)]
pub(crate) enum VerifyResult {
    /// Every page matches its checksum.
    Good,
    /// These pages are corrupt or unreadable.
    Bad(Vec<PageIndex>),
}

/// Distance in bytes between page cache residency probes.
const PROBE_STRIDE: usize = 128 << 10;
/// Bytes that are read and verified at a time, so that they are still in the CPU cache.
const VERIFY_STEP: u64 = 256 << 10;
/// The largest disk block size, to which direct I/O is aligned.
const ALIGNMENT: usize = 4096;

/// Verifies the complete pages `pages` of an extent. Returns `None` unless they are in the kernel's
/// page cache, so it does not wait for the disk.
pub(crate) fn verify_in_memory(extent: &Extent, pages: ByteRange) -> Option<VerifyResult> {
    verify_by(extent, pages, |offset, length, buffer| {
        nowait::fill(&extent.file, offset, &mut buffer[..length]).then_some(length)
    })
}

/// Verifies the complete pages `pages` of an extent, up to the first step with a corrupt one.
///
/// `read` gets an offset in the local file, a length, and a buffer of whole, aligned blocks. It
/// returns the number of bytes read, or `None` to end the verification without a result.
pub(crate) fn verify_by(
    extent: &Extent,
    pages: ByteRange,
    read: impl Fn(u64, usize, &mut [u8]) -> Option<usize>,
) -> Option<VerifyResult> {
    let mut buffer = vec![0; VERIFY_STEP.min(pages.length()) as usize + 2 * ALIGNMENT];
    let aligned = buffer.as_ptr().align_offset(ALIGNMENT);
    for start in (pages.start..pages.end).step_by(VERIFY_STEP as usize) {
        let step = ByteRange::new(start, pages.end.min(start + VERIFY_STEP));
        let length = slice_length(step);
        let bytes = &mut buffer[aligned..][..length.next_multiple_of(ALIGNMENT)];
        let filled = read(extent.offset + (start - extent.range.start), length, bytes)?;
        if let bad @ VerifyResult::Bad(_) = PageRun::of(extent, None).verify(step, &bytes[..filled])
        {
            return Some(bad);
        }
    }
    Some(VerifyResult::Good)
}

/// Estimates whether `part` of an extent is in the kernel's page cache, by probing a few offsets.
pub(crate) fn is_in_page_cache(extent: &Extent, part: ByteRange) -> bool {
    let from = |position: u64| extent.offset + (position - extent.range.start);
    let is_in_memory = |at| {
        let mut byte = [0];
        let probe = nowait::read(&extent.file, &mut [IoSliceMut::new(&mut byte)], at);
        probe != Err(Errno::AGAIN)
    };
    if part.is_empty() {
        return true;
    }
    let first = from(part.start);
    let last = from(part.end - 1);
    let is_one_block = first / BLOCK_SIZE == last / BLOCK_SIZE;
    (first..=last).step_by(PROBE_STRIDE).all(is_in_memory) && (is_one_block || is_in_memory(last))
}

/// Reads the complete pages `pages` (within `extent.range`) into `buffer` and verifies them. Disk
/// reads do not block the calling thread.
pub(crate) async fn load(
    extent: &Extent,
    pages: ByteRange,
    buffer: Buffer,
) -> Result<(Buffer, VerifyResult)> {
    let (buffer, filled) = load_unchecked(extent, pages, buffer).await?;
    let verdict = PageRun::of(extent, None).verify(pages, &buffer.as_ref()[..filled]);
    Ok((buffer, verdict))
}

/// Reads pages without verifying them, for callers that forward the checksums to the receiver. Also
/// returns the number of bytes read.
pub(crate) async fn load_unchecked(
    extent: &Extent,
    pages: ByteRange,
    mut buffer: Buffer,
) -> Result<(Buffer, usize)> {
    let offset = extent.offset + (pages.start - extent.range.start);
    let mut filled = 0;
    while filled < buffer.as_ref().len() {
        let slice = &mut buffer.as_mut_slice()[filled..];
        let mut slices = [IoSliceMut::new(slice)];
        let at = offset + filled as u64;
        match nowait::read(&extent.file, &mut slices, at) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(_) => {
                (buffer, filled) = load_blocking(&extent.file, buffer, filled, offset).await?;
                break;
            }
        }
    }
    Ok((buffer, filled))
}

async fn load_blocking(
    file: &Arc<OpenFile>,
    mut buffer: Buffer,
    filled: usize,
    offset: u64,
) -> Result<(Buffer, usize)> {
    let file = Arc::clone(file);
    let _waiting = request::wait(Wait::Disk);
    unblock(move || {
        let filled = read_to_end(&file, buffer.as_mut_slice(), filled, offset);
        (buffer, filled)
    })
    .await
}

/// Reads until `into` is full, the file ends or the disk fails, and returns the filled length. A
/// short read is not an error: the missing pages fail verification and are fetched again.
pub(crate) fn read_to_end(file: &File, into: &mut [u8], mut filled: usize, offset: u64) -> usize {
    while filled < into.len() {
        match file.read_at(&mut into[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => {
                tracing::warn!(%error, "cannot read cached page");
                break;
            }
        }
    }
    filled
}
