// SPDX-License-Identifier: Apache-2.0
//! Compares two configurations. The comparison follows the declarations in `settings`, so it covers
//! every setting without naming any.

use std::fmt;

use larder_settings::{Field, Section, Shape};
use larder_ufs::location::redact_credentials;
use toml::Value;

use super::{
    layers::{ConfigLayers, ConfigSource, ConfigTable},
    settings::Config,
};

/// A setting, or a whole list of tables, that differs between two configurations.
#[derive(Debug, Clone)]
pub(crate) struct SettingChange {
    section: &'static Section,
    /// `None` for a list of tables.
    setting: Option<ChangedValue>,
}

/// A setting with its old and its new value, each `None` if it is not set.
#[derive(Debug, Clone)]
struct ChangedValue {
    field: &'static Field,
    old: Option<Value>,
    new: Option<Value>,
}

impl SettingChange {
    /// Returns the key, such as `memory_budget`, `s3.listen` or `[[sync]]`.
    pub(crate) fn key(&self) -> String {
        match &self.setting {
            Some(ChangedValue { field, .. }) => self.section.key(field),
            None => format!("[[{}]]", self.section.name),
        }
    }
}

impl fmt::Display for SettingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |value: &Option<Value>| match value {
            Some(Value::String(text)) => Value::from(redact_credentials(text)).to_string(),
            Some(other) => other.to_string(),
            None => "not set".to_owned(),
        };
        match &self.setting {
            Some(ChangedValue { old, new, .. }) => {
                write!(f, "{}: {} -> {}", self.key(), shown(old), shown(new))
            }
            None => write!(f, "{}: changed", self.key()),
        }
    }
}

impl ConfigLayers {
    /// Returns what `new` changes. The source and the spelling of a value do not count.
    pub(crate) fn changes_to(&self, new: &Self) -> Vec<SettingChange> {
        let mut changes = Vec::new();
        for section in Config::SECTIONS {
            let old = self.tables_of(section.name);
            let new = new.tables_of(section.name);
            if let (Shape::Root | Shape::One, [old], [new]) = (section.shape, old, new) {
                let changed = section.fields.iter().filter(|field| differs(field, old, new));
                changes.extend(changed.map(|field| {
                    let value =
                        |table: &ConfigTable| table.get(field.name).map(|(value, _)| value.clone());
                    let setting = ChangedValue { field, old: value(old), new: value(new) };
                    SettingChange { section, setting: Some(setting) }
                }));
                continue;
            }
            let mut pairs = old.iter().zip(new);
            if old.len() != new.len()
                || pairs.any(|(old, new)| section.fields.iter().any(|it| differs(it, old, new)))
            {
                changes.push(SettingChange { section, setting: None });
            }
        }
        changes
    }

    /// Returns whether the file sets what `change` is about.
    pub(crate) fn is_set_by_file(&self, change: &SettingChange) -> bool {
        let tables = self.tables_of(change.section.name);
        let Some(ChangedValue { field, .. }) = &change.setting else { return !tables.is_empty() };
        tables.iter().any(|it| matches!(it.get(field.name), Some((_, ConfigSource::File { .. }))))
    }

    /// Undoes `change`, by taking its value and source from `old`.
    pub(crate) fn revert(&mut self, change: &SettingChange, old: &Self) {
        let name = change.section.name;
        let tables = old.tables_of(change.section.name);
        let Some(ChangedValue { field, .. }) = &change.setting else {
            self.clear(name);
            return tables.iter().for_each(|table| self.push(name, table.clone()));
        };
        let table = self.first(name);
        match tables.first().and_then(|old| old.get(field.name)) {
            Some((value, source)) => table.set(field.name, value.clone(), *source),
            None => table.unset(field.name),
        }
    }

    /// Undoes the changes to those tables of the list `section` whose names `is_reverted` accepts.
    pub(crate) fn revert_tables(
        &mut self,
        section: &'static str,
        old: &Self,
        is_reverted: impl Fn(&str) -> bool,
    ) {
        let is_reverted = |table: &&ConfigTable| table.name().is_some_and(&is_reverted);
        let kept = self.tables_of(section).iter().filter(|table| !is_reverted(table));
        let tables: Vec<_> =
            kept.chain(old.tables_of(section).iter().filter(is_reverted)).cloned().collect();
        self.clear(section);
        tables.into_iter().for_each(|table| self.push(section, table));
    }
}

fn differs(field: &Field, old: &ConfigTable, new: &ConfigTable) -> bool {
    let canonical = |table: &ConfigTable| {
        // The default of an optional setting is only documentation.
        let given = table.get(field.name);
        let given = given.filter(|(_, from)| !field.is_optional || *from != ConfigSource::Default);
        given.map(|(value, _)| (field.canonical)(value))
    };
    canonical(old) != canonical(new)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn layers(text: &str) -> ConfigLayers {
        let mut layers = ConfigLayers::with_defaults();
        layers.apply_text(Path::new("/larder.toml"), text).unwrap();
        layers
    }

    #[test]
    fn spelling_and_position_are_no_change() {
        let old = layers("memory_budget = '1GiB'");
        let new = layers("\n\nmemory_budget = '1024MiB'\n[log]\nlevel = 'info'");
        assert!(old.changes_to(&new).is_empty());
    }

    #[test]
    fn changes_are_named_and_can_be_reverted() {
        let old = layers("memory_budget = '1GiB'\n[[check]]\npath = '/a'\nevery = '1h'");
        let mut new = layers("[cluster]\nzone = 'b'\n[[check]]\npath = '/a'\nevery = '2h'");
        let changes = old.changes_to(&new);
        assert_eq!(
            changes.iter().map(ToString::to_string).collect::<Vec<_>>(),
            [
                "memory_budget: \"1GiB\" -> not set",
                "cluster.zone: not set -> \"b\"",
                "[[check]]: changed"
            ]
        );
        changes.iter().for_each(|change| new.revert(change, &old));
        assert!(old.changes_to(&new).is_empty());
    }
}
