// SPDX-License-Identifier: Apache-2.0
//! Larder's checksum: CRC-32C (Castagnoli, RFC 3720 appendix B.4), computed when a page is cached
//! and verified on every read. Uses hardware instructions when available.
//!
//! Each page has one checksum. To avoid verifying 32 KiB for every repeated small read,
//! [`BlockChecksums`] holds a checksum per block. The page checksum is derived from the block
//! checksums, so a single pass verifies both.

#[cfg(target_arch = "x86_64")]
mod prefetch;

use crc_fast::{CrcAlgorithm, Digest, checksum};

use crate::PAGE_SIZE;

/// The block size: the smallest part of a page that can be verified on its own.
pub const BLOCK_SIZE: u64 = 4 << 10;

/// The number of blocks in a full page.
const PAGE_BLOCKS: usize = (PAGE_SIZE / BLOCK_SIZE) as usize;

/// The polynomial of CRC-32C, bits reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The polynomial 1, bits reflected.
const ONE: u32 = 1 << 31;

/// Lookup tables, one for each byte of a CRC, that shift the CRC past one block of data.
static BLOCK_SHIFT_TABLES: [[u32; 256]; 4] = block_shift_tables();

/// CRC-32C of each block of one page, the last of which may be shorter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockChecksums {
    page: u32,
    blocks: [u32; PAGE_BLOCKS],
}

impl BlockChecksums {
    /// Computes the block checksums of `page`, which must be 1 to 32,768 bytes long.
    pub fn compute(page: &[u8]) -> Self {
        let mut sums = Self { page: 0, blocks: [0; PAGE_BLOCKS] };
        for (sum, block) in sums.blocks.iter_mut().zip(page.chunks(BLOCK_SIZE as usize)) {
            *sum = crc32c(block);
            sums.page = combine(sums.page, *sum, block.len() as u64);
        }
        sums
    }

    /// Returns the checksum of the entire page.
    pub fn page(&self) -> u32 {
        self.page
    }

    /// Returns the checksum of the block with index `at`.
    pub fn block(&self, at: usize) -> Option<u32> {
        self.blocks.get(at).copied()
    }
}

/// CRC-32C of `bytes`.
pub fn crc32c(bytes: &[u8]) -> u32 {
    low_half(checksum(CrcAlgorithm::Crc32Iscsi, bytes))
}

/// Extends the CRC-32C `front` (0 for no data) with `block`, which is at most [`BLOCK_SIZE`] bytes
/// that were just copied. Meanwhile, prefetches the memory at address `next` into the CPU cache for
/// the next copy.
pub fn crc32c_with_prefetch(front: u32, block: &[u8], next: usize) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if let Ok(block) = block.try_into()
        && let Some(sum) = prefetch::extend(front, block, next)
    {
        return sum;
    }
    let _ = next;
    combine(front, crc32c(block), block.len() as u64)
}

/// CRC-32C of the concatenation of `parts`.
pub fn crc32c_of_parts<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    for part in parts {
        digest.update(part);
    }
    low_half(digest.finalize())
}

/// Combines the checksums of two adjacent buffers. `back_length` is the length of the second buffer
/// in bytes.
fn combine(front: u32, back: u32, back_length: u64) -> u32 {
    let shifted = if back_length == BLOCK_SIZE {
        let bytes = front.to_le_bytes().into_iter().zip(&BLOCK_SHIFT_TABLES);
        bytes.fold(0, |shifted, (byte, table)| shifted ^ table[byte as usize])
    } else {
        multiply(power_of_x(8 * back_length), front)
    };
    shifted ^ back
}

const fn block_shift_tables() -> [[u32; 256]; 4] {
    let factor = power_of_x(8 * BLOCK_SIZE);
    let mut tables = [[0; 256]; 4];
    let mut byte = 0;
    while byte < 4 {
        let mut value = 0;
        while value < 256 {
            tables[byte][value] = multiply(factor, (value as u32) << (8 * byte));
            value += 1;
        }
        byte += 1;
    }
    tables
}

/// Multiplies two polynomials modulo the CRC-32C polynomial.
const fn multiply(a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    let mut bit = ONE;
    while bit != 0 {
        if a & bit != 0 {
            product ^= b;
        }
        b = if b & 1 == 1 { (b >> 1) ^ POLYNOMIAL } else { b >> 1 };
        bit >>= 1;
    }
    product
}

/// Returns x raised to `exponent`, modulo the CRC-32C polynomial.
const fn power_of_x(mut exponent: u64) -> u32 {
    let mut power = ONE;
    let mut square = ONE >> 1;
    while exponent > 0 {
        if exponent & 1 == 1 {
            power = multiply(power, square);
        }
        square = multiply(square, square);
        exponent >>= 1;
    }
    power
}

fn low_half(sum: u64) -> u32 {
    u32::try_from(sum & 0xffff_ffff).expect("masked to 32 bits")
}

#[cfg(test)]
mod tests {
    use super::{BLOCK_SIZE, BlockChecksums, crc32c, crc32c_of_parts, crc32c_with_prefetch};

    /// The test vectors of RFC 3720 appendix B.4.
    #[test]
    fn rfc_3720_vectors() {
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa);
        assert_eq!(crc32c(&[0xff; 32]), 0x62a8_ab43);
        let ascending: Vec<u8> = (0..32).collect();
        assert_eq!(crc32c(&ascending), 0x46dd_794e);
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
    }
    #[test]
    fn checksum_of_parts_equals_checksum_of_concatenation() {
        let bytes: Vec<u8> = (0..=255).cycle().take(70_000).collect();
        for cut in [0, 1, 7, 4096, 69_999] {
            let (front, back) = bytes.split_at(cut);
            assert_eq!(crc32c_of_parts([front, back]), crc32c(&bytes), "cut at {cut}");
        }
        assert_eq!(crc32c_of_parts([]), crc32c(&[]));
    }

    #[test]
    fn prefetching_does_not_affect_the_checksum() {
        let bytes: Vec<u8> = (0..9000_u32).map(|at| (at.wrapping_mul(at) >> 5) as u8).collect();
        for (start, end) in [(0, 0), (0, 1), (1, 4096), (0, 4096), (3, 4099), (4000, 8096)] {
            for next in [0, bytes.as_ptr().addr() + 5000, usize::MAX - 100] {
                let sum = crc32c_with_prefetch(crc32c(&bytes[..start]), &bytes[start..end], next);
                assert_eq!(sum, crc32c(&bytes[..end]), "{start}..{end}");
            }
        }
    }

    #[test]
    fn page_checksum_is_derived_from_block_checksums() {
        let bytes: Vec<u8> = (0..32_768_u32).map(|at| (at.wrapping_mul(at) >> 7) as u8).collect();
        for length in [1, 4095, 4096, 4097, 8192, 20_000, 32_767, 32_768] {
            let page = &bytes[..length];
            let sums = BlockChecksums::compute(page);
            assert_eq!(sums.page(), crc32c(page), "{length} bytes");
            for (at, block) in page.chunks(BLOCK_SIZE as usize).enumerate() {
                assert_eq!(sums.block(at), Some(crc32c(block)), "block {at} of {length} bytes");
            }
        }
        assert_eq!(BlockChecksums::compute(&bytes).block(8), None);
    }
}
