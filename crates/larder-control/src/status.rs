// SPDX-License-Identifier: Apache-2.0
//! The status document: the process's version, its addresses and the state of its worker.

use larder_protocol::{
    mounts::MountRecord,
    wire::{job_health::JobFailure, message::WorkerReport, waiting::WaitingReport},
};
use serde::{Deserialize, Serialize};

use crate::WaitingRequests;

/// The address of one front end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontEndAddress {
    /// `s3`, `http`, `fuse` or `control`.
    pub face: String,
    /// A URL or a directory.
    pub address: String,
    /// For `fuse`: the mount whose files are in the directory, if that does not list all mounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root: Option<larder_core::MountName>,
}

/// A speed-up or a guarantee of the FUSE mount that depends on the kernel or on how Larder is run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FuseFeature {
    /// Its name, such as `passthrough`.
    pub name: String,
    /// What it does for programs.
    pub benefit: String,
    /// Why this mount lacks it, and what would provide it. `None` if the mount has it.
    pub missing: Option<String>,
}

/// The status of a process, as returned by `/api/v1/status` and `larder status --json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StatusDocument {
    /// The version of the binary.
    pub version: String,
    /// The process id.
    pub pid: u32,
    /// Whether all components are ready to serve requests.
    pub ready: bool,
    /// Why the process is not ready, if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What the health checks have found, the most severe first. `None` from a release that leaves
    /// them to its clients.
    #[serde(default)]
    pub problems: Option<Vec<crate::HealthProblem>>,
    /// The address of each front end.
    pub faces: Vec<FrontEndAddress>,
    /// What the FUSE mount has and lacks, if there is one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fuse_features: Vec<FuseFeature>,
    /// The mounts.
    pub mounts: Vec<MountRecord>,
    /// The status of each worker.
    pub workers: Vec<WorkerReport>,
    /// The number of Parquet files read since startup that have no valid footer.
    #[serde(default)]
    pub broken_files: usize,
    /// Examples of Parquet files without a valid footer.
    #[serde(default)]
    pub broken: Vec<String>,
    /// The outcome of the last reload, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_reload: Option<crate::ReloadReport>,
    /// Job and schedule failures that need an operator's attention.
    #[serde(default)]
    pub job_failures: Vec<JobFailure>,
    /// The feeds of change notifications that are configured on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notifications: Vec<crate::FeedReport>,
    /// Local data that has not been uploaded yet. `None` if the disk that holds it is not
    /// responding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<WaitingReport>,
    /// The requests on this node that are waiting.
    #[serde(default)]
    pub waiting_requests: WaitingRequests,
}

impl StatusDocument {
    /// Returns the FUSE mount point, if there is one.
    pub fn mount_point(&self) -> Option<larder_core::MountPoint> {
        let fuse = self.faces.iter().find(|it| it.face == "fuse")?;
        Some(larder_core::MountPoint { path: fuse.address.clone().into(), root: fuse.root.clone() })
    }
}
