// SPDX-License-Identifier: Apache-2.0
//! Locates the tensors of a safetensors or GGUF file. The format is recognized by the first bytes.
//!
//! The header is untrusted. Nothing is allocated for a count or length that it merely declares.

use std::ops::ControlFlow;

use crate::{
    reader::little_endian,
    tensors::{HEADER_MAX, for_each_tensor},
};

const TENSORS_MAX: usize = 1 << 16;
const TOO_MANY: &str = "too many tensors";
const GGUF: &[u8] = b"GGUF";
/// The alignment of the tensor data, unless the key `general.alignment` gives another.
const GGUF_ALIGNMENT: u64 = 32;
/// The GGUF value types whose size is not fixed.
const GGUF_STRING: u64 = 8;
const GGUF_ARRAY: u64 = 9;
/// Maximum nesting of GGUF arrays.
const DEPTH_MAX: usize = 8;

/// The name and file offset of each tensor.
type Tensors = Vec<(String, u64)>;

/// Why parsing ended early.
enum Stop {
    /// The header extends at least to this offset.
    Incomplete(u64),
    Invalid(&'static str),
}

/// Parses `start`, the first bytes of a file of `length` bytes. Returns `Break` with the name and
/// file offset of each tensor, or `Continue` with the least number of bytes needed to go on.
///
/// # Errors
/// The reason why this is not a valid header.
pub fn model_tensors(start: &[u8], length: u64) -> Result<ControlFlow<Tensors, u64>, &'static str> {
    let mut header = Header { bytes: start, position: 0, is_big_endian: false };
    let parsed = if start.starts_with(GGUF) { gguf(&mut header) } else { safetensors(&mut header) };
    match parsed {
        Ok(tensors) if tensors.iter().all(|(_, offset)| *offset <= length) => {
            Ok(ControlFlow::Break(tensors))
        }
        Ok(_) => Err("a tensor starts after the end of the file"),
        Err(Stop::Incomplete(needed)) if needed <= length => Ok(ControlFlow::Continue(needed)),
        Err(Stop::Incomplete(_)) => Err("the header extends past the end of the file"),
        Err(Stop::Invalid(reason)) => Err(reason),
    }
}

fn safetensors(header: &mut Header<'_>) -> Result<Tensors, Stop> {
    let length = header.uint(8)?;
    if length > HEADER_MAX || header.bytes.get(8).is_some_and(|first| *first != b'{') {
        return Err(Stop::Invalid("neither safetensors nor GGUF"));
    }
    let mut json = serde_json::Deserializer::from_slice(header.take(length)?);
    let mut tensors = Tensors::new();
    let parsed = for_each_tensor(&mut json, |name, range| {
        if tensors.len() == TENSORS_MAX {
            return Err(TOO_MANY);
        }
        tensors.push((name, header.position.saturating_add(range.start)));
        Ok(())
    });
    parsed.map(|()| tensors).map_err(|_| Stop::Invalid("invalid safetensors header"))
}

fn gguf(header: &mut Header<'_>) -> Result<Tensors, Stop> {
    header.take(GGUF.len() as u64)?;
    // Only the version shows the byte order.
    header.is_big_endian = match header.take(4)? {
        [2 | 3, 0, 0, 0] => false,
        [0, 0, 0, 2 | 3] => true,
        _ => return Err(Stop::Invalid("unsupported GGUF version")),
    };
    let count = header.uint(8)?;
    let keys = header.uint(8)?;
    if count > TENSORS_MAX as u64 {
        return Err(Stop::Invalid(TOO_MANY));
    }
    let mut alignment = GGUF_ALIGNMENT;
    for _ in 0..keys {
        match (header.string()?, header.uint(4)?) {
            (b"general.alignment", kind) => alignment = header.uint(scalar_size(kind)?)?,
            (_, kind) => header.skip_values(kind, 1, 0)?,
        }
    }
    let mut tensors = Tensors::new();
    for _ in 0..count {
        let name = String::from_utf8_lossy(header.string()?).into_owned();
        let dimensions = header.uint(4)?;
        // The shape and the element type.
        header.take(8 * dimensions + 4)?;
        tensors.push((name, header.uint(8)?));
    }
    let data_start = header.position.checked_next_multiple_of(alignment);
    let data_start = data_start.ok_or(Stop::Invalid("invalid GGUF alignment"))?;
    tensors.iter_mut().for_each(|(_, offset)| *offset = offset.saturating_add(data_start));
    Ok(tensors)
}

/// Returns the size in bytes of a GGUF number or boolean.
fn scalar_size(kind: u64) -> Result<u64, Stop> {
    match kind {
        0 | 1 | 7 => Ok(1),
        2 | 3 => Ok(2),
        4..=6 => Ok(4),
        10..=12 => Ok(8),
        _ => Err(Stop::Invalid("unknown GGUF value type")),
    }
}

/// A cursor over the first bytes of a file.
struct Header<'a> {
    bytes: &'a [u8],
    position: u64,
    is_big_endian: bool,
}

impl<'a> Header<'a> {
    fn take(&mut self, count: u64) -> Result<&'a [u8], Stop> {
        let start = self.position;
        let end = self.position.saturating_add(count);
        if end > self.bytes.len() as u64 {
            return Err(Stop::Incomplete(end));
        }
        self.position = end;
        Ok(&self.bytes[start as usize..end as usize])
    }

    fn uint(&mut self, size: u64) -> Result<u64, Stop> {
        let number = little_endian(self.take(size)?);
        Ok(if self.is_big_endian { number.swap_bytes() >> (64 - 8 * size) } else { number })
    }

    fn string(&mut self) -> Result<&'a [u8], Stop> {
        let length = self.uint(8)?;
        self.take(length)
    }

    /// Skips `count` GGUF values. Each takes at least one byte, so the input bounds the work.
    fn skip_values(&mut self, kind: u64, count: u64, depth: usize) -> Result<(), Stop> {
        match kind {
            GGUF_STRING => (0..count).try_for_each(|_| self.string().map(drop)),
            GGUF_ARRAY if depth == DEPTH_MAX => Err(Stop::Invalid("arrays are nested too deeply")),
            GGUF_ARRAY => (0..count).try_for_each(|_| {
                let kind = self.uint(4)?;
                let count = self.uint(8)?;
                self.skip_values(kind, count, depth + 1)
            }),
            _ => self.take(scalar_size(kind)?.saturating_mul(count)).map(drop),
        }
    }
}
