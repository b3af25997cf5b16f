// SPDX-License-Identifier: Apache-2.0
//! The types that settings can have.

use std::{collections::BTreeMap, fmt, marker::PhantomData, path::PathBuf, str::FromStr};

use larder_core::{ByteSize, Error, Priority};
use serde::de::{self, DeserializeOwned};

use crate::HumanDuration;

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

/// Deserializes a string through `FromStr`, preserving that implementation's error message.
#[doc(hidden)]
pub struct FromStrVisitor<T> {
    /// The type to parse.
    pub target: PhantomData<T>,
    /// Describes a valid value in error messages.
    pub expected: &'static str,
}

impl<T: FromStr<Err = Error>> de::Visitor<'_> for FromStrVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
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
                let target = std::marker::PhantomData;
                from.deserialize_str($crate::FromStrVisitor { target, expected: $expected })
            }
        })*
    };
}

parsed_setting_types! { HumanDuration => "duration", "a duration in quotes, such as \"60s\""; }
