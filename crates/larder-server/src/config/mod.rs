// SPDX-License-Identifier: Apache-2.0
//! Configuration: the available settings, the source of each value, and validation.
//!
//! There are four layers, each overriding the previous one: defaults, the file, environment
//! variables and flags. Each setting is declared once, in `settings`; its documentation, validation
//! and typo suggestions are derived from that declaration. Settings never contain secrets, only the
//! paths of credentials files.

mod applied;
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

pub(crate) use applied::{AppliedConfig, ConfigText, RELAUNCH_VARIABLE};
pub use capacity::Capacity;
pub(crate) use capacity::parse_percent;
pub(crate) use changes::SettingChange;
pub use layers::{ConfigLayers, ConfigSource, ConfigTable, EffectiveSetting};
pub use paths::absolute_path;
pub(crate) use paths::{path_to_str, resolve_paths};
pub use reference::{reference, setting_docs};
pub(crate) use settings::{Cache, Cluster, Notifications, ScheduledLoad, ScheduledSync};
pub use settings::{Config, PathRule};
pub use value::LogFormat;
