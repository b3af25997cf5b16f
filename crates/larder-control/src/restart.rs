// SPDX-License-Identifier: Apache-2.0
//! The reply of the restart routes.

use serde::{Deserialize, Serialize};

/// One run of the server, from its start or restart to its end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ServerRun {
    /// A random id. Unlike the PID, it changes with each restart.
    pub id: String,
    /// The process id.
    pub pid: u32,
    /// The version of Larder.
    pub version: String,
    /// The path of the binary that a restart runs.
    pub binary: String,
    /// How the run got its FUSE mount, if it has one.
    pub mount: Option<MountContinuity>,
}

/// How a run of the server got its FUSE mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MountContinuity {
    /// The server took over the mount of its predecessor, with all open files.
    Adopted,
    /// The server mounted afresh.
    Mounted,
}
