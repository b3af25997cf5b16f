// SPDX-License-Identifier: Apache-2.0
//! The configuration file as a server last applied it, at its start or by a reload.
//!
//! The keeper starts a dead server from this copy. Nobody watches such a start, and the file may be
//! in the middle of an edit.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use larder_atomic_file::{remove_if_exists, write_private};
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};

/// The variable by which the keeper names the state directory to the server that it starts.
pub(crate) const RELAUNCH_VARIABLE: &str = "LARDER_RELAUNCHED_IN";
/// The copy in the state directory.
const COPY: &str = "applied-config.json";
/// A larger file is no configuration file.
const LENGTH_MAX: u64 = 1 << 20;

/// A configuration file as it was read.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ConfigText {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

/// What a server has read.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct AppliedConfig {
    /// `None` if it runs by flags alone.
    pub(crate) file: Option<ConfigText>,
}

impl ConfigText {
    /// Reads the file at `path`.
    pub(crate) fn read(path: PathBuf) -> Result<Self> {
        let shown = path.display();
        let unreadable = |error| {
            Error::invalid(format!("failed to read configuration file {shown}")).with_source(error)
        };
        if fs::metadata(&path).map_err(unreadable)?.len() > LENGTH_MAX {
            return Err(Error::invalid(format!("{shown} is too large to be a configuration file")));
        }
        let text = fs::read_to_string(&path).map_err(unreadable)?;
        Ok(Self { path, text })
    }
}

impl AppliedConfig {
    /// Returns that of the dead server, if the keeper has started this process in its place.
    pub(crate) fn of_predecessor() -> Option<Self> {
        let state = PathBuf::from(env::var_os(RELAUNCH_VARIABLE)?);
        serde_json::from_slice(&fs::read(state.join(COPY)).ok()?).ok()
    }

    /// Saves the copy. If that fails, there is none, and the keeper's server reads the file.
    pub(crate) fn save(&self, state: &Path) {
        let copy = state.join(COPY);
        let text = serde_json::to_string(self).unwrap_or_default();
        if !fs::read_to_string(&copy).is_ok_and(|it| it == text)
            && let Err(error) = write_private(&copy, &text)
        {
            tracing::warn!(%error, "cannot keep a copy of the configuration for a crash");
            Self::remove(state);
        }
    }

    /// Removes the copy, if there is one.
    pub(crate) fn remove(state: &Path) {
        let _ = remove_if_exists(&state.join(COPY));
    }
}
