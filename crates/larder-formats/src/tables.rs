// SPDX-License-Identifier: Apache-2.0
//! Parquet, ORC and Avro.

use std::io::Read;

use larder_core::footer;
use parquet::file::metadata::ParquetMetaDataReader;

use crate::ranges::{Ranges, Verdict, holds};

/// Answers its columns; none where the footer is encrypted.
pub(crate) fn parquet(file: &mut Ranges) -> Verdict<Vec<String>> {
    let (start, end) = (file.next(4)?, file.last(8)?);
    let length = footer::length(&end, file.length)?;
    holds(end.ends_with(&start), "it does not begin with PAR1")?;
    if start == b"PARE" {
        return Ok(Vec::new());
    }
    let told = ParquetMetaDataReader::decode_metadata(&file.last(length + 8)?[..length as usize])?;
    let chunks = told.row_groups().iter().flat_map(|group| group.columns());
    let bytes = chunks
        .filter(|it| it.file_path().is_none())
        .fold(0_u64, |sum, it| sum.saturating_add(it.compressed_size().cast_unsigned()));
    holds(bytes <= file.length - length - 12, "its footer tells of more bytes than there are")?;
    let columns = told.file_metadata().schema_descr().columns().iter();
    Ok(columns
        .map(|it| {
            let meaning = it.logical_type_ref().map(|it| format!(" ({it:?})")).unwrap_or_default();
            format!("{} {}{meaning}", it.path().string(), it.physical_type())
        })
        .collect())
}

/// Its last byte is the length of the postscript, whose first field is that of the footer.
pub(crate) fn orc(file: &mut Ranges) -> Verdict {
    holds(file.next(3)? == b"ORC", "it does not begin with ORC")?;
    let length = u64::from(file.last(1)?[0]);
    let script = file.last(length + 1)?;
    holds(script[..length as usize].ends_with(b"ORC"), "its postscript is missing")?;
    holds(varint(&mut &script[1..])? < file.length - length, "its footer is longer than it")
}

/// A map of metadata, then blocks that each end with the mark behind that map.
pub(crate) fn avro(file: &mut Ranges) -> Verdict {
    holds(file.next(4)? == b"Obj\x01", "it does not begin with Obj")?;
    let skip =
        |file: &mut Ranges| varint(file).map(|length| file.at = file.at.saturating_add(length / 2));
    while let count @ 1.. = varint(file)? {
        // The lowest bit is the sign, and a negative count has the bytes of all its pairs behind
        // it.
        (0..if count % 2 == 1 { 1 } else { count }).try_for_each(|_| skip(file))?;
    }
    let mark = file.next(16)?;
    while file.at < file.length {
        varint(file)?;
        skip(file)?;
        holds(file.next(16)? == mark, "a block does not end with its mark")?;
    }
    Ok(())
}

fn varint(bytes: &mut impl Read) -> Verdict<u64> {
    let (mut number, mut byte) = (0, [0]);
    for shift in (0..64).step_by(7) {
        bytes.read_exact(&mut byte).map_err(|_| "it ends too early")?;
        number |= u64::from(byte[0] & 0x7f) << shift;
        if byte[0] < 0x80 {
            return Ok(number);
        }
    }
    Err("a number has no end".into())
}
