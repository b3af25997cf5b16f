// SPDX-License-Identifier: Apache-2.0
//! The loads that a named key asks for. They stay within its rights and its share of the cache.

use larder_client::{
    Caller,
    rights::{AccessRequest, Scope, action},
};
use larder_core::{Error, Path, Result};
use larder_protocol::wire::job::{JobKind, JobOptions, JobReport};

use crate::engine::{jobs::Jobs, start::JobSpec};

/// A key can start no load while the cluster runs this many.
const RUNNING_MAX: usize = 64;

/// A named key's request to load a directory.
#[derive(Debug, Clone, Copy)]
pub struct KeyLoad<'a> {
    /// The key's name.
    pub key: &'a str,
    /// The caller whose policies apply.
    pub caller: &'a Caller,
    /// `/mount/directory`.
    pub path: &'a str,
    /// For how long to pin the directory.
    pub pin_seconds: Option<u64>,
}

impl Jobs {
    /// Returns the job that `load` asks for.
    ///
    /// Fails with `Denied` if the key may not read all of the directory, or may not pin it.
    pub async fn plan_key_load(&self, load: KeyLoad<'_>) -> Result<JobSpec> {
        let KeyLoad { key, caller, path, pin_seconds } = load;
        let directory = format!("{}/", path.trim_end_matches('/'));
        let directory = self.0.filesystem.path_of(&directory).await?;
        if !self.may_read_all(caller, &directory) {
            return Err(Error::denied(format!(
                "the key {key} may not list and read all of {directory}, so it cannot load it; \
                 name a directory within its rights, or extend its policy"
            )));
        }
        let has_share = self.has_share(key).await?;
        if has_share && pin_seconds.is_some() {
            return Err(Error::denied(format!(
                "the key {key} is limited to a share of the cache, so it may not pin; load \
                 without a pin, or have an owner run `larder load --pin --as {key}`"
            )));
        }
        let share = has_share.then(|| key.to_owned());
        let options = JobOptions { pin_seconds, share, ..JobOptions::default() };
        Ok(JobSpec { options, ..JobSpec::new(JobKind::Load { path: directory.to_string() }) })
    }

    /// Starts the job that `load` asks for as the user `uid`, or returns it if it is running.
    ///
    /// Fails like [`Self::plan_key_load`], or with `Exhausted` if too many loads are running.
    pub async fn start_key_load(&self, uid: u32, load: KeyLoad<'_>) -> Result<JobReport> {
        let spec = self.plan_key_load(load).await?;
        let _only_starter = self.0.starting_once.lock().await;
        if let Some(same) = self.reports_of(&spec).into_iter().find(|it| !it.state.has_ended()) {
            return Ok(same);
        }
        let is_loading =
            |it: &JobReport| matches!(it.job.work, JobKind::Load { .. }) && !it.state.has_ended();
        if self.reports().into_iter().filter(is_loading).count() >= RUNNING_MAX {
            return Err(Error::exhausted(format!("{RUNNING_MAX} loads are running; try later")));
        }
        self.start_for(uid, spec, None).await
    }

    /// Returns whether `key` is limited to a share of the cache.
    pub(super) async fn has_share(&self, key: &str) -> Result<bool> {
        let rules = self.0.filesystem.report().await?.rules;
        Ok(rules.iter().any(|it| it.path.strip_prefix("key ") == Some(key)))
    }

    fn may_read_all(&self, caller: &Caller, directory: &Path) -> bool {
        let prefix = directory.key.as_str();
        let allows = |action, scope| {
            let request = AccessRequest { action, mount: directory.mount.as_str(), scope };
            self.0.filesystem.authorizer().evaluate(caller, &request).allowed
        };
        allows(action::GET, Scope::Prefix(prefix))
            && allows(action::LIST, Scope::Listing(Some(prefix), None))
    }
}
