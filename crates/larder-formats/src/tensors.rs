// SPDX-License-Identifier: Apache-2.0
//! safetensors and NumPy: a header says how many bytes follow.

use std::{fmt, io::Read};

use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, Visitor},
};

use crate::ranges::{Ranges, TOO_SHORT, Verdict, holds};

const OTHER_LENGTH: &str = "it has not as many bytes as its header says";
/// Bytes of the header of safetensors at most, as its own library has it.
const HEADER_MAX: u64 = 100_000_000;
const NUMPY: &[u8] = b"\x93NUMPY";
/// Bytes of the header of an array that is read, and its brackets within each other.
const ARRAY_HEADER_MAX: u64 = 1 << 20;
const DEPTH_MAX: usize = 64;

pub(crate) fn safetensors(file: &mut Ranges) -> Verdict {
    let length = file.number(8)?;
    holds(length <= file.left(), TOO_SHORT)?;
    holds(length <= HEADER_MAX, "its header is too long")?;
    // It may be one name.
    let _lease = file.lease(2 * length)?;
    let mut header = serde_json::Deserializer::from_reader(file.by_ref().take(length));
    let (end, bytes) = header.deserialize_map(End)?;
    header.end()?;
    holds(bytes == end, "its tensors overlap or leave gaps")?;
    holds(end == file.left(), OTHER_LENGTH)
}

/// Finds where the last tensor ends, and how many bytes all tensors have.
struct End;

#[derive(Deserialize)]
struct Tensor {
    data_offsets: (u64, u64),
}

impl<'de> Visitor<'de> for End {
    type Value = (u64, u64);

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("tensors by their names")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut tensors: A) -> Result<Self::Value, A::Error> {
        let (mut end, mut bytes) = (0, 0_u64);
        while let Some(name) = tensors.next_key::<String>()? {
            if name == "__metadata__" {
                tensors.next_value::<IgnoredAny>()?;
            } else {
                let (first, last) = tensors.next_value::<Tensor>()?.data_offsets;
                end = end.max(last);
                bytes = bytes.saturating_add(last.wrapping_sub(first));
            }
        }
        Ok((end, bytes))
    }
}

pub(crate) fn numpy(file: &mut Ranges) -> Verdict {
    loop {
        let start = file.next(8)?;
        holds(start.starts_with(NUMPY), "it does not begin with NUMPY")?;
        let length = file.number(if start[6] == 1 { 2 } else { 4 })?;
        if length > ARRAY_HEADER_MAX {
            file.leave_unchecked("its header is longer than 1 MiB");
            return file.skip(length);
        }
        let header = file.next(length)?;
        let text = header.trim_ascii();
        holds(text.starts_with(b"{") && text.ends_with(b"}"), "its header is damaged")?;
        match array_bytes(&String::from_utf8_lossy(&header)) {
            Some(Bytes::Counted(bytes)) => file.skip(bytes).map_err(|_| OTHER_LENGTH)?,
            Some(Bytes::Pickled) => {
                file.leave_unchecked("its objects are pickled");
                let is_ended = file.last(3)?.trim_ascii_end().ends_with(b".");
                return holds(is_ended, "its pickle has no end");
            }
            None => {
                file.leave_unchecked("its data type is unknown");
                return Ok(());
            }
        }
        if file.left() == 0 {
            return Ok(());
        }
        // More arrays may follow, of which the last may be cut within its first bytes.
        if !file.has(file.at, &NUMPY[..file.left().min(NUMPY.len() as u64) as usize]) {
            file.leave_unchecked("other data follows its last array");
            return Ok(());
        }
    }
}

/// How long an array is.
enum Bytes {
    Counted(u64),
    /// It has objects.
    Pickled,
}

/// `None` for a type that is not known here.
fn array_bytes(header: &str) -> Option<Bytes> {
    let behind = |name: &str| {
        let quoted = ['\'', '"'].map(|quote| format!("{quote}{name}{quote}:"));
        Some(Literal(quoted.iter().find_map(|it| header.split_once(it.as_str()))?.1))
    };
    let mut has_objects = false;
    let each = behind("descr")?.kind(0, &mut has_objects)?;
    let bytes = each.saturating_mul(behind("shape")?.shape()?);
    Some(if has_objects { Bytes::Pickled } else { Bytes::Counted(bytes) })
}

/// The rest of a text in Python's notation.
struct Literal<'a>(&'a str);

impl<'a> Literal<'a> {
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

    /// The elements of `(3, 4)`, which Python 2 wrote `(3L, 4L)`.
    fn shape(&mut self) -> Option<u64> {
        self.eat('(').then_some(())?;
        let (sides, rest) = self.0.split_once(')')?;
        self.0 = rest;
        let mut sides = sides.split([',', ' ', 'L']).filter(|it| !it.is_empty());
        sides.try_fold(1_u64, |all, it| Some(all.saturating_mul(it.parse().ok()?)))
    }

    /// The bytes of `'<f8'`, or of a record: `[('name', kind), ('name', kind, shape)]`.
    fn kind(&mut self, depth: usize, has_objects: &mut bool) -> Option<u64> {
        if depth == DEPTH_MAX || !self.eat('[') {
            let kind = self.text()?.trim_start_matches(['<', '>', '|', '=']).split('[').next()?;
            *has_objects |= kind.starts_with('O');
            let count: u64 = if *has_objects { 0 } else { kind.get(1..)?.parse().ok()? };
            return Some(count.saturating_mul(if kind.starts_with('U') { 4 } else { 1 }));
        }
        let mut bytes = 0_u64;
        while self.eat('(') {
            self.text()?;
            let mut field = self.kind(depth + 1, has_objects)?;
            if !self.eat(')') {
                field = field.saturating_mul(self.shape()?);
                self.eat(')').then_some(())?;
            }
            bytes = bytes.saturating_add(field);
        }
        self.eat(']').then_some(bytes)
    }
}
