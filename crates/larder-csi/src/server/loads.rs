// SPDX-License-Identifier: Apache-2.0
//! Loads and pins the directories of volumes that ask for it.

use std::{sync::Arc, time::Duration};

use larder_control::VolumeRequest;
use larder_core::{Path, Result, TaskKind};
use larder_jobs::{JobSpec, KeyLoad};

use super::{JOB_USER, Volumes};

/// Pods that start within this time share one load.
const LOAD_INTERVAL: Duration = Duration::from_secs(600);

impl Volumes {
    /// Returns the load that `request` asks for, if any.
    ///
    /// Fails if `key` may not have it.
    pub(super) async fn plan_load(
        &self,
        key: &Arc<str>,
        VolumeRequest { path, load, pin_seconds, .. }: &VolumeRequest,
    ) -> Result<Option<JobSpec>> {
        if !load {
            return Ok(None);
        }
        let caller = &self.filesystem.key_caller(key);
        let load = KeyLoad { key, caller, path, pin_seconds: *pin_seconds };
        self.jobs.plan_key_load(load).await.map(Some)
    }

    /// Loads `directory` in the background, unless it is empty or missing. A pod can do without
    /// that, so a failure is only logged.
    pub(super) fn start_load(&self, directory: Path, spec: JobSpec) {
        let jobs = self.jobs.clone();
        TaskKind::Request.spawn(async move {
            let started = match jobs.has_content(&directory).await {
                Ok(true) => jobs.start_once(JOB_USER, spec, LOAD_INTERVAL).await,
                checked => checked.map(drop),
            };
            if let Err(error) = started {
                tracing::warn!(%directory, %error, "failed to load a volume");
            }
        });
    }
}
