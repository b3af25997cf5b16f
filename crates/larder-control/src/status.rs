// SPDX-License-Identifier: Apache-2.0
//! The status document: what the process is, where it answers, how its worker is doing.

use larder_protocol::{
    mounts::MountRecord,
    wire::{job_health::JobFailure, message::WorkerReport, waiting::WaitingReport},
};
use serde::{Deserialize, Serialize};

/// Where a face answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaceAddress {
    /// `s3`, `http`, `fuse` or `control`.
    pub face: String,
    /// An URL or a directory.
    pub address: String,
}

/// The status of a process, as `/api/v1/status` and `larder status --json` give it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StatusDocument {
    /// The version of the binary.
    pub version: String,
    /// The process.
    pub pid: u32,
    /// Whether everything serves.
    pub ready: bool,
    /// Why not, if not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Where each face answers.
    pub faces: Vec<FaceAddress>,
    /// What is mounted.
    pub mounts: Vec<MountRecord>,
    /// How each worker is doing.
    pub workers: Vec<WorkerReport>,
    /// Parquet files that were read since the start and have no footer,
    #[serde(default)]
    pub broken_files: usize,
    /// and some of them.
    #[serde(default)]
    pub broken: Vec<String>,
    /// Jobs and schedules whose failures still need a person.
    #[serde(default)]
    pub job_failures: Vec<JobFailure>,
    /// What waits on this machine for its store. Absent where the disk that has it does not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<WaitingReport>,
}
