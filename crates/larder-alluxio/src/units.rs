// SPDX-License-Identifier: Apache-2.0
//! Parses Alluxio's sizes and durations, and formats them exactly in Larder's units.

use larder_core::ByteSize;

/// Parses a size in bytes. All of Alluxio's units are binary: its `1GB` is Larder's `1GiB`.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    let (number, unit) = split(text);
    let prefix = unit.strip_suffix('b').unwrap_or(&unit);
    let binary = match prefix {
        "" | "k" | "m" | "g" | "t" | "p" => Some(prefix),
        _ => prefix.strip_suffix('i').filter(|it| it.len() == 1),
    };
    let size = binary.and_then(|it| format!("{number}{it}").parse::<ByteSize>().ok());
    size.map(|size| size.0)
        .ok_or_else(|| format!("{text:?} is not a size; expected one such as 16GB"))
}

/// Parses a duration in milliseconds, which may be negative.
pub(crate) fn parse_millis(text: &str) -> Result<i64, String> {
    let (number, unit) = split(text);
    let scale = match unit.as_str() {
        "" | "ms" | "millisecond" => Some(1),
        "s" | "sec" | "second" => Some(1_000),
        "m" | "min" | "minute" => Some(60_000),
        "h" | "hr" | "hour" => Some(3_600_000),
        "d" | "day" => Some(86_400_000),
        _ => None,
    };
    let millis = scale.and_then(|scale| number.parse::<i64>().ok()?.checked_mul(scale));
    millis.ok_or_else(|| format!("{text:?} is not a duration; expected one such as 30sec or 5min"))
}

pub(crate) fn format_size(bytes: u64) -> String {
    let units = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    in_largest_unit(bytes, &units).unwrap_or_else(|| format!("{bytes}B"))
}

pub(crate) fn format_millis(millis: u64) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    in_largest_unit(millis, &units).unwrap_or_else(|| format!("{millis}ms"))
}

fn in_largest_unit(amount: u64, units: &[(&str, u64)]) -> Option<String> {
    let (name, scale) = units.iter().find(|(_, scale)| amount.is_multiple_of(*scale))?;
    Some(format!("{}{name}", amount / scale))
}

/// Splits off the unit, in lowercase.
fn split(text: &str) -> (&str, String) {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    (number.trim(), text[number.len()..].to_ascii_lowercase())
}
