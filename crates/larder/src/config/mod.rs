// SPDX-License-Identifier: Apache-2.0
//! Configuration: the available settings, the source of each value, and validation.
//!
//! There are four layers, each overriding the previous one: defaults, the file, environment
//! variables and flags. Each setting is declared once, in `settings`; its documentation, validation
//! and typo suggestions are derived from that declaration. Settings never contain secrets, only the
//! paths of credentials files.

mod capacity;
mod changes;
mod file;
mod layers;
mod paths;
mod reference;
mod settings;
#[cfg(test)]
mod tests;
mod value;

pub(crate) use capacity::{Capacity, parse_percent};
pub(crate) use changes::SettingChange;
pub(crate) use layers::{ConfigLayers, ConfigSource, ConfigTable, EffectiveSetting};
pub(crate) use paths::resolve_paths;
pub(crate) use reference::{reference, setting_docs};
pub(crate) use settings::{
    Cache, Cluster, Config, Notifications, PathRule, ScheduledLoad, ScheduledSync,
};
pub(crate) use value::LogFormat;
