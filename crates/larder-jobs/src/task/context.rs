// SPDX-License-Identifier: Apache-2.0
//! The context in which a job runs: its record, and the node's services that it may use.

use std::{
    path::PathBuf,
    sync::{Arc, Weak},
};

use larder_client::{Caller, Filesystem, FrontEndKind, Grant, Principal};
use larder_core::{Error, MountPoint, Result};
use larder_protocol::wire::job::Job;
use larder_snapshots::Snapshots;
use larder_ufs::mount::StoreContext;

use crate::{
    location::directory::{Location, is_local},
    select::file_list::FileList,
    state::pins::Pins,
};

/// Everything that is needed to validate or open one job on this node.
#[derive(Debug, Clone)]
pub(crate) struct JobContext {
    pub(crate) job: Job,
    /// The job's explicit file list. It is only loaded for a job that is about to run.
    pub(crate) file_list: Option<FileList>,
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) seams: StoreContext,
    /// This node's state directory.
    pub(crate) state: PathBuf,
    pub(crate) pins: Arc<Pins>,
    /// This node's FUSE mount point, if any.
    pub(crate) mountpoint: Option<MountPoint>,
    /// This node's snapshot service, while the node is serving.
    pub(crate) snapshots: Weak<Snapshots>,
}

impl JobContext {
    /// Opens `/mount/directory/` or `file:///directory/` on behalf of the job's user.
    pub(crate) fn open(&self, location: &str) -> Result<Location> {
        Location::open(location, &self.filesystem, &caller(&self.job), &self.seams)
    }

    pub(crate) fn snapshot_service(&self) -> Result<Arc<Snapshots>> {
        let snapshots = self.snapshots.upgrade();
        snapshots.ok_or_else(|| Error::unsupported("snapshots are not available on this node"))
    }

    /// Rejects a location in a read-only mount.
    pub(crate) fn check_writable(&self, location: &str) -> Result<()> {
        match is_local(location) {
            true => Ok(()),
            false => self
                .filesystem
                .authorizer()
                .check_writable(&self.filesystem.resolve(location)?.mount),
        }
    }
}

/// Returns the identity that a job runs as, on any node.
pub(crate) fn caller(job: &Job) -> Grant {
    user(job.uid)
}

/// Returns the identity that the jobs of a user run as.
pub(crate) fn user(uid: u32) -> Grant {
    Grant::deferred(Caller::new(FrontEndKind::Control, Principal::User(uid)))
}
