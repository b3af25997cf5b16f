// SPDX-License-Identifier: Apache-2.0
//! Durations as people write them.

use std::{str::FromStr, time::Duration};

use larder_core::Error;

/// A duration, such as `250ms`, `5min`, `1.5h` or `1h30m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HumanDuration(pub Duration);

/// The names of each unit, and its length in milliseconds. Other programs take `M` for a month, so
/// the names are case-sensitive.
const UNITS: [(&[&str], u64); 6] = [
    (&["ms", "msec", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 604_800_000),
];

impl FromStr for HumanDuration {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let millis = sum_of_terms(text.trim()).ok_or_else(|| {
            Error::invalid(format!(
                "'{text}' is not a duration; expected a number with a unit, such as 250ms, 60s, \
                 5m, 1h30m or 2d"
            ))
        })?;
        Ok(Self(Duration::from_millis(millis)))
    }
}

/// Adds up one or more numbers with their units, in milliseconds.
fn sum_of_terms(mut text: &str) -> Option<u64> {
    let mut sum: u64 = 0;
    loop {
        let (number, rest) = split_while(text, |it| it.is_ascii_digit() || it == '.');
        let (unit, rest) = split_while(rest, |it| it.is_ascii_alphabetic());
        let (_, unit_millis) = UNITS.iter().find(|(names, _)| names.contains(&unit))?;
        sum = sum.checked_add(multiply(number, *unit_millis)?)?;
        if rest.is_empty() {
            return Some(sum);
        }
        text = rest;
    }
}

/// Returns the longest prefix that `accepts`, and the rest without leading spaces.
fn split_while(text: &str, accepts: fn(char) -> bool) -> (&str, &str) {
    let (prefix, rest) = text.split_at(text.find(|it| !accepts(it)).unwrap_or(text.len()));
    (prefix, rest.trim_start())
}

/// Multiplies a decimal number by `unit`, unless the result has a fraction.
fn multiply(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u64.checked_pow(fraction.len().try_into().ok()?)?;
    let product = digits.checked_mul(unit)?;
    product.is_multiple_of(divisor).then(|| product / divisor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_fractions_and_long_units_are_accepted() {
        for (text, millis) in [
            ("250ms", 250),
            (" 60 s ", 60_000),
            ("5min", 300_000),
            ("1h30m", 5_400_000),
            ("1 hour 30 minutes", 5_400_000),
            ("1.5h", 5_400_000),
            ("0.25s", 250),
            ("2w", 1_209_600_000),
            ("0s", 0),
        ] {
            let expected = HumanDuration(Duration::from_millis(millis));
            assert_eq!(text.parse().ok(), Some(expected), "{text}");
        }
    }

    #[test]
    fn doubtful_durations_are_rejected() {
        let too_long = "99999999999999999d";
        for text in ["", "60", "1h30", "h", ".s", "1.2.3s", "-1s", "1M", "0.5ms", "1é", too_long] {
            assert!(text.parse::<HumanDuration>().is_err(), "{text}");
        }
    }
}
