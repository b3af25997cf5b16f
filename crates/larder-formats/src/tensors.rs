// SPDX-License-Identifier: Apache-2.0
//! safetensors and NumPy, whose headers declare how many bytes follow.

use std::{fmt, io::Read, ops::Range};

use serde::{
    Deserialize, Deserializer,
    de::{Error, IgnoredAny, MapAccess, Visitor},
};

use crate::reader::{ParseResult, RangeReader, TOO_SHORT, ensure};

const SIZE_MISMATCH: &str = "file size does not match the header";
/// Maximum safetensors header size, as in the reference library.
pub(crate) const HEADER_MAX: u64 = 100_000_000;
const NUMPY: &[u8] = b"\x93NUMPY";
/// Limits on the size and bracket nesting of a NumPy header.
const ARRAY_HEADER_MAX: u64 = 1 << 20;
const DEPTH_MAX: usize = 64;

pub(crate) fn safetensors(file: &mut RangeReader) -> ParseResult {
    let length = file.read_uint(8)?;
    ensure(length <= file.remaining(), TOO_SHORT)?;
    ensure(length <= HEADER_MAX, "header is too long")?;
    // Reserve memory for the worst case, in which the entire header is a single tensor name that
    // the parser must buffer.
    let _lease = file.lease(2 * length)?;
    let mut header = serde_json::Deserializer::from_reader(file.by_ref().take(length));
    let mut end = 0;
    let mut bytes = 0_u64;
    for_each_tensor(&mut header, |_, range| {
        end = end.max(range.end);
        bytes = bytes.saturating_add(range.end.wrapping_sub(range.start));
        Ok(())
    })?;
    header.end()?;
    ensure(bytes == end, "tensors overlap or leave gaps")?;
    ensure(end == file.remaining(), SIZE_MISMATCH)
}

/// Parses a safetensors header, and calls `visit` with the name of each tensor and its range in the
/// data. It keeps no tensor, and stops at the first error of `visit`.
pub(crate) fn for_each_tensor<'de, D: Deserializer<'de>>(
    header: D,
    visit: impl FnMut(String, Range<u64>) -> Result<(), &'static str>,
) -> Result<(), D::Error> {
    header.deserialize_map(TensorVisitor(visit))
}

struct TensorVisitor<F>(F);

#[derive(Deserialize)]
struct Tensor {
    data_offsets: (u64, u64),
}

impl<'de, F: FnMut(String, Range<u64>) -> Result<(), &'static str>> Visitor<'de>
    for TensorVisitor<F>
{
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map of tensor names to tensors")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut tensors: A) -> Result<(), A::Error> {
        while let Some(name) = tensors.next_key::<String>()? {
            if name == "__metadata__" {
                tensors.next_value::<IgnoredAny>()?;
            } else {
                let (start, end) = tensors.next_value::<Tensor>()?.data_offsets;
                self.0(name, start..end).map_err(A::Error::custom)?;
            }
        }
        Ok(())
    }
}

pub(crate) fn numpy(file: &mut RangeReader) -> ParseResult {
    loop {
        let start = file.read_bytes(8)?;
        ensure(start.starts_with(NUMPY), "missing NUMPY magic number")?;
        let length = file.read_uint(if start[6] == 1 { 2 } else { 4 })?;
        if length > ARRAY_HEADER_MAX {
            file.leave_unchecked("header is longer than 1 MiB");
            return file.skip(length);
        }
        let header = file.read_bytes(length)?;
        let text = header.trim_ascii();
        ensure(text.starts_with(b"{") && text.ends_with(b"}"), "invalid header")?;
        match array_bytes(&String::from_utf8_lossy(&header)) {
            Some(ArraySize::Counted(bytes)) => file.skip(bytes).map_err(|_| SIZE_MISMATCH)?,
            Some(ArraySize::Pickled) => {
                file.leave_unchecked("array contains pickled objects");
                let is_ended = file.read_tail(3)?.trim_ascii_end().ends_with(b".");
                return ensure(is_ended, "pickle is not terminated");
            }
            None => {
                file.leave_unchecked("unknown data type");
                return Ok(());
            }
        }
        if file.remaining() == 0 {
            return Ok(());
        }
        // Another array may follow. Match a prefix of the magic number too, because the file may be
        // truncated within it.
        if !file
            .matches_at(file.position, &NUMPY[..file.remaining().min(NUMPY.len() as u64) as usize])
        {
            file.leave_unchecked("trailing data after the last array");
            return Ok(());
        }
    }
}

/// The size of an array's data.
enum ArraySize {
    Counted(u64),
    /// The array contains pickled objects, so its size is unknown.
    Pickled,
}

/// Computes an array's size from its header. Returns `None` for an unknown data type.
fn array_bytes(header: &str) -> Option<ArraySize> {
    let behind = |name: &str| {
        let quoted = ['\'', '"'].map(|quote| format!("{quote}{name}{quote}:"));
        Some(PythonLiteralParser(quoted.iter().find_map(|it| header.split_once(it.as_str()))?.1))
    };
    let mut has_objects = false;
    let each = behind("descr")?.item_size(0, &mut has_objects)?;
    let bytes = each.saturating_mul(behind("shape")?.shape()?);
    Some(if has_objects { ArraySize::Pickled } else { ArraySize::Counted(bytes) })
}

/// A parser over the remaining text of a Python literal.
struct PythonLiteralParser<'a>(&'a str);

impl<'a> PythonLiteralParser<'a> {
    fn eat(&mut self, sign: char) -> bool {
        self.0 = self.0.trim_start_matches([' ', ',']);
        self.0.strip_prefix(sign).map(|rest| self.0 = rest).is_some()
    }

    fn text(&mut self) -> Option<&'a str> {
        let quote = ['\'', '"'].into_iter().find(|it| self.eat(*it))?;
        let (text, rest) = self.0.split_once(quote)?;
        self.0 = rest;
        Some(text)
    }

    /// Returns the element count of a shape like `(3, 4)`, which Python 2 wrote as `(3L, 4L)`.
    fn shape(&mut self) -> Option<u64> {
        self.eat('(').then_some(())?;
        let (sides, rest) = self.0.split_once(')')?;
        self.0 = rest;
        let mut sides = sides.split([',', ' ', 'L']).filter(|it| !it.is_empty());
        sides.try_fold(1_u64, |all, it| Some(all.saturating_mul(it.parse().ok()?)))
    }

    /// Returns the item size of a dtype: `'<f8'`, or a record like `[('name', dtype), ('name',
    /// dtype, shape)]`.
    fn item_size(&mut self, depth: usize, has_objects: &mut bool) -> Option<u64> {
        if depth == DEPTH_MAX || !self.eat('[') {
            let kind = self.text()?.trim_start_matches(['<', '>', '|', '=']).split('[').next()?;
            *has_objects |= kind.starts_with('O');
            let count: u64 = if *has_objects { 0 } else { kind.get(1..)?.parse().ok()? };
            return Some(count.saturating_mul(if kind.starts_with('U') { 4 } else { 1 }));
        }
        let mut bytes = 0_u64;
        while self.eat('(') {
            self.text()?;
            let mut field = self.item_size(depth + 1, has_objects)?;
            if !self.eat(')') {
                field = field.saturating_mul(self.shape()?);
                self.eat(')').then_some(())?;
            }
            bytes = bytes.saturating_add(field);
        }
        self.eat(']').then_some(bytes)
    }
}
