// SPDX-License-Identifier: Apache-2.0
//! The server's side of CSI volumes: decides which key a pod gets, and provides that key's mount.

mod key_mounts;
mod loads;
mod provisioner;
#[cfg(test)]
mod tests;
mod volume_records;

use std::{collections::BTreeSet, sync::Arc};

use futures::future::BoxFuture;
use larder_client::{Filesystem, rights::Issuer};
use larder_control::{VolumeControl, VolumeRequest, VolumeSource, VolumesInUse};
use larder_core::{Error, ErrorKind, Result, unblock};
use larder_jobs::Jobs;

use key_mounts::mount_name;
pub use key_mounts::{KeyMountParts, KeyMounts};
pub use provisioner::Provisioner;

/// The user that `larder jobs` shows for the jobs of volumes. The plugin runs as root.
const JOB_USER: u32 = 0;

/// Answers the CSI node plugin.
#[derive(Debug)]
pub struct Volumes {
    /// Evaluates the keys' policies.
    pub filesystem: Arc<Filesystem>,
    /// Runs the loads that volumes ask for.
    pub jobs: Jobs,
    /// The issuers whose tokens are trusted.
    pub issuers: Arc<[Issuer]>,
    /// `None` if the server has no FUSE mount point.
    pub mounts: Option<Arc<KeyMounts>>,
}

impl Volumes {
    /// Returns the key that the request's token may assume.
    async fn key_of(&self, request: &VolumeRequest) -> Result<Arc<str>> {
        let wanted = request.key.as_deref();
        let (subject, keys) = Issuer::assumable_keys(&self.issuers, &request.token, wanted)
            .await
            .map_err(|error| {
            let remedy = "the server needs an [[issuer]] with the cluster's issuer URL and \
                              the audience \"larder\"";
            error.context(format!("cannot verify the pod's token ({remedy})"))
        })?;
        let key = choose(&subject, keys, wanted)?;
        if self.filesystem.rights().named_identity(&key).key().is_none() {
            return Err(Error::denied(format!(
                "the key {key} of {subject} does not exist; create it with `larder keys add {key}`"
            )));
        }
        Ok(key.into())
    }

    /// Checks that the key has any right in the directory. Whether it exists is left to the plugin.
    async fn check_rights(&self, key: &Arc<str>, path: &str) -> Result<()> {
        let filesystem = &self.filesystem;
        let directory = &filesystem.path_of(&format!("/{}", path.trim_matches('/'))).await?;
        let caller = self.filesystem.key_caller(key);
        let denied = || {
            Error::denied(format!(
                "the key {key} has no rights in {path}, or its mount or snapshot does not exist; \
                 correct the volume's path, or extend the key's policy \
                 (see `larder explain --as {key} PATH`)"
            ))
        };
        if !filesystem.visibility().shows_mount(&caller, directory.mount.as_str()) {
            return Err(denied());
        }
        filesystem.mount(&directory.mount).map_err(|error| {
            error.context("correct the volume's path, or add the mount with `larder mount add`")
        })?;
        if directory.key.is_root() {
            return Ok(());
        }
        match filesystem.visibility().authorize_lookup(&caller, directory).await {
            Err(error) if error.kind() == ErrorKind::Denied => Err(denied()),
            authorized => authorized.map(drop),
        }
    }
}

fn choose(subject: &str, mut keys: BTreeSet<String>, wanted: Option<&str>) -> Result<String> {
    if keys.len() > 1 {
        let keys = Vec::from_iter(keys).join(", ");
        return Err(Error::invalid(format!(
            "{subject} may assume several keys ({keys}); name one in the volume attribute `key`"
        )));
    }
    keys.pop_first().ok_or_else(|| {
        let problem = wanted.map_or("has no key".into(), |key| format!("may not assume {key}"));
        Error::denied(format!(
            "{subject} {problem}; add \"{subject}\" = \"{}\" to the subjects of the [[issuer]]",
            wanted.unwrap_or("KEY")
        ))
    })
}

impl VolumeControl for Volumes {
    fn admit(&self, request: VolumeRequest) -> BoxFuture<'_, Result<VolumeSource>> {
        Box::pin(async move {
            let mounts = self.mounts.clone().ok_or_else(|| {
                Error::unsupported("the server has no FUSE mount; start it with --fuse DIR")
            })?;
            let key = self.key_of(&request).await?;
            self.check_rights(&key, &request.path).await?;
            let load = self.plan_load(&key, &request).await?;
            let name = mount_name(&key, &request);
            let source = unblock(move || mounts.provide(&name)).await??;
            if let Some(spec) = load {
                self.start_load(format!("{}/", request.path.trim_end_matches('/')).parse()?, spec);
            }
            Ok(source)
        })
    }

    fn release_unused(&self, in_use: VolumesInUse) -> BoxFuture<'_, Result<()>> {
        let mounts = self.mounts.clone();
        Box::pin(unblock(move || {
            if let Some(mounts) = mounts {
                mounts.release_unused(&in_use.devices);
            }
        }))
    }
}
