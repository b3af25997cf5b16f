// SPDX-License-Identifier: Apache-2.0
//! The data that a row reads, and its division into reads. No I/O.

use std::sync::Arc;

use larder_core::{ByteRange, FileStatus, PAGE_SIZE, Path, RangeSpec, SEGMENT_SIZE};

/// The most files in a sample.
const FILES_MAX: u64 = 100_000;
/// The smallest size that a file is split into.
const CHUNK_BYTES_MIN: u64 = 1 << 20;
/// The space that the smallest file counts as.
const FILE_BYTES_MIN: u64 = 4 << 10;

/// One version of a file.
#[derive(Debug)]
pub(super) struct SampledFile {
    pub(super) path: Path,
    pub(super) status: FileStatus,
}

/// A range of a file.
#[derive(Debug, Clone)]
pub(super) struct Chunk {
    pub(super) file: Arc<SampledFile>,
    pub(super) range: ByteRange,
}

/// The most that a sample may hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SampleBounds {
    pub(super) bytes: u64,
    pub(super) files: u64,
}

/// A bounded set of files, of which the last may be partial.
#[derive(Debug, Clone)]
pub(super) struct Sample {
    files: Vec<Chunk>,
    remaining: SampleBounds,
}

impl Chunk {
    /// Returns the range as a client would request it.
    pub(super) fn span(&self) -> RangeSpec {
        let is_whole = self.range.length() == self.file.status.length;
        if is_whole { RangeSpec::All } else { RangeSpec::Range(self.range) }
    }
}

impl SampleBounds {
    pub(super) fn of_bytes(bytes: u64) -> Self {
        Self { bytes, files: FILES_MAX }
    }

    pub(super) fn min(self, other: Self) -> Self {
        Self { bytes: self.bytes.min(other.bytes), files: self.files.min(other.files) }
    }

    pub(super) fn is_zero(self) -> bool {
        self.bytes == 0 || self.files == 0
    }
}

impl Sample {
    pub(super) fn new(bounds: SampleBounds) -> Self {
        Self { files: Vec::new(), remaining: bounds }
    }

    /// Adds as much of a file as fits. That is its end, where no read-ahead can leave the sample.
    pub(super) fn add(&mut self, file: &Arc<SampledFile>) {
        if self.is_full() {
            return;
        }
        let length = file.status.length;
        let start = length.saturating_sub(self.remaining.bytes).next_multiple_of(PAGE_SIZE);
        // A short read at the end of a file would cause a footer prefetch.
        if start == 0 || length.saturating_sub(start) >= CHUNK_BYTES_MIN / 2 {
            self.files.push(Chunk { file: Arc::clone(file), range: ByteRange::new(start, length) });
        }
        self.remaining.bytes = self.remaining.bytes.saturating_sub(length.max(FILE_BYTES_MIN));
        self.remaining.files -= 1;
    }

    pub(super) fn is_full(&self) -> bool {
        self.remaining.is_zero()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn file_count(&self) -> u64 {
        self.files.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        total_bytes(&self.files)
    }

    /// Splits the sample into aligned reads: long enough to hide the store's latency, and if
    /// possible at least two for each reader.
    pub(super) fn chunks(&self, readers: usize) -> Vec<Chunk> {
        let share = self.bytes() / (2 * readers as u64);
        let size: u64 = 1 << share.clamp(CHUNK_BYTES_MIN, SEGMENT_SIZE).ilog2();
        let mut chunks = Vec::new();
        for Chunk { file, range } in &self.files {
            let mut start = range.start;
            while start < range.end {
                let boundary = (start / size + 1) * size;
                let is_last = boundary + CHUNK_BYTES_MIN / 2 > range.end;
                let end = if is_last { range.end } else { boundary };
                chunks.push(Chunk { file: Arc::clone(file), range: ByteRange::new(start, end) });
                start = end;
            }
        }
        chunks
    }
}

pub(super) fn total_bytes(chunks: &[Chunk]) -> u64 {
    chunks.iter().map(|it| it.range.length()).sum()
}
