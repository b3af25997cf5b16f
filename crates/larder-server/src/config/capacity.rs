// SPDX-License-Identifier: Apache-2.0
//! Sizes that may be given as a percentage of a disk or of the memory.

use std::str::FromStr;

use larder_core::{ByteSize, Error};
use larder_settings::setting_types;
use serde::{Deserialize, Deserializer, de};

/// A size, such as `100GiB` or `80%`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capacity {
    /// A fixed size.
    Bytes(ByteSize),
    /// From 1 to 100 percent of what the machine has.
    Percent(u8),
}

impl Capacity {
    /// Returns the size on a disk or in a memory of size `total`.
    pub fn of(self, total: ByteSize) -> ByteSize {
        match self {
            Self::Bytes(size) => size,
            Self::Percent(percent) => ByteSize(total.0 / 100 * u64::from(percent)),
        }
    }
}

impl FromStr for Capacity {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let Some(number) = text.trim().strip_suffix('%') else {
            return text.parse().map(Self::Bytes);
        };
        match number.trim().parse() {
            Ok(percent @ 1..=100) => Ok(Self::Percent(percent)),
            _ => Err(Error::invalid(format!(
                "'{text}' is not a percentage; use a whole number from 1% to 100%"
            ))),
        }
    }
}

impl<'de> Deserialize<'de> for Capacity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let parsed = match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) => text.parse().map_err(|it: Error| it.message().to_owned()),
            other => other.try_into().map(Self::Bytes).map_err(|it| it.message().to_owned()),
        };
        parsed.map_err(de::Error::custom)
    }
}

setting_types! { Capacity => "size" }

/// Parses the percentage of a flag, with or without its sign.
pub(crate) fn parse_percent(text: &str) -> Result<u32, std::num::ParseIntError> {
    text.strip_suffix('%').unwrap_or(text).parse()
}
