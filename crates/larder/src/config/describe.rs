// SPDX-License-Identifier: Apache-2.0
//! Reflection for settings. A single declaration generates the struct, its defaults, its validation
//! and its documentation, so they cannot drift apart.

use std::{fmt::Debug, path::PathBuf};

use larder_core::{ByteSize, Priority};
use larder_fuse::Passthrough;
use larder_ufs::mount::Addressing;
use serde::de::DeserializeOwned;

use super::value::{
    Authorize, FreshnessSetting, HumanDuration, Listen, LogFormat, LogLevel, MountSelector, Prefix,
    Price, TableSetting,
};
use crate::max_delete::MaxDelete;

/// Describes one setting.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Field {
    /// The setting's TOML key.
    pub(crate) name: &'static str,
    /// The raw doc comment.
    doc: &'static str,
    /// The value's type, as shown to users.
    pub(crate) type_name: &'static str,
    /// The default value, or `None` if the setting is unset by default.
    pub(crate) default: Option<fn() -> toml::Value>,
    /// Whether a value must be given.
    pub(crate) required: bool,
    /// Whether the field is an `Option`. If so, its default appears only in documentation and
    /// `config show`.
    pub(crate) is_optional: bool,
    /// Whether the value consists of local paths.
    pub(crate) is_path: bool,
    /// Validates a value, returning an error message if it is invalid.
    pub(crate) check: fn(&toml::Value) -> Result<(), String>,
    /// Returns a text that is the same for all spellings of a value, such as `1GiB` and `1024MiB`.
    pub(crate) canonical: fn(&toml::Value) -> String,
}

/// How often a section may appear.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// The top-level keys, before the first table.
    Root,
    /// A single table.
    One,
    /// An array of tables.
    Many,
}

/// Describes a group of settings: one TOML table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Section {
    /// The table name; empty for the top level.
    pub(crate) name: &'static str,
    /// How often the section may appear.
    pub(crate) shape: Shape,
    /// The raw doc comment.
    doc: &'static str,
    /// The settings in this section.
    pub(crate) fields: &'static [Field],
}

impl Field {
    #[doc(hidden)]
    pub(crate) const fn new<T: SettingType>(
        name: &'static str,
        doc: &'static str,
        default: Option<fn() -> toml::Value>,
    ) -> Self {
        let required = default.is_none() && !T::OPTIONAL;
        let (type_name, is_optional, is_path) = (T::WORD, T::OPTIONAL, T::IS_PATH);
        Self {
            name,
            doc,
            type_name,
            default,
            required,
            is_optional,
            is_path,
            check: check::<T>,
            canonical: canonical::<T>,
        }
    }

    /// Returns the doc comment as a single paragraph.
    pub(crate) fn doc(&self) -> String {
        paragraph(self.doc)
    }
}

/// The documentation and fields that `settings!` generates for a section.
#[doc(hidden)]
pub(crate) struct SectionDescription {
    pub(crate) doc: &'static str,
    pub(crate) fields: &'static [Field],
}

impl Section {
    #[doc(hidden)]
    pub(crate) const fn new(
        name: &'static str,
        shape: Shape,
        described: SectionDescription,
    ) -> Self {
        let SectionDescription { doc, fields } = described;
        Self { name, shape, doc, fields }
    }

    /// Returns the doc comment as a single paragraph.
    pub(crate) fn doc(&self) -> String {
        paragraph(self.doc)
    }

    /// Looks up a setting by name.
    pub(crate) fn field(&self, name: &str) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.name == name)
    }
}

fn paragraph(doc: &str) -> String {
    doc.lines().map(str::trim).collect::<Vec<_>>().join(" ").trim().to_owned()
}

fn check<T: SettingType>(value: &toml::Value) -> Result<(), String> {
    let checked: Result<T, _> = value.clone().try_into();
    checked.map(drop).map_err(|error| error.message().trim().to_owned())
}

fn canonical<T: SettingType>(value: &toml::Value) -> String {
    format!("{:?}", value.clone().try_into::<T>())
}

/// A type that a setting can have.
pub(crate) trait SettingType: DeserializeOwned + Debug {
    /// The type's name, as shown to users.
    const WORD: &'static str;
    /// Whether the setting may be omitted even without a default.
    const OPTIONAL: bool = false;
    /// Whether values consist of local paths.
    const IS_PATH: bool = false;
}

impl<T: SettingType> SettingType for Option<T> {
    const WORD: &'static str = T::WORD;
    const OPTIONAL: bool = true;
    const IS_PATH: bool = T::IS_PATH;
}

impl SettingType for PathBuf {
    const WORD: &'static str = "path";
    const IS_PATH: bool = true;
}

impl SettingType for Vec<PathBuf> {
    const WORD: &'static str = "list of paths";
    const IS_PATH: bool = true;
}

/// Implements `SettingType` for each `Type => "name"` entry.
macro_rules! written {
    ($($kind:ty => $word:literal),* $(,)?) => {
        $(impl SettingType for $kind { const WORD: &'static str = $word; })*
    };
}

written! {
    bool => "true or false",
    u32 => "number",
    u64 => "number",
    String => "string",
    Vec<String> => "list of strings",
    std::collections::BTreeMap<String, String> => "table of strings",
    Listen => "address:port",
    ByteSize => "size",
    HumanDuration => "duration",
    Authorize => "`policy` or `store`",
    TableSetting => "`auto`, `iceberg`, `delta` or `none`",
    Price => "price",
    MaxDelete => "percentage or count",
    MountSelector => "mount name",
    Prefix => "path",
    Priority => "`low`, `normal` or `high`",
    FreshnessSetting => "duration, `immutable` or `always`",
    Addressing => "`auto`, `path` or `virtual`",
    Passthrough => "`auto` or `off`",
    LogLevel => "`error`, `warn`, `info`, `debug`, `trace` or a filter",
    LogFormat => "`text` or `json`",
}

/// Declares a section: a struct whose doc comments, types and defaults are also available at run
/// time.
macro_rules! settings {
    ($(#[doc = $about:literal])* $section:ident {
        $($(#[doc = $doc:literal])* $field:ident: $kind:ty $(= $default:literal)?,)*
    }) => {
        $(#[doc = $about])*
        #[derive(Debug, Clone, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct $section {
            $($(#[doc = $doc])* pub(crate) $field: $kind,)*
        }
        impl $section {
            /// The documentation and fields of this section.
            pub(crate) const DESCRIBED: $crate::config::describe::SectionDescription = {
                use $crate::config::describe::{SectionDescription, Field};
                SectionDescription {
                    doc: concat!($($about, "\n"),*),
                    fields: &[$(Field::new::<$kind>(
                        stringify!($field),
                        concat!($($doc, "\n"),*),
                        settings!(@default $($default)?),
                    ),)*],
                }
            };
        }
    };
    (@default) => { None };
    (@default $default:literal) => { Some(|| toml::Value::from($default)) };
}

/// Declares the complete configuration from its sections.
macro_rules! sections {
    ($(#[doc = $about:literal])* $config:ident {
        root { $root:ident: $root_kind:ident }
        one { $($one:ident: $one_kind:ident,)* }
        many { $($many:ident: $many_kind:ident,)* }
    }) => {
        $(#[doc = $about])*
        #[derive(Debug, Clone)]
        pub(crate) struct $config {
            /// The top-level settings.
            pub(crate) $root: $root_kind,
            $(#[doc = concat!("`[", stringify!($one), "]`")] pub(crate) $one: $one_kind,)*
            $(#[doc = concat!("`[[", stringify!($many), "]]`")]
              pub(crate) $many: Vec<$many_kind>,)*
        }
        impl $config {
            /// Descriptions of all sections and their settings.
            pub(crate) const SECTIONS: &'static [$crate::config::describe::Section] = {
                use $crate::config::describe::{Section, Shape};
                &[
                    Section::new("", Shape::Root, $root_kind::DESCRIBED),
                    $(Section::new(stringify!($one), Shape::One, $one_kind::DESCRIBED),)*
                    $(Section::new(stringify!($many), Shape::Many, $many_kind::DESCRIBED),)*
                ]
            };

            /// Builds the typed configuration from values that have been validated individually.
            pub(crate) fn from_layers(
                layers: &$crate::config::ConfigLayers,
            ) -> Result<Self, larder_core::Error> {
                Ok(Self {
                    $root: layers.one("")?,
                    $($one: layers.one(stringify!($one))?,)*
                    $($many: layers.many(stringify!($many))?,)*
                })
            }
        }
    };
}

pub(super) use {sections, settings};
