// SPDX-License-Identifier: Apache-2.0
//! Reads and validates the configuration for a reload, without changing anything.

use larder_core::Result;
use larder_s3::AccessKeys;

use crate::{
    config::{ConfigLayers, SettingChange},
    effective::EffectiveConfig,
    up::validation::{Predecessor, check_change, check_not_truncated},
};

/// A valid configuration, and how it differs from the running one.
pub(crate) struct ReloadPlan {
    pub(super) new: EffectiveConfig,
    pub(crate) changes: Vec<SettingChange>,
    /// The keys in the file that have no effect, because of a flag or an environment variable.
    pub(super) overridden: Vec<String>,
    pub(super) keys: AccessKeys,
}

impl ReloadPlan {
    /// Reads the files.
    pub(super) fn read(running: &EffectiveConfig, server: &Predecessor) -> Result<Self> {
        // The file may be complete again by the time that it is validated.
        check_not_truncated(running.file.as_deref(), server)?;
        let new = running.load_again()?;
        let keys = check_change(&new, server)?;
        let changes = running.layers.changes_to(&new.layers);
        let overridden = overridden(&new)?;
        Ok(Self { new, changes, overridden, keys })
    }
}

fn overridden(new: &EffectiveConfig) -> Result<Vec<String>> {
    let mut from_file = ConfigLayers::with_defaults();
    new.file.iter().try_for_each(|file| from_file.apply_file(file))?;
    let changes = from_file.changes_to(&new.layers).into_iter();
    let keys = changes.filter(|it| from_file.is_set_by_file(it)).map(|it| it.key());
    // `--mount` adds to the mounts of the file.
    Ok(keys.filter(|key| key != "[[mount]]").collect())
}
