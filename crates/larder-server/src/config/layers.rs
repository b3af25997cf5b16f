// SPDX-License-Identifier: Apache-2.0
//! Layered configuration values, each tagged with the layer that set it.

use std::{cmp::Reverse, collections::BTreeMap, path::Path};

use larder_core::Result;
use larder_settings::{Field, Section, Shape};
use larder_ufs::location::redact_credentials;
use serde::de::DeserializeOwned;
use toml::Value;

use super::settings::Config;

/// The source of a configuration value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum ConfigSource {
    /// The built-in default.
    #[display("default")]
    Default,
    /// The configuration file.
    #[display("file, line {line}")]
    File {
        /// The line number, starting at 1.
        line: usize,
    },
    /// An environment variable.
    #[display("environment")]
    Environment,
    /// The command line.
    #[display("flag")]
    Flag,
    /// Another node of the cluster.
    #[display("cluster")]
    Cluster,
    /// `larder mount`.
    #[display("command")]
    Command,
}

/// The values of one TOML table, each with its source.
#[derive(Debug, Clone, Default)]
pub struct ConfigTable(BTreeMap<&'static str, (Value, ConfigSource)>);

impl ConfigTable {
    pub(super) fn with_defaults(section: &Section) -> Self {
        let values = section.fields.iter().filter_map(|field| {
            let value = field.default?();
            Some((field.name, (value, ConfigSource::Default)))
        });
        Self(values.collect())
    }

    pub(super) fn set(&mut self, name: &'static str, value: Value, source: ConfigSource) {
        self.0.insert(name, (value, source));
    }

    pub(super) fn unset(&mut self, name: &str) {
        self.0.remove(name);
    }

    pub(super) fn get(&self, name: &str) -> Option<&(Value, ConfigSource)> {
        self.0.get(name)
    }

    /// Returns the layer that set the value `name`.
    pub fn source_of(&self, name: &str) -> Option<ConfigSource> {
        self.get(name).map(|(_, source)| *source)
    }

    /// Returns the line of the key that `message` most likely refers to, or else the table's first
    /// line. Returns 0 if no value came from a file.
    pub fn line_of(&self, message: &str) -> usize {
        let lines = self.0.iter().filter_map(|(name, (value, source))| {
            let ConfigSource::File { line } = source else { return None };
            let words = [Some(*name), value.as_str()].into_iter().flatten();
            let mentioned = words.filter(|it| message.contains(it));
            Some((Reverse(mentioned.map(str::len).sum::<usize>()), *line))
        });
        lines.min().map_or(0, |(_, line)| line)
    }

    /// Returns the table's `name` value, which only mounts have.
    pub fn name(&self) -> Option<&str> {
        let (value, _) = self.get("name")?;
        value.as_str()
    }

    /// Returns the values that were set explicitly.
    pub fn explicit(&self) -> toml::Table {
        let given = self.0.iter().filter(|(_, (_, source))| *source != ConfigSource::Default);
        given.map(|(name, (value, _))| ((*name).to_owned(), value.clone())).collect()
    }
}

/// The merged values of all configuration layers, by section.
#[derive(Debug, Clone)]
pub struct ConfigLayers(BTreeMap<&'static str, Vec<ConfigTable>>);

/// One line of `config show`.
#[derive(Debug, Clone, serde::Serialize)]
pub struct EffectiveSetting {
    /// The full key, such as `s3.listen` or `mount[0].uri`.
    pub key: String,
    /// The value, if set.
    pub value: Option<Value>,
    /// The source of the value.
    pub source: String,
}

impl ConfigLayers {
    /// Returns layers that contain only the defaults.
    pub fn with_defaults() -> Self {
        let sections = Config::SECTIONS.iter().map(|section| match section.shape {
            Shape::Many => (section.name, Vec::new()),
            Shape::Root | Shape::One => (section.name, vec![ConfigTable::with_defaults(section)]),
        });
        Self(sections.collect())
    }

    /// Applies the file at `path` on top of the current values.
    ///
    /// Fails with `Invalid` if the file cannot be read, or with one line for each error in it.
    pub fn apply_file(&mut self, path: &Path) -> Result<()> {
        self.apply_text(path, &super::ConfigText::read(path.to_owned())?.text)
    }

    /// Sets one value in a section that appears only once.
    ///
    /// Fails with `Invalid` if the value fails validation.
    pub(crate) fn set(
        &mut self,
        section: &'static str,
        name: &'static str,
        value: impl Into<Value>,
        source: ConfigSource,
    ) -> Result<()> {
        set_checked(self.first(section), section_by_name(section), name, value.into(), source)
    }

    /// Adds a table to a list, or updates the existing table that matches the first of `values`.
    ///
    /// Fails with `Invalid` if a value fails validation.
    pub fn add(
        &mut self,
        section: &'static str,
        values: Vec<(&'static str, Value)>,
        source: ConfigSource,
    ) -> Result<()> {
        let described = section_by_name(section);
        let key = values.first().map(|(name, value)| (*name, value.clone()));
        let entries = self.0.entry(section).or_default();
        let same = |entry: &ConfigTable| {
            key.as_ref().is_some_and(|(name, value)| {
                entry.get(name).is_some_and(|(present, _)| present == value)
            })
        };
        let position = entries.iter().position(same).unwrap_or_else(|| {
            entries.push(ConfigTable::with_defaults(described));
            entries.len() - 1
        });
        for (name, value) in values {
            set_checked(&mut entries[position], described, name, value, source)?;
        }
        Ok(())
    }

    /// Returns whether a mount is called `name`.
    pub fn has_mount(&self, name: &str) -> bool {
        self.tables_of("mount").iter().any(|table| table.name() == Some(name))
    }

    /// Returns whether any value comes from the configuration file.
    pub(crate) fn has_file_settings(&self) -> bool {
        let mut values = self.0.values().flatten().flat_map(|table| table.0.values());
        values.any(|(_, source)| matches!(source, ConfigSource::File { .. }))
    }

    /// Adds a mount of another node or a command. Unknown keys are skipped.
    ///
    /// Fails with `Invalid` if a value fails validation.
    pub(crate) fn adopt_mount(&mut self, table: &toml::Table, source: ConfigSource) -> Result<()> {
        let section = section_by_name("mount");
        let mut entry = ConfigTable::with_defaults(section);
        section.known(table)?.into_iter().for_each(|(name, value)| entry.set(name, value, source));
        self.push("mount", entry);
        Ok(())
    }

    /// Returns the tables of one section.
    pub fn tables_of(&self, section: &str) -> &[ConfigTable] {
        &self.0[section]
    }

    /// Returns every table with the name of its section.
    pub fn tables(&self) -> Vec<(&'static str, &ConfigTable)> {
        self.0.iter().flat_map(|(section, all)| all.iter().map(|it| (*section, it))).collect()
    }

    /// Returns a copy with `tables` added. They replace sections that appear only once.
    pub fn with(&self, tables: &[(&'static str, &ConfigTable)]) -> Self {
        let mut layers = self.clone();
        for (section, entry) in tables {
            if section_by_name(section).shape != Shape::Many {
                layers.clear(section);
            }
            layers.push(section, (*entry).clone());
        }
        layers
    }

    /// Removes all tables of a list.
    pub fn clear(&mut self, section: &'static str) {
        self.0.insert(section, Vec::new());
    }

    pub(super) fn push(&mut self, section: &'static str, entry: ConfigTable) {
        self.0.entry(section).or_default().push(entry);
    }

    /// Returns the table of a section that appears only once.
    pub(super) fn first(&mut self, section: &'static str) -> &mut ConfigTable {
        &mut self.0.entry(section).or_default()[0]
    }

    pub(super) fn one<T: DeserializeOwned>(&self, section: &str) -> Result<T> {
        section_by_name(section).parse(self.tables_of(section)[0].explicit())
    }

    pub(super) fn many<T: DeserializeOwned>(&self, section: &str) -> Result<Vec<T>> {
        let parse = |table: &ConfigTable| section_by_name(section).parse(table.explicit());
        self.tables_of(section).iter().map(parse).collect()
    }

    /// Returns every setting with its value and source, in the order of the configuration
    /// reference. Values that may be secrets are redacted, because `config show` also prints values
    /// that validation would reject.
    pub fn effective_settings(&self) -> Vec<EffectiveSetting> {
        let mut lines = Vec::new();
        for section in Config::SECTIONS {
            for (index, entry) in self.tables_of(section.name).iter().enumerate() {
                let table = match section.shape {
                    Shape::Root => String::new(),
                    Shape::One => format!("{}.", section.name),
                    Shape::Many => format!("{}[{index}].", section.name),
                };
                lines.extend(section.fields.iter().map(|field| {
                    let found = entry.get(field.name);
                    let source = found.map_or("not set".to_owned(), |(_, from)| from.to_string());
                    let value = found.map(|(value, _)| match value {
                        Value::String(text) => Value::String(redact_credentials(text)),
                        other => other.clone(),
                    });
                    EffectiveSetting { key: format!("{table}{}", field.name), value, source }
                }));
            }
        }
        lines
    }
}

impl Config {
    /// Returns the settings of a mount.
    pub fn mount_fields() -> &'static [Field] {
        section_by_name("mount").fields
    }

    /// Returns the setting `name` of a mount.
    pub fn mount_field(name: &str) -> Option<&'static Field> {
        section_by_name("mount").field(name)
    }
}

fn section_by_name(section: &str) -> &'static Section {
    let found = Config::SECTIONS.iter().find(|described| described.name == section);
    found.expect("section names come from this crate, not from user input")
}

fn set_checked(
    entry: &mut ConfigTable,
    section: &Section,
    name: &'static str,
    value: Value,
    source: ConfigSource,
) -> Result<()> {
    let field =
        section.field(name).expect("setting names come from this crate, not from user input");
    section.check(field, &value)?;
    entry.set(name, value, source);
    Ok(())
}
