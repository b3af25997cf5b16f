// SPDX-License-Identifier: Apache-2.0
//! The control API of a running Larder process, served on a Unix socket that only the owner of the
//! state directory can access.
//!
//! [`ControlClient`] is the client; the other items are request and response bodies. `larder-http`
//! implements the server, and `docs/control-api.md` lists the routes.

mod admin;
mod bench;
mod bodies;
mod bundle;
mod client;
mod feeds;
mod health;
mod idle;
mod json_size;
mod mounts;
mod problem;
mod requests;
mod restart;
mod status;
#[cfg(test)]
mod tests;
mod volumes;

pub use admin::{Check, Diagnosis, ReloadReport, RunningConfig, RunningSetting, Verdict};
pub use bench::{BenchBody, BenchLimit, BenchLine, BenchMode, BenchPlan, BenchRow, LimitKind};
pub use bodies::{
    CopyBody, CopyResponse, DatasetBody, DirectoryIdentity, FreeBody, JobBody, JobStateBody,
    LoadLine, PathBody, RetryBody, StatResponse, TransferReport,
};
pub use bundle::{BundleLine, SupportFiles};
pub use client::{ControlClient, ControlError, ControlResponse, JsonLines, socket_path};
pub use feeds::{FeedKind, FeedReport};
pub use health::HealthProblem;
pub use idle::IdleReport;
pub use json_size::check_json_size;
pub use larder_protocol::wire::{job, job_health};
pub use mounts::{MountChangeBody, MountChangeResult, MountListing, MountOperation, MountOrigin};
pub use problem::Problem;
pub use requests::{ExplainResponse, WaitingRequest, WaitingRequests};
pub use restart::{MountContinuity, ServerRun};
pub use status::{FrontEndAddress, FuseFeature, StatusDocument};
pub use volumes::{
    ProvisionedVolume, VolumeControl, VolumeProvisioner, VolumeRequest, VolumeSource, VolumeUsage,
    VolumesInUse,
};
