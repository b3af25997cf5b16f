// SPDX-License-Identifier: Apache-2.0
//! Compares content with the ETag of a multipart upload, which is the MD5 of its parts' MD5s.
//!
//! The ETag tells the number of parts but not their size, so the sizes of common tools are tried.
//! A match proves that the content is the same. A mismatch proves nothing.

use larder_core::FileStatus;
use md5::{Digest as _, Md5};

use super::checksums::{has_plain_etag, is_md5};

/// Default part sizes in MiB: of the AWS SDKs (5), the AWS CLI (8, doubled for huge files), s3cmd
/// (15), s5cmd (50) and the Hadoop connector (64, earlier 100).
const PART_SIZES_MIB: [u64; 12] = [5, 8, 15, 16, 32, 50, 64, 100, 128, 256, 512, 1024];

/// Computes the ETag that some content has for each part size that fits an object.
pub(super) struct MultipartEtagVerifier {
    expected: u128,
    candidates: Vec<PartHasher>,
}

/// The ETag of the bytes so far, for one part size.
struct PartHasher {
    part_size: u64,
    /// The number of bytes that `part` has.
    filled: u64,
    part: Md5,
    all_parts: Md5,
}

impl MultipartEtagVerifier {
    /// Returns `None` unless the object has a multipart ETag that a common part size can produce.
    pub(super) fn of(status: &FileStatus) -> Option<Self> {
        let (digest, parts) = status.version.as_str().split_once('-')?;
        let parts: u64 = parts.parse().ok()?;
        if !is_md5(digest) || !has_plain_etag(status) {
            return None;
        }
        let sizes = PART_SIZES_MIB.into_iter().map(|it| it << 20);
        let fitting = sizes.filter(|size| status.length.div_ceil(*size) == parts);
        let mut candidates: Vec<_> = fitting.map(PartHasher::new).collect();
        if parts == 1 {
            // All sizes give the same result.
            candidates.truncate(1);
        }
        let expected = u128::from_str_radix(digest, 16).ok()?;
        (!candidates.is_empty()).then_some(Self { expected, candidates })
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        for candidate in &mut self.candidates {
            candidate.update(bytes);
        }
    }

    /// Returns whether the content has the object's ETag.
    pub(super) fn verify(self) -> bool {
        self.candidates.into_iter().any(|candidate| candidate.finish() == self.expected)
    }
}

impl PartHasher {
    fn new(part_size: u64) -> Self {
        Self { part_size, filled: 0, part: Md5::new(), all_parts: Md5::new() }
    }

    fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = usize::try_from(self.part_size - self.filled).unwrap_or(usize::MAX);
            let (head, rest) = bytes.split_at(room.min(bytes.len()));
            self.part.update(head);
            self.filled += head.len() as u64;
            if self.filled == self.part_size {
                self.end_part();
            }
            bytes = rest;
        }
    }

    fn end_part(&mut self) {
        self.all_parts.update(self.part.finalize_reset());
        self.filled = 0;
    }

    fn finish(mut self) -> u128 {
        if self.filled > 0 {
            self.end_part();
        }
        u128::from_be_bytes(self.all_parts.finalize().into())
    }
}
