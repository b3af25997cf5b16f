// SPDX-License-Identifier: Apache-2.0
//! The last eight bytes of a Parquet file.

/// The length of the footer of a file that has `length` bytes and ends so.
///
/// # Errors
/// Why it can have none.
pub fn length(end: &[u8], length: u64) -> Result<u64, &'static str> {
    let [.., a, b, c, d, b'P', b'A', b'R', b'1' | b'E'] = *end else {
        return Err("it does not end with PAR1");
    };
    Some(u32::from_le_bytes([a, b, c, d]).into())
        .filter(|it| it + 12 <= length)
        .ok_or("its footer is longer than it")
}
