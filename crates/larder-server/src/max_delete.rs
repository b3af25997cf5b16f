// SPDX-License-Identifier: Apache-2.0
//! Parses the `--max-delete` flag and the `max_delete` setting.

use std::{fmt, str::FromStr};

use larder_core::Error;
use serde::{Deserialize, Deserializer, de};

/// The maximum number of extraneous files that a sync may remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MaxDelete {
    /// A percentage of the destination: `50%`.
    Percent(u8),
    /// A file count: `100files`.
    Files(u64),
}

impl MaxDelete {
    /// Returns the percentage of the destination that may be removed.
    pub fn percent(self) -> u8 {
        match self {
            Self::Percent(percent) => percent,
            Self::Files(_) => 100,
        }
    }

    /// Returns the number of files that may be removed, if the limit is a count.
    pub fn files(self) -> Option<u64> {
        match self {
            Self::Files(files) => Some(files),
            Self::Percent(_) => None,
        }
    }
}

impl Default for MaxDelete {
    fn default() -> Self {
        Self::Percent(50)
    }
}

impl FromStr for MaxDelete {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let (digits, unit) =
            text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
        let percent = digits.parse().ok().filter(|percent| *percent <= 100);
        let parsed = match unit.trim().to_lowercase().as_str() {
            "" if percent == Some(0) => Some(Self::Files(0)),
            // Either guess could remove more files than the user meant to allow.
            "" if !digits.is_empty() => {
                return Err(Error::invalid(format!(
                    "the limit needs a unit; write {digits}files for a count, or a percentage of \
                     the destination such as 50%"
                )));
            }
            "%" => percent.map(Self::Percent),
            "file" | "files" => digits.parse().ok().map(Self::Files),
            _ => None,
        };
        parsed.ok_or_else(|| {
            Error::invalid("expected a percentage from 0% to 100%, or a count such as 500files")
        })
    }
}

impl<'de> Deserialize<'de> for MaxDelete {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NumberOrText)
    }
}

struct NumberOrText;

impl de::Visitor<'_> for NumberOrText {
    type Value = MaxDelete;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a percentage such as \"50%\", or a count such as \"500files\"")
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<MaxDelete, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<MaxDelete, E> {
        text.parse().map_err(|error: Error| E::custom(error.message()))
    }
}
