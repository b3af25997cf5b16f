// SPDX-License-Identifier: Apache-2.0
//! Loads and pins the directories of volumes that ask for it, within the rights of the pod's key.

use std::{sync::Arc, time::Duration};

use larder_client::rights::{AccessRequest, Scope, action};
use larder_control::VolumeRequest;
use larder_core::{Error, Path, Result, TaskKind};
use larder_jobs::JobSpec;
use larder_protocol::wire::job::{JobKind, JobOptions};

use super::{JOB_USER, Volumes};

/// Pods that start within this time share one load.
const LOAD_INTERVAL: Duration = Duration::from_secs(600);

impl Volumes {
    /// Returns the load that `request` asks for, if any.
    /// Fails with `Denied` if `key` may not read all of the directory, or may not pin it.
    pub(super) async fn plan_load(
        &self,
        key: &Arc<str>,
        request: &VolumeRequest,
    ) -> Result<Option<JobSpec>> {
        if !request.load {
            return Ok(None);
        }
        let path = format!("{}/", request.path.trim_end_matches('/'));
        if !self.may_read_all(key, &path.parse()?) {
            return Err(Error::denied(format!(
                "the key {key} may not list and read all of {path}; remove the volume attributes \
                 load and pin, or extend the key's policy"
            )));
        }
        let rules = self.filesystem.report().await?.rules;
        let has_share = rules.iter().any(|it| it.path.strip_prefix("key ") == Some(key));
        if has_share && request.pin_seconds.is_some() {
            return Err(Error::denied(format!(
                "the key {key} is limited to a share of the cache, which a pin would not count \
                 against; use the volume attribute load, or have an owner run `larder load --pin`"
            )));
        }
        let options = JobOptions {
            pin_seconds: request.pin_seconds,
            share: has_share.then(|| key.to_string()),
            ..JobOptions::default()
        };
        Ok(Some(JobSpec { options, ..JobSpec::new(JobKind::Load { path }) }))
    }

    /// Starts a load in the background. A pod can do without it, so a failure is only logged.
    pub(super) fn start_load(&self, spec: JobSpec) {
        let jobs = self.jobs.clone();
        TaskKind::Request.spawn(async move {
            let work = spec.work.to_string();
            if let Err(error) = jobs.start_once(JOB_USER, spec, LOAD_INTERVAL).await {
                tracing::warn!(work, %error, "failed to load a volume");
            }
        });
    }

    fn may_read_all(&self, key: &Arc<str>, directory: &Path) -> bool {
        let (caller, prefix) = (self.filesystem.key_caller(key), directory.key.as_str());
        let allows = |action, scope| {
            let request = AccessRequest { action, mount: directory.mount.as_str(), scope };
            self.filesystem.authorizer().evaluate(&caller, &request).allowed
        };
        allows(action::GET, Scope::Prefix(prefix))
            && allows(action::LIST, Scope::Listing(Some(prefix), None))
    }
}
