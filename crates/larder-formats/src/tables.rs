// SPDX-License-Identifier: Apache-2.0
//! ORC and Avro.

use crate::ranges::{Ranges, Verdict, holds, varint};

/// The last field of a postscript. Its three letters alone are in many a text.
const ORC: &[u8] = b"\x82\xf4\x03\x03ORC";

/// Its last byte is the length of the postscript, whose first field is that of the footer.
pub(crate) fn orc(file: &mut Ranges) -> Verdict {
    holds(file.next(3)? == b"ORC", "it does not begin with ORC")?;
    let length = u64::from(file.last(1)?[0]);
    let script = file.last(length + 1)?;
    holds(script[..length as usize].ends_with(ORC), "its postscript is missing")?;
    holds(varint(&mut &script[1..])? < file.length - length, "its footer is longer than it")
}

/// A map of metadata, then blocks that each end with the mark behind that map.
pub(crate) fn avro(file: &mut Ranges) -> Verdict {
    holds(file.next(4)? == b"Obj\x01", "it does not begin with Obj")?;
    let skip = |file: &mut Ranges| {
        let length = varint(file)?;
        holds(length % 2 == 0, "a length is negative")?;
        file.skip(length / 2)
    };
    while let count @ 1.. = varint(file)? {
        // The lowest bit is the sign, and a negative count has the bytes of all its pairs behind
        // it.
        (0..if count % 2 == 1 { 1 } else { count }).try_for_each(|_| skip(file))?;
    }
    let mark = file.next(16)?;
    // Else a file of zeros would consist of empty blocks.
    holds(mark != [0; 16], "its header ends in zeros")?;
    while file.at < file.length {
        varint(file)?;
        skip(file)?;
        holds(file.next(16)? == mark, "a block does not end with its mark")?;
    }
    Ok(())
}
