// SPDX-License-Identifier: Apache-2.0
//! Reflection for settings. A single declaration generates the struct, its defaults, its validation
//! and its documentation, so they cannot drift apart.

use larder_core::{Error, Result};
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::SettingType;

/// Describes one setting.
#[derive(Debug, Clone, Copy)]
pub struct Field {
    /// The setting's TOML key.
    pub name: &'static str,
    /// The raw doc comment.
    doc: &'static str,
    /// The value's type, as shown to users.
    pub type_name: &'static str,
    /// The default value, or `None` if the setting is unset by default.
    pub default: Option<fn() -> Value>,
    /// Whether a value must be given.
    pub required: bool,
    /// Whether the field is an `Option`. If so, its default appears only in documentation and
    /// `config show`.
    pub is_optional: bool,
    /// Whether the value consists of local paths.
    pub is_path: bool,
    /// Validates a value, returning an error message if it is invalid.
    pub check: fn(&Value) -> Result<(), String>,
    /// Returns a text that is the same for all spellings of a value, such as `1GiB` and `1024MiB`.
    pub canonical: fn(&Value) -> String,
}

/// How often a section may appear.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// The top-level keys, before the first table.
    Root,
    /// A single table.
    One,
    /// An array of tables.
    Many,
}

/// Describes a group of settings: one TOML table.
#[derive(Debug, Clone, Copy)]
pub struct Section {
    /// The table name; empty for the top level.
    pub name: &'static str,
    /// How often the section may appear.
    pub shape: Shape,
    /// The raw doc comment.
    pub doc: &'static str,
    /// The settings in this section.
    pub fields: &'static [Field],
}

impl Field {
    #[doc(hidden)]
    pub const fn new<S, T: SettingType<S>>(
        name: &'static str,
        doc: &'static str,
        default: Option<fn() -> Value>,
    ) -> Self {
        Self {
            name,
            doc,
            type_name: T::WORD,
            default,
            required: default.is_none() && !T::OPTIONAL,
            is_optional: T::OPTIONAL,
            is_path: T::IS_PATH,
            check: |value| match value.clone().try_into::<T>() {
                Ok(_) => Ok(()),
                Err(error) => Err(error.message().trim().to_owned()),
            },
            canonical: |value| format!("{:?}", value.clone().try_into::<T>()),
        }
    }

    /// Returns the doc comment as a single paragraph.
    pub fn doc(&self) -> String {
        paragraph(self.doc)
    }
}

impl Section {
    /// Returns the doc comment as a single paragraph.
    pub fn doc(&self) -> String {
        paragraph(self.doc)
    }

    /// Looks up a setting by name.
    pub fn field(&self, name: &str) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Returns the full key of a setting, such as `s3.listen`.
    pub fn key(&self, field: &Field) -> String {
        match self.shape {
            Shape::Root => field.name.to_owned(),
            Shape::One | Shape::Many => format!("{}.{}", self.name, field.name),
        }
    }

    /// Validates a value. The error names the setting and its type.
    pub fn check(&self, field: &Field, value: &Value) -> Result<()> {
        let wrong =
            |why| Error::invalid(format!("{} ({}): {why}", self.key(field), field.type_name));
        (field.check)(value).map_err(wrong)
    }

    /// Validates a table from another node, and returns its settings without the unknown ones.
    pub fn known(&self, table: &Table) -> Result<Vec<(&'static str, Value)>> {
        let mut known = Vec::new();
        for (name, value) in table {
            match self.field(name) {
                Some(field) => {
                    known.push((field.name, self.check(field, value).map(|()| value.clone())?))
                }
                None => tracing::warn!(name, "ignoring unknown setting received from another node"),
            }
        }
        Ok(known)
    }

    /// Builds the section's struct from the values that were `given` and the defaults.
    pub fn parse<T: DeserializeOwned>(&self, mut given: Table) -> Result<T> {
        for field in self.fields.iter().filter(|field| !field.is_optional) {
            if let Some(default) = field.default {
                given.entry(field.name).or_insert_with(default);
            }
        }
        let wrong = |why: &str| Error::invalid(format!("[{}] {}", self.name, why.trim()));
        given.try_into().map_err(|error: toml::de::Error| wrong(error.message()))
    }
}

fn paragraph(doc: &str) -> String {
    doc.lines().map(str::trim).collect::<Vec<_>>().join(" ").trim().to_owned()
}

/// Declares a section: a struct whose doc comments, types and defaults are also available at run
/// time.
#[macro_export]
macro_rules! settings {
    ($(#[doc = $about:literal])* $vis:vis struct $section:ident {
        $($(#[doc = $doc:literal])* $field:ident: $kind:ty $(= $default:literal)?,)*
    }) => {
        $(#[doc = $about])*
        #[derive(Debug, Clone, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        $vis struct $section {
            $($(#[doc = $doc])* $vis $field: $kind,)*
        }
        impl $section {
            /// Describes these settings as the table or the list of tables `name`.
            $vis const fn section(name: &'static str, shape: $crate::Shape) -> $crate::Section {
                const FIELDS: &[$crate::Field] = &[$($crate::Field::new::<$section, $kind>(
                    stringify!($field),
                    concat!($($doc, "\n"),*),
                    $crate::settings!(@default $($default)?),
                ),)*];
                $crate::Section { name, shape, doc: concat!($($about, "\n"),*), fields: FIELDS }
            }
        }
    };
    (@default) => { None };
    (@default $default:literal) => { Some(|| toml::Value::from($default)) };
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use toml::toml;

    use super::*;
    use crate::HumanDuration;

    settings! {
        /// A table
        /// for tests.
        struct Example {
            /// Required.
            name: String,
            /// Has a default.
            every: HumanDuration = "5m",
            /// Its default is only documentation.
            limit: Option<u32> = 7,
        }
    }

    const SECTION: Section = Example::section("example", Shape::Many);

    #[test]
    fn defaults_complete_what_is_given() {
        let Example { name, every, limit } = SECTION.parse(toml! { name = "a" }).unwrap();
        assert_eq!((name.as_str(), every.0, limit), ("a", Duration::from_secs(300), None));
        let missing = SECTION.parse::<Example>(Table::new()).unwrap_err();
        assert_eq!(missing.to_string(), "[example] missing field `name`");
        assert_eq!(SECTION.doc(), "A table for tests.");
    }

    #[test]
    fn another_nodes_unknown_settings_are_skipped_and_its_invalid_ones_rejected() {
        let known = SECTION.known(&toml! { limit = 1 of_a_later_release = true }).unwrap();
        assert_eq!(known, [("limit", Value::from(1))]);
        let error = SECTION.known(&toml! { every = "60" }).unwrap_err().to_string();
        assert!(error.starts_with("example.every (duration): '60' is not a duration"), "{error}");
    }
}
