// SPDX-License-Identifier: Apache-2.0
//! safetensors and NumPy: a header says how many bytes follow.

use serde_json::{Map, Value};

use crate::ranges::{Ranges, Verdict, holds};

const OTHER_LENGTH: &str = "it has not as many bytes as its header says";

pub(crate) fn safetensors(file: &mut Ranges) -> Verdict {
    let length = file.number(8)?;
    let header: Map<String, Value> = serde_json::from_slice(&file.next(length)?)?;
    let end = header.values().filter_map(|tensor| tensor["data_offsets"][1].as_u64()).max();
    holds(end.unwrap_or(0) == file.length - file.at, OTHER_LENGTH)
}

pub(crate) fn numpy(file: &mut Ranges) -> Verdict {
    let start = file.next(8)?;
    holds(start.starts_with(b"\x93NUMPY"), "it does not begin with NUMPY")?;
    let length = file.number(if start[6] == 1 { 2 } else { 4 })?;
    let bytes = array_bytes(&String::from_utf8_lossy(&file.next(length)?));
    // More arrays may follow.
    holds(bytes.unwrap_or(0) <= file.length - file.at, OTHER_LENGTH)
}

/// `None` for records and objects.
fn array_bytes(header: &str) -> Option<u64> {
    let kind = header.split_once("'descr': '")?.1.split(['\'', '[']).next()?;
    let each =
        kind.get(2..)?.parse::<u64>().ok()?.saturating_mul(if kind.contains('U') { 4 } else { 1 });
    let shape = header.split_once("'shape': (")?.1.split(')').next()?.split(',');
    Some(shape.filter_map(|it| it.trim().parse().ok()).fold(each, u64::saturating_mul))
}
