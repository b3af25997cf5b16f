// SPDX-License-Identifier: Apache-2.0
//! Parquet. Its footer is a struct in Thrift's compact protocol, whose fields have the numbers of
//! `parquet.thrift`. It is walked and not kept; what later writers add is passed over.

use larder_core::footer;

use crate::ranges::{Ranges, Verdict, holds, varint};

/// Structs and lists within each other at most.
const DEPTH_MAX: usize = 64;
/// Bytes of a text that are kept.
const TEXT_MAX: u64 = 4 << 10;
/// Bytes that the columns of a file may take.
const SCHEMA_MAX: usize = 8 << 20;
const DAMAGED: &str = "its footer is damaged";
const STRUCT: u64 = 12;
/// The nonce and tag that follow the plaintext footer of a file with encrypted columns.
const SIGNATURE: u64 = 28;

const PHYSICAL: &str = "BOOLEAN INT32 INT64 INT96 FLOAT DOUBLE BYTE_ARRAY FIXED_LEN_BYTE_ARRAY";
const LOGICAL: &str = "? String Map List Enum Decimal Date Time Timestamp ? Integer Unknown Json \
    Bson Uuid Float16 Variant Geometry Geography";
/// What writers have that know no logical types, or leave them out where they add nothing.
const CONVERTED: &str = "String Map Map List Enum Decimal Date Time,UTC,ms Time,UTC,us \
    Timestamp,UTC,ms Timestamp,UTC,us UInt8 UInt16 UInt32 UInt64 Int8 Int16 Int32 Int64 Json Bson \
    Interval";

/// What lies in a footer, under the numbers of the fields that lead to it.
enum Value<'a> {
    /// Also 1 and 0 for true and false.
    Number(i64),
    Text(&'a [u8]),
    EndOfStruct,
}

pub(crate) fn check(file: &mut Ranges) -> Verdict {
    let Some(room) = go_to_footer(file)? else {
        file.leave_unchecked("its footer is encrypted");
        return Ok(());
    };
    let (mut has_schema, mut has_rows, mut is_signed) = (false, false, false);
    let (mut bytes, mut is_elsewhere) = (0_u64, false);
    walk(file, (STRUCT, 0), &mut Vec::new(), &mut |path, value| {
        match (path, value) {
            ([2, 4], Value::Text(_)) => has_schema = true,
            ([3], Value::Number(_)) => has_rows = true,
            // The chunks of columns in row groups.
            ([4, 1, 1], Value::Text(name)) => is_elsewhere = !name.is_empty(),
            ([4, 1, 3, 7], Value::Number(length)) if !is_elsewhere => {
                bytes = bytes.saturating_add(length.cast_unsigned());
            }
            ([4, 1], Value::EndOfStruct) => is_elsewhere = false,
            ([8], Value::EndOfStruct) => is_signed = true,
            _ => {}
        }
        Ok(())
    })?;
    holds(has_schema && has_rows && file.left() >= 8, DAMAGED)?;
    if file.left() != 8 + if is_signed { SIGNATURE } else { 0 } {
        // A zero ends a struct, so a run of them ends the footer early.
        holds(!file.has(file.at, &[0]), DAMAGED)?;
        file.leave_unchecked("its footer is shorter than the file says");
    }
    holds(bytes <= room, "its footer tells of more bytes than there are")
}

pub(crate) fn columns(file: &mut Ranges) -> Verdict<Vec<String>> {
    go_to_footer(file)?.ok_or("its footer is encrypted")?;
    let mut schema = Schema::default();
    walk(file, (STRUCT, 0), &mut Vec::new(), &mut |path, value| match path {
        [2, path @ ..] => schema.see(path, value),
        _ => Ok(()),
    })?;
    Ok(schema.columns)
}

/// Answers how many bytes there are for pages; `None` where the footer is encrypted.
fn go_to_footer(file: &mut Ranges) -> Verdict<Option<u64>> {
    let (start, end) = (file.next(4)?, file.last(8)?);
    let length = footer::length(&end, file.length)?;
    holds(start == b"PAR1" || end.ends_with(&start), "it does not begin with PAR1")?;
    file.at = file.length - 8 - length;
    Ok(end.ends_with(b"PAR1").then_some(file.at - 4))
}

fn signed(file: &mut Ranges) -> Verdict<i64> {
    varint(file).map(|it| (it >> 1).cast_signed() ^ -(it & 1).cast_signed())
}

type See<'a> = dyn FnMut(&[i64], Value<'_>) -> Verdict + 'a;

/// Goes over one value of a kind. Each takes a byte at least, so the file's length bounds it.
fn walk(
    file: &mut Ranges,
    (kind, depth): (u64, usize),
    path: &mut Vec<i64>,
    see: &mut See<'_>,
) -> Verdict {
    holds(depth < DEPTH_MAX, DAMAGED)?;
    match kind {
        1..=3 => see(path, Value::Number(file.number(1)?.cast_signed())),
        4..=6 => see(path, Value::Number(signed(file)?)),
        7 => file.skip(8),
        8 => {
            let length = varint(file)?;
            see(path, Value::Text(&file.next(length.min(TEXT_MAX))?))?;
            file.skip(length.saturating_sub(TEXT_MAX))
        }
        // Lists and sets.
        9 | 10 => {
            let head = file.number(1)?;
            let count = if head >> 4 == 15 { varint(file)? } else { head >> 4 };
            (0..count).try_for_each(|_| walk(file, (head & 15, depth + 1), path, see))
        }
        // Maps.
        11 => {
            let count = varint(file)?;
            let kinds = file.number(count.min(1))?;
            let mut all = (0..count).flat_map(|_| [kinds >> 4, kinds & 15]);
            all.try_for_each(|kind| walk(file, (kind, depth + 1), path, see))
        }
        STRUCT => {
            let mut field = 0_i64;
            while let head @ 1.. = file.number(1)? {
                field = match head >> 4 {
                    0 => signed(file)?,
                    more => field.saturating_add(more.cast_signed()),
                };
                path.push(field);
                match head & 15 {
                    truth @ (1 | 2) => see(path, Value::Number((truth == 1).into()))?,
                    kind => walk(file, (kind, depth + 1), path, see)?,
                }
                path.pop();
            }
            see(path, Value::EndOfStruct)
        }
        13 => file.skip(16),
        _ => Err(DAMAGED.into()),
    }
}

/// The schema is a tree, written parents first.
#[derive(Default)]
struct Schema {
    columns: Vec<String>,
    bytes: usize,
    /// The groups above the element: what stands before names in each, and its children to come.
    groups: Vec<(String, i64)>,
    element: Element,
}

#[derive(Default)]
struct Element {
    name: String,
    children: i64,
    physical: Option<i64>,
    converted: Option<i64>,
    logical: Option<i64>,
    precision: i64,
    scale: i64,
    /// Of an integer.
    bits: i64,
    /// It has a sign, or is a time in UTC.
    is_so: bool,
    unit: i64,
}

impl Schema {
    fn see(&mut self, path: &[i64], value: Value<'_>) -> Verdict {
        let it = &mut self.element;
        match (path, value) {
            ([], Value::EndOfStruct) => return self.add(),
            ([1], Value::Number(number)) => it.physical = Some(number),
            ([4], Value::Text(name)) => it.name = String::from_utf8_lossy(name).into_owned(),
            ([5], Value::Number(number)) => it.children = number,
            ([6], Value::Number(number)) => it.converted = Some(number),
            ([7] | [10, 5, 1], Value::Number(number)) => it.scale = number,
            ([8] | [10, 5, 2], Value::Number(number)) => it.precision = number,
            ([10, kind], Value::EndOfStruct) => it.logical = Some(*kind),
            ([10, 7 | 8, 1] | [10, 10, 2], Value::Number(truth)) => it.is_so = truth == 1,
            ([10, 7 | 8, 2, unit], Value::EndOfStruct) => it.unit = *unit,
            ([10, 10, 1], Value::Number(number)) => it.bits = number,
            _ => {}
        }
        Ok(())
    }

    fn add(&mut self) -> Verdict {
        let element = std::mem::take(&mut self.element);
        while self.groups.pop_if(|(_, children)| *children == 0).is_some() {}
        let Some((above, children)) = self.groups.last_mut() else {
            // The root, whose name is no part of those of columns.
            self.groups.push((String::new(), element.children.max(0)));
            return Ok(());
        };
        *children -= 1;
        let name = format!("{above}{}", element.name);
        self.bytes += name.len() + size_of::<Element>();
        holds(self.bytes <= SCHEMA_MAX, "its schema is too large to be compared")?;
        match element.physical {
            _ if element.children > 0 => self.groups.push((name + ".", element.children)),
            Some(physical) => {
                let meaning = element.meaning().map(|it| format!(" ({it})")).unwrap_or_default();
                self.columns.push(format!("{name} {}{meaning}", word(PHYSICAL, physical)));
            }
            None => {}
        }
        Ok(())
    }
}

impl Element {
    /// In the same words, whichever way its writer has to say it.
    fn meaning(&self) -> Option<String> {
        let name = self.logical.map(|it| word(LOGICAL, it));
        let name = name.or(self.converted.map(|it| word(CONVERTED, it)))?;
        let name = match name.as_str() {
            "Decimal" => format!("Decimal,{},{}", self.precision, self.scale),
            "Integer" => format!("{}Int{}", if self.is_so { "" } else { "U" }, self.bits),
            "Time" | "Timestamp" => {
                let zone = if self.is_so { "UTC" } else { "local" };
                format!("{name},{zone},{}", word("? ms us ns", self.unit))
            }
            _ => name,
        };
        (name != "Int32" && name != "Int64").then(|| name.replace(',', " "))
    }
}

/// The word of a number, or the number.
fn word(words: &str, number: i64) -> String {
    let known = usize::try_from(number).ok().and_then(|it| words.split(' ').nth(it));
    known.map_or_else(|| number.to_string(), str::to_owned)
}
