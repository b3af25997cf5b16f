// SPDX-License-Identifier: Apache-2.0
//! Decodes selected fields of an Avro container file to JSON. Other fields are skipped without
//! allocating, which matters because most of a manifest is column statistics.

use std::{collections::HashMap, io::Read, rc::Rc};

use serde_json::{Map, Value};

use crate::reader::FILE_BYTES_MAX;

const MAGIC: &[u8] = b"Obj\x01";
const SYNC_LENGTH: usize = 16;
const TOO_SHORT: &str = "unexpected end of Avro data";
/// Maximum nesting depth of a value.
const DEPTH_MAX: u32 = 64;
/// Maximum values for each byte of a block. Some values take no bytes, so its length alone does not
/// bound the work.
const VALUES_PER_BYTE_MAX: u64 = 64;

type Decoded<T> = Result<T, String>;

/// An Avro schema, reduced to what determines the encoding.
#[derive(Debug)]
enum Schema {
    Null,
    /// Also `int` and `enum`.
    Long,
    Text,
    Bytes,
    /// Also `boolean`, `float` and `double`.
    Fixed(usize),
    Record(Vec<(String, Rc<Schema>)>),
    Array(Rc<Schema>),
    Map(Rc<Schema>),
    Union(Vec<Rc<Schema>>),
}

/// Calls `visit` with each record of a file. Only the fields named in `wanted` are kept, at any
/// depth, and only integers, strings, records and arrays have a value.
pub(crate) fn for_each_record(
    file: &[u8],
    wanted: &[&str],
    mut visit: impl FnMut(Value) -> Decoded<()>,
) -> Decoded<()> {
    let mut input = Decoder::new(file.strip_prefix(MAGIC).ok_or("not an Avro file")?, wanted);
    let mut header = HashMap::new();
    input.each_item(|input| {
        header.insert(input.bytes()?, input.bytes()?);
        Ok(())
    })?;
    let schema = header.get(&b"avro.schema"[..]).ok_or("the Avro schema is missing")?;
    let schema =
        serde_json::from_slice(schema).map_err(|it| format!("invalid Avro schema: {it}"))?;
    let schema = parse_schema(&schema, &mut HashMap::new())?;
    let codec = header.get(&b"avro.codec"[..]).copied().unwrap_or(b"null");
    let sync = input.take(SYNC_LENGTH)?;
    while !input.rest.is_empty() {
        let count = input.long()?;
        let block = decompress(codec, input.bytes()?)?;
        if input.take(SYNC_LENGTH)? != sync {
            return Err("an Avro block does not end with the sync marker".into());
        }
        let mut records = Decoder::new(&block, wanted);
        (0..count).try_for_each(|_| visit(records.value(&schema, true, 0)?))?;
    }
    Ok(())
}

fn parse_schema(json: &Value, named: &mut HashMap<String, Rc<Schema>>) -> Decoded<Rc<Schema>> {
    let schema = match (json, json.as_str().or(json["type"].as_str())) {
        (Value::Array(all), _) => {
            Schema::Union(all.iter().map(|it| parse_schema(it, named)).collect::<Decoded<_>>()?)
        }
        (_, Some("null")) => Schema::Null,
        (_, Some("int" | "long" | "enum")) => Schema::Long,
        (_, Some("string")) => Schema::Text,
        (_, Some("bytes")) => Schema::Bytes,
        (_, Some("boolean")) => Schema::Fixed(1),
        (_, Some("float")) => Schema::Fixed(4),
        (_, Some("double")) => Schema::Fixed(8),
        (_, Some("fixed")) => Schema::Fixed(json["size"].as_u64().unwrap_or(u64::MAX) as usize),
        (_, Some("array")) => Schema::Array(parse_schema(&json["items"], named)?),
        (_, Some("map")) => Schema::Map(parse_schema(&json["values"], named)?),
        (_, Some("record")) => {
            let fields = json["fields"].as_array().into_iter().flatten().map(|field| {
                let name = field["name"].as_str().unwrap_or_default().to_owned();
                Ok((name, parse_schema(&field["type"], named)?))
            });
            Schema::Record(fields.collect::<Decoded<_>>()?)
        }
        (_, Some(name)) => {
            let known = named.get(unqualified(name)).cloned();
            return known.ok_or_else(|| format!("unknown Avro type '{name:.100}'"));
        }
        (Value::Object(fields), None) if fields.contains_key("type") => {
            return parse_schema(&json["type"], named);
        }
        (_, None) => return Err("invalid Avro schema".into()),
    };
    let schema = Rc::new(schema);
    named.extend(json["name"].as_str().map(|it| (unqualified(it).to_owned(), Rc::clone(&schema))));
    Ok(schema)
}

fn unqualified(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

fn decompress(codec: &[u8], block: &[u8]) -> Decoded<Vec<u8>> {
    match codec {
        b"null" => Ok(block.to_vec()),
        b"deflate" => read_bounded(flate2::read::DeflateDecoder::new(block)),
        b"zstandard" => read_bounded(zstd::Decoder::new(block).map_err(|it| it.to_string())?),
        b"snappy" => {
            // A checksum follows the data.
            let data = &block[..block.len().saturating_sub(4)];
            match snap::raw::decompress_len(data) {
                Ok(length) if length as u64 > FILE_BYTES_MAX => Err("a block is too large".into()),
                _ => snap::raw::Decoder::new().decompress_vec(data).map_err(|it| it.to_string()),
            }
        }
        _ => Err(format!("unsupported Avro codec '{:.100}'", String::from_utf8_lossy(codec))),
    }
}

/// Reads all that a decompressor yields, up to the limit for metadata files.
pub(crate) fn read_bounded(input: impl Read) -> Decoded<Vec<u8>> {
    let mut bytes = Vec::new();
    let length = input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    match length.map_err(|error| error.to_string())? as u64 {
        ..=FILE_BYTES_MAX => Ok(bytes),
        _ => Err("the decompressed data is too large".into()),
    }
}

struct Decoder<'a> {
    rest: &'a [u8],
    wanted: &'a [&'a str],
    values_left: u64,
}

impl<'a> Decoder<'a> {
    fn new(bytes: &'a [u8], wanted: &'a [&'a str]) -> Self {
        Self { rest: bytes, wanted, values_left: (bytes.len() as u64 + 1) * VALUES_PER_BYTE_MAX }
    }

    /// Decodes a value, or skips it.
    fn value(&mut self, schema: &Schema, is_kept: bool, depth: u32) -> Decoded<Value> {
        self.values_left = self.values_left.checked_sub(1).ok_or("too many Avro values")?;
        if depth > DEPTH_MAX {
            return Err("Avro values are nested too deeply".into());
        }
        Ok(match schema {
            Schema::Null => Value::Null,
            Schema::Long => self.long()?.into(),
            Schema::Text if is_kept => String::from_utf8_lossy(self.bytes()?).into(),
            Schema::Text | Schema::Bytes => self.bytes().map(|_| Value::Null)?,
            Schema::Fixed(length) => self.take(*length).map(|_| Value::Null)?,
            Schema::Record(fields) => {
                let mut record = Map::new();
                for (name, field) in fields {
                    let is_kept = is_kept && self.wanted.contains(&name.as_str());
                    let value = self.value(field, is_kept, depth + 1)?;
                    record.extend(is_kept.then(|| (name.clone(), value)));
                }
                record.into()
            }
            Schema::Array(item) => {
                let mut items = Vec::new();
                self.each_item(|this| {
                    let value = this.value(item, is_kept, depth + 1)?;
                    items.extend((is_kept && !value.is_null()).then_some(value));
                    Ok(())
                })?;
                items.into()
            }
            Schema::Map(item) => {
                self.each_item(|this| {
                    this.bytes().and(this.value(item, false, depth + 1)).map(drop)
                })?;
                Value::Null
            }
            Schema::Union(branches) => {
                let branch = usize::try_from(self.long()?).ok().and_then(|at| branches.get(at));
                self.value(branch.ok_or("invalid Avro union")?, is_kept, depth + 1)?
            }
        })
    }

    /// Decodes the blocks of an array or a map.
    fn each_item(&mut self, mut item: impl FnMut(&mut Self) -> Decoded<()>) -> Decoded<()> {
        loop {
            let count = self.long()?;
            match count {
                0 => return Ok(()),
                // The size of the block in bytes follows a negative count.
                ..0 => drop(self.long()?),
                1.. => {}
            }
            (0..count.unsigned_abs()).try_for_each(|_| item(self))?;
        }
    }

    fn long(&mut self) -> Decoded<i64> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err("an Avro number is too long".into())
    }

    fn bytes(&mut self) -> Decoded<&'a [u8]> {
        let length = usize::try_from(self.long()?).map_err(|_| "negative Avro length")?;
        self.take(length)
    }

    fn take(&mut self, length: usize) -> Decoded<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(|| TOO_SHORT.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use larder_core::Random;
    use serde_json::json;

    use super::*;

    fn with_length(bytes: &[u8]) -> Vec<u8> {
        let zigzag = bytes.len() * 2;
        [&[zigzag as u8 | 0x80, (zigzag >> 7) as u8], bytes].concat()
    }

    fn container(schema: &Value, record: &[u8]) -> Vec<u8> {
        let key = with_length(b"avro.schema");
        let schema = with_length(schema.to_string().as_bytes());
        let sync = [7; SYNC_LENGTH];
        [MAGIC, &[2], &key, &schema, &[0], &sync, &[2], &with_length(record), &sync].concat()
    }

    fn records(file: &[u8]) -> Decoded<Vec<Value>> {
        let mut all = Vec::new();
        for_each_record(file, &["a", "c"], |record| {
            all.push(record);
            Ok(())
        })?;
        Ok(all)
    }

    fn example() -> Vec<u8> {
        let fields = json!([
            {"name": "a", "type": "long"},
            {"name": "b", "type": ["null", "string"]},
            {"name": "c", "type": {"type": "array", "items": "int"}},
        ]);
        container(
            &json!({"type": "record", "name": "r", "fields": fields}),
            b"\x36\x02\x06foo\x03\x04\x06\x7f\0",
        )
    }

    #[test]
    fn only_wanted_fields_are_kept() {
        assert_eq!(records(&example()), Ok(vec![json!({"a": 27, "c": [3, -64]})]));
    }

    #[test]
    fn endless_values_without_bytes_are_refused() {
        let file = container(
            &json!({"type": "array", "items": "null"}),
            b"\xfe\xff\xff\xff\xff\xff\x7f\0",
        );
        assert_eq!(records(&file), Err("too many Avro values".into()));
    }

    #[test]
    fn damage_never_panics() {
        let random = Random::seeded(1);
        let failures = (0..5_000).filter(|_| {
            let mut file = example();
            let at = random.below(file.len() as u64) as usize;
            file[at] = random.next() as u8;
            records(&file).is_err()
        });
        assert!(failures.count() > 2_000);
    }
}
