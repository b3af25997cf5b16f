// SPDX-License-Identifier: Apache-2.0
//! Parquet. The footer is a Thrift compact protocol struct, with field ids from `parquet.thrift`.
//! It is parsed as a stream without being stored; unknown fields are skipped.

use crate::reader::{ParseResult, RangeReader, ensure, varint};

/// Maximum nesting depth of structs and lists.
const DEPTH_MAX: usize = 64;
/// Strings are truncated to this many bytes.
const TEXT_MAX: u64 = 4 << 10;
/// Maximum memory for a file's columns.
const SCHEMA_MAX: usize = 8 << 20;
const DAMAGED: &str = "invalid footer";
pub(crate) const STRUCT: u64 = 12;
/// The nonce and tag that follow the plaintext footer of a file with encrypted columns.
const SIGNATURE: u64 = 28;

const PHYSICAL: &str = "BOOLEAN INT32 INT64 INT96 FLOAT DOUBLE BYTE_ARRAY FIXED_LEN_BYTE_ARRAY";
const LOGICAL: &str = "? String Map List Enum Decimal Date Time Timestamp ? Integer Unknown Json \
    Bson Uuid Float16 Variant Geometry Geography";
/// Legacy converted types, used by writers that lack logical types or omit redundant ones.
const CONVERTED: &str = "String Map Map List Enum Decimal Date Time,UTC,ms Time,UTC,us \
    Timestamp,UTC,ms Timestamp,UTC,us UInt8 UInt16 UInt32 UInt64 Int8 Int16 Int32 Int64 Json Bson \
    Interval";

/// A value in the footer, visited with the path of field ids that leads to it.
pub(crate) enum ThriftValue<'a> {
    /// An integer, or 1 and 0 for true and false.
    Number(i64),
    Text(&'a [u8]),
    EndOfStruct,
}

pub(crate) fn check(file: &mut RangeReader) -> ParseResult {
    let Some(data_bytes) = seek_to_footer(file)? else {
        file.leave_unchecked("footer is encrypted");
        return Ok(());
    };
    let mut has_schema = false;
    let mut has_rows = false;
    let mut is_signed = false;
    let mut bytes = 0_u64;
    let mut is_elsewhere = false;
    walk(file, STRUCT, 0, &mut Vec::new(), &mut |path, value| {
        match (path, value) {
            ([2, 4], ThriftValue::Text(_)) => has_schema = true,
            ([3], ThriftValue::Number(_)) => has_rows = true,
            // Column chunks in row groups.
            ([4, 1, 1], ThriftValue::Text(name)) => is_elsewhere = !name.is_empty(),
            ([4, 1, 3, 7], ThriftValue::Number(length)) if !is_elsewhere => {
                bytes = bytes.saturating_add(length.cast_unsigned());
            }
            ([4, 1], ThriftValue::EndOfStruct) => is_elsewhere = false,
            ([8], ThriftValue::EndOfStruct) => is_signed = true,
            _ => {}
        }
        Ok(())
    })?;
    ensure(has_schema && has_rows && file.remaining() >= 8, DAMAGED)?;
    if file.remaining() != 8 + if is_signed { SIGNATURE } else { 0 } {
        // The footer ended early. Report damage if zeros follow, because a zero byte ends a Thrift
        // struct, so a zeroed region has this effect.
        ensure(!file.matches_at(file.position, &[0]), DAMAGED)?;
        file.leave_unchecked("footer is shorter than its declared length");
    }
    ensure(bytes <= data_bytes, "footer declares more data than the file contains")
}

pub(crate) fn columns(file: &mut RangeReader) -> ParseResult<Vec<String>> {
    seek_to_footer(file)?.ok_or("footer is encrypted")?;
    let mut schema = SchemaBuilder::default();
    walk(file, STRUCT, 0, &mut Vec::new(), &mut |path, value| match path {
        [2, path @ ..] => schema.visit(path, value),
        _ => Ok(()),
    })?;
    Ok(schema.columns)
}

/// Returns the footer length of a Parquet file of `length` bytes whose last bytes are `end`. The
/// last eight bytes hold that length and the magic number.
///
/// # Errors
/// The reason why the file has no valid footer.
pub fn footer_length(end: &[u8], length: u64) -> Result<u64, &'static str> {
    let [.., a, b, c, d, b'P', b'A', b'R', b'1' | b'E'] = *end else {
        return Err("missing PAR1 magic at end of file");
    };
    Some(u32::from_le_bytes([a, b, c, d]).into())
        .filter(|it| it + 12 <= length)
        .ok_or("footer length exceeds file size")
}

/// Seeks to the footer. Returns the number of bytes available for pages, or `None` if the footer is
/// encrypted.
pub(crate) fn seek_to_footer(file: &mut RangeReader) -> ParseResult<Option<u64>> {
    let start = file.read_bytes(4)?;
    let end = file.read_tail(8)?;
    let length = footer_length(&end, file.length)?;
    ensure(start == b"PAR1" || end.ends_with(&start), "missing PAR1 magic number")?;
    file.position = file.length - 8 - length;
    Ok(end.ends_with(b"PAR1").then_some(file.position - 4))
}

fn zigzag(file: &mut RangeReader) -> ParseResult<i64> {
    varint(file).map(|it| (it >> 1).cast_signed() ^ -(it & 1).cast_signed())
}

type Visitor<'a> = dyn FnMut(&[i64], ThriftValue<'_>) -> ParseResult + 'a;

/// Visits one value of the given Thrift type. Every value takes at least one byte, so the file
/// length bounds the work.
pub(crate) fn walk(
    file: &mut RangeReader,
    kind: u64,
    depth: usize,
    path: &mut Vec<i64>,
    visit: &mut Visitor<'_>,
) -> ParseResult {
    ensure(depth < DEPTH_MAX, DAMAGED)?;
    match kind {
        1..=3 => visit(path, ThriftValue::Number(file.read_uint(1)?.cast_signed())),
        4..=6 => visit(path, ThriftValue::Number(zigzag(file)?)),
        7 => file.skip(8),
        8 => {
            let length = varint(file)?;
            visit(path, ThriftValue::Text(&file.read_bytes(length.min(TEXT_MAX))?))?;
            file.skip(length.saturating_sub(TEXT_MAX))
        }
        // Lists and sets.
        9 | 10 => {
            let head = file.read_uint(1)?;
            let count = if head >> 4 == 15 { varint(file)? } else { head >> 4 };
            (0..count).try_for_each(|_| walk(file, head & 15, depth + 1, path, visit))
        }
        // Maps.
        11 => {
            let count = varint(file)?;
            let kinds = file.read_uint(count.min(1))?;
            let mut all = (0..count).flat_map(|_| [kinds >> 4, kinds & 15]);
            all.try_for_each(|kind| walk(file, kind, depth + 1, path, visit))
        }
        STRUCT => {
            let mut field = 0_i64;
            while let head @ 1.. = file.read_uint(1)? {
                field = match head >> 4 {
                    0 => zigzag(file)?,
                    more => field.saturating_add(more.cast_signed()),
                };
                path.push(field);
                match head & 15 {
                    truth @ (1 | 2) => visit(path, ThriftValue::Number((truth == 1).into()))?,
                    kind => walk(file, kind, depth + 1, path, visit)?,
                }
                path.pop();
            }
            visit(path, ThriftValue::EndOfStruct)
        }
        13 => file.skip(16),
        _ => Err(DAMAGED.into()),
    }
}

/// Builds the column list from the schema tree, which is stored in pre-order.
#[derive(Default)]
struct SchemaBuilder {
    columns: Vec<String>,
    bytes: usize,
    /// The enclosing groups, each with its name prefix and number of remaining children.
    groups: Vec<(String, i64)>,
    element: SchemaElement,
}

#[derive(Default)]
struct SchemaElement {
    name: String,
    children: i64,
    physical: Option<i64>,
    converted: Option<i64>,
    logical: Option<i64>,
    precision: i64,
    scale: i64,
    /// The bit width of an integer.
    bits: i64,
    /// Whether an integer is signed, or a time is in UTC.
    is_signed_or_utc: bool,
    unit: i64,
}

impl SchemaBuilder {
    fn visit(&mut self, path: &[i64], value: ThriftValue<'_>) -> ParseResult {
        let it = &mut self.element;
        match (path, value) {
            ([], ThriftValue::EndOfStruct) => return self.add(),
            ([1], ThriftValue::Number(number)) => it.physical = Some(number),
            ([4], ThriftValue::Text(name)) => it.name = String::from_utf8_lossy(name).into_owned(),
            ([5], ThriftValue::Number(number)) => it.children = number,
            ([6], ThriftValue::Number(number)) => it.converted = Some(number),
            ([7] | [10, 5, 1], ThriftValue::Number(number)) => it.scale = number,
            ([8] | [10, 5, 2], ThriftValue::Number(number)) => it.precision = number,
            ([10, kind], ThriftValue::EndOfStruct) => it.logical = Some(*kind),
            ([10, 7 | 8, 1] | [10, 10, 2], ThriftValue::Number(truth)) => {
                it.is_signed_or_utc = truth == 1
            }
            ([10, 7 | 8, 2, unit], ThriftValue::EndOfStruct) => it.unit = *unit,
            ([10, 10, 1], ThriftValue::Number(number)) => it.bits = number,
            _ => {}
        }
        Ok(())
    }

    fn add(&mut self) -> ParseResult {
        let element = std::mem::take(&mut self.element);
        while self.groups.pop_if(|(_, children)| *children == 0).is_some() {}
        let Some((above, children)) = self.groups.last_mut() else {
            // The root element, whose name is not part of column names.
            self.groups.push((String::new(), element.children.max(0)));
            return Ok(());
        };
        *children -= 1;
        let name = format!("{above}{}", element.name);
        self.bytes += name.len() + size_of::<SchemaElement>();
        ensure(self.bytes <= SCHEMA_MAX, "schema is too large to compare")?;
        match element.physical {
            _ if element.children > 0 => self.groups.push((name + ".", element.children)),
            Some(physical) => {
                let meaning =
                    element.logical_type().map(|it| format!(" ({it})")).unwrap_or_default();
                self.columns.push(format!("{name} {}{meaning}", enum_name(PHYSICAL, physical)));
            }
            None => {}
        }
        Ok(())
    }
}

impl SchemaElement {
    /// Returns a canonical type name, whether the writer used a logical or a converted type.
    fn logical_type(&self) -> Option<String> {
        let name = self.logical.map(|it| enum_name(LOGICAL, it));
        let name = name.or(self.converted.map(|it| enum_name(CONVERTED, it)))?;
        let name = match name.as_str() {
            "Decimal" => format!("Decimal,{},{}", self.precision, self.scale),
            "Integer" => {
                format!("{}Int{}", if self.is_signed_or_utc { "" } else { "U" }, self.bits)
            }
            "Time" | "Timestamp" => {
                let zone = if self.is_signed_or_utc { "UTC" } else { "local" };
                format!("{name},{zone},{}", enum_name("? ms us ns", self.unit))
            }
            _ => name,
        };
        (name != "Int32" && name != "Int64").then(|| name.replace(',', " "))
    }
}

/// Returns the name at index `number` in `words`, or the number itself if there is none.
fn enum_name(words: &str, number: i64) -> String {
    let known = usize::try_from(number).ok().and_then(|it| words.split(' ').nth(it));
    known.map_or_else(|| number.to_string(), str::to_owned)
}
