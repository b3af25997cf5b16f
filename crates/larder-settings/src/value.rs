// SPDX-License-Identifier: Apache-2.0
//! The types that settings can have.

use std::{
    collections::BTreeMap, fmt, marker::PhantomData, path::PathBuf, str::FromStr, time::Duration,
};

use larder_core::{ByteSize, Error, Priority};
use serde::de::{self, DeserializeOwned};

/// A type that a setting of the section `S` can have. The parameter lets the crate that declares a
/// section implement this for a type of another crate.
pub trait SettingType<S>: DeserializeOwned + fmt::Debug {
    /// The type's name, as shown to users.
    const WORD: &'static str;
    /// Whether the setting may be omitted even without a default.
    const OPTIONAL: bool = false;
    /// Whether values consist of local paths.
    const IS_PATH: bool = false;
}

impl<S, T: SettingType<S>> SettingType<S> for Option<T> {
    const WORD: &'static str = T::WORD;
    const OPTIONAL: bool = true;
    const IS_PATH: bool = T::IS_PATH;
}

impl<S> SettingType<S> for PathBuf {
    const WORD: &'static str = "path";
    const IS_PATH: bool = true;
}

impl<S> SettingType<S> for Vec<PathBuf> {
    const WORD: &'static str = "list of paths";
    const IS_PATH: bool = true;
}

/// Implements `SettingType` for each `Type => "name"` entry.
#[macro_export]
macro_rules! setting_types {
    ($($kind:ty => $word:literal),* $(,)?) => {
        $(impl<S> $crate::SettingType<S> for $kind { const WORD: &'static str = $word; })*
    };
}

setting_types! {
    bool => "true or false",
    u32 => "number",
    u64 => "number",
    String => "string",
    Vec<String> => "list of strings",
    BTreeMap<String, String> => "table of strings",
    ByteSize => "size",
    Priority => "`low`, `normal` or `high`",
}

/// A duration: `60s`, `5m`, `1h`, `2d`, `250ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HumanDuration(pub Duration);

/// Duration units and their length in milliseconds.
const UNITS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

impl FromStr for HumanDuration {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let wrong = || {
            Error::invalid(format!(
                "'{text}' is not a duration; expected a whole number with a unit, such as 250ms, \
                 60s, 5m, 1h or 2d"
            ))
        };
        let trimmed = text.trim();
        let digits = trimmed.find(|c: char| !c.is_ascii_digit()).ok_or_else(wrong)?;
        let (number, unit) = trimmed.split_at(digits);
        let number: u64 = number.parse().map_err(|_| wrong())?;
        let known = UNITS.iter().find(|(name, _)| *name == unit.trim());
        let millis = number.checked_mul(known.ok_or_else(wrong)?.1).ok_or_else(wrong)?;
        Ok(Self(Duration::from_millis(millis)))
    }
}

/// Deserializes a string through `FromStr`, preserving that implementation's error message.
#[doc(hidden)]
pub struct FromStrVisitor<T>(pub PhantomData<T>, pub &'static str);

impl<T: FromStr<Err = Error>> de::Visitor<'_> for FromStrVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.1)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(|error: Error| E::custom(error.message()))
    }
}

/// Makes a setting type of each `Type => "name", "expected value"` entry that implements `FromStr`.
#[macro_export]
macro_rules! parsed_setting_types {
    ($($kind:ident => $word:literal, $expected:literal;)*) => {
        $($crate::setting_types!($kind => $word);
        impl<'de> serde::Deserialize<'de> for $kind {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                from.deserialize_str($crate::FromStrVisitor(std::marker::PhantomData, $expected))
            }
        })*
    };
}

parsed_setting_types! { HumanDuration => "duration", "a duration in quotes, such as \"60s\""; }
