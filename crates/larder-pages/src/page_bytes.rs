// SPDX-License-Identifier: Apache-2.0
//! The data of a page to be cached, as a list of the slices in which it arrived.
//!
//! A page consists of slices of the backing store's response chunks, which are shared with readers.
//! The slices are written with one vectored write, because concatenating them would cost a copy.

use bytes::Bytes;
use larder_core::{checksum::crc32c_of_parts, crc32c};

/// The data of one page, as consecutive slices.
#[derive(Debug, Clone, Default)]
pub struct PageBytes(Vec<Bytes>);

impl PageBytes {
    /// Appends a slice.
    pub fn push(&mut self, part: Bytes) {
        self.0.push(part);
    }

    /// Returns the total length in bytes.
    pub fn length(&self) -> u64 {
        self.0.iter().map(|part| part.len() as u64).sum()
    }

    /// Returns the slices in order.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|part| &part[..])
    }

    /// Computes the CRC-32C of the page.
    pub fn checksum(&self) -> u32 {
        match &self.0[..] {
            [whole] => crc32c(whole),
            _ => crc32c_of_parts(self.parts()),
        }
    }
}

impl From<Bytes> for PageBytes {
    fn from(bytes: Bytes) -> Self {
        Self(vec![bytes])
    }
}
