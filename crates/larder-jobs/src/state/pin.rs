// SPDX-License-Identifier: Apache-2.0
//! The stored form of a pin that a load has made.
//!
//! Its zones, its share and whether it is on every node are in the options of its reload.

use larder_core::{Path, UnixMillis};
use larder_protocol::{member::WorkerId, wire::job::JobOptions};
use larder_tables::SnapshotRef;
use serde::{Deserialize, Serialize};

/// A pin, or one that was released.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Pin {
    pub(super) directory: Path,
    /// The location id of the directory's mount.
    pub(super) location: String,
    /// The only node that the pin applies to, if the mount is not shared.
    pub(super) node: Option<WorkerId>,
    /// `None` for a directory, or if the table was released.
    pub(super) snapshot: Option<SnapshotRef>,
    /// A hash of the snapshot's files. A table that is created again repeats its versions.
    pub(super) digest: u64,
    /// The options that load the files again. `None` if it was released, or none were stored.
    #[serde(default)]
    pub(super) reload: Option<JobOptions>,
    #[serde(default)]
    pub(super) until: Option<UnixMillis>,
    /// The size of its files when it was made.
    #[serde(default)]
    pub(super) bytes: u64,
}

impl Pin {
    pub(super) fn is_held(&self) -> bool {
        self.snapshot.is_some() || self.reload.is_some()
    }

    /// Returns the zones that the pin is limited to, if any.
    pub(super) fn zones(&self) -> &[String] {
        self.reload.as_ref().map_or(&[], |reload| &reload.zones)
    }

    pub(super) fn is_everywhere(&self) -> bool {
        self.reload.as_ref().is_some_and(|reload| reload.is_everywhere)
    }

    /// Returns the access key against whose share it counts.
    pub(super) fn share(&self) -> Option<&str> {
        self.reload.as_ref()?.share.as_deref()
    }

    pub(super) fn released(self) -> Self {
        Self { snapshot: None, reload: None, ..self }
    }
}
