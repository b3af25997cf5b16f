// SPDX-License-Identifier: Apache-2.0
//! Creates, measures and deletes the directories of PersistentVolumeClaims.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use larder_client::{Caller, Filesystem, Grant, UploadScope};
use larder_control::{ProvisionedVolume, VolumeProvisioner, VolumeUsage};
use larder_core::{Error, Path, Result, TaskKind, optional};
use larder_jobs::{JobSpec, Jobs};
use larder_protocol::wire::job::JobKind;
use parking_lot::Mutex;

use super::{
    JOB_USER,
    volume_records::{VolumePaths, VolumeRecord, write_file},
};

/// How long a call waits for a job or a count. Its caller repeats it.
const WAIT_MAX: Duration = Duration::from_secs(8);
/// How long a count is reported. Each one lists the volume, and the kubelet asks every minute.
const COUNT_LIFETIME: Duration = Duration::from_secs(600);

/// Answers the controller calls that the CSI node plugin passes on.
#[derive(Debug)]
pub struct Provisioner {
    filesystem: Arc<Filesystem>,
    jobs: Jobs,
    counts: Mutex<HashMap<Path, Count>>,
}

/// The count of one volume, which runs in the background.
#[derive(Debug)]
struct Count {
    began: Duration,
    result: Shared<BoxFuture<'static, Arc<Result<Option<VolumeUsage>>>>>,
}

impl Provisioner {
    /// Creates a provisioner for the mounts of `filesystem`.
    pub fn new(filesystem: Arc<Filesystem>, jobs: Jobs) -> Self {
        Self { filesystem, jobs, counts: Mutex::default() }
    }

    async fn create_directory(&self, paths: &VolumePaths, capacity: u64) -> Result<VolumeRecord> {
        let filesystem = &self.filesystem;
        let directory = &paths.directory;
        let record = match VolumeRecord::read(filesystem, &paths.record).await? {
            Some(record) => record,
            None if self.jobs.has_content(directory).await? => {
                return Err(Error::already_exists(format!(
                    "{directory} has files that the driver did not create; create the claim again"
                )));
            }
            None => {
                let record = VolumeRecord::new(capacity);
                record.write(filesystem, &paths.record).await?;
                tracing::info!(%directory, "creating a volume");
                record
            }
        };
        write_file(filesystem, directory, Bytes::new()).await.map(|()| record)
    }

    /// Removes all that a directory contains. A repeat waits for the same job, on any node.
    async fn empty(&self, directory: &Path) -> Result<()> {
        let work = JobKind::Remove { path: directory.to_string() };
        let mut reports = self.jobs.reports().into_iter();
        let id = match reports.find(|it| it.job.work == work && !it.state.has_ended()) {
            Some(running) => running.job.id,
            None if !self.jobs.has_content(directory).await? => return Ok(()),
            None => self.jobs.start(JOB_USER, JobSpec::new(work)).await?.job.id,
        };
        let unfinished = |problem: &str| {
            Error::unavailable(format!("{directory} {problem}; see the job {id} in `larder jobs`"))
        };
        let ended = self.filesystem.clock().timeout(WAIT_MAX, self.jobs.wait(&id)).await;
        let report = ended.ok_or_else(|| unfinished("is still being removed"))??;
        if let Some(error) = report.why.as_ref().or(report.counters.errors.first()) {
            return Err(unfinished(&format!("cannot be removed: {}", error.why)));
        }
        match self.jobs.has_content(directory).await? {
            true => Err(unfinished("still has files after its removal")),
            false => Ok(()),
        }
    }

    fn start_count(&self, paths: VolumePaths) -> Count {
        let filesystem = Arc::clone(&self.filesystem);
        let jobs = self.jobs.clone();
        let counting = TaskKind::Request.spawn(async move {
            let record = VolumeRecord::read(&filesystem, &paths.record).await?;
            let Some(VolumeRecord { capacity, .. }) = record else { return Ok(None) };
            let bytes = optional(jobs.directory_bytes(&Caller::larder(), &paths.directory).await)?;
            Ok(Some(VolumeUsage { capacity, bytes: bytes.unwrap_or(0) }))
        });
        let result = counting.map(|it| Arc::new(it.map_err(Error::from_join).and_then(|it| it)));
        Count { began: self.filesystem.clock().elapsed(), result: result.boxed().shared() }
    }
}

impl VolumeProvisioner for Provisioner {
    fn create(&self, volume: ProvisionedVolume) -> BoxFuture<'_, Result<ProvisionedVolume>> {
        Box::pin(async move {
            let ProvisionedVolume { path, capacity } = volume;
            let paths =
                VolumePaths::parse(&path, &self.filesystem.mount_points()).ok_or_else(|| {
                    Error::invalid(format!("{path} cannot be a volume; correct the StorageClass"))
                })?;
            let record = self.create_directory(&paths, capacity).await?;
            Ok(ProvisionedVolume { path, capacity: record.capacity })
        })
    }

    fn find(&self, path: String) -> BoxFuture<'_, Result<Option<ProvisionedVolume>>> {
        Box::pin(async move {
            let Some(paths) = VolumePaths::parse(&path, &self.filesystem.mount_points()) else {
                return Ok(None);
            };
            let record = VolumeRecord::read(&self.filesystem, &paths.record).await?;
            Ok(record.map(|it| ProvisionedVolume { path, capacity: it.capacity }))
        })
    }

    fn delete(&self, path: String) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(VolumePaths { directory, record }) =
                VolumePaths::parse(&path, &self.filesystem.mount_points())
            else {
                return Ok(());
            };
            if VolumeRecord::read(&self.filesystem, &record).await?.is_none() {
                return Ok(());
            }
            let queued = UploadScope::Prefix(&directory.mount, directory.key.as_str());
            let uploaded = self.filesystem.recall(None, queued);
            self.filesystem.clock().timeout(WAIT_MAX, uploaded).await.ok_or_else(|| {
                Error::unavailable(format!(
                    "{directory} has files that a node is still uploading; see `larder status`"
                ))
            })??;
            self.empty(&directory).await?;
            optional(self.jobs.release_pins(&directory).await)?;
            self.filesystem.remove(&Grant::internal(), directory).await?;
            self.filesystem.remove(&Grant::internal(), record).await?;
            tracing::info!(path, "deleted a volume");
            Ok(())
        })
    }

    fn usage(&self, path: String) -> BoxFuture<'_, Result<Option<VolumeUsage>>> {
        Box::pin(async move {
            let Some(paths) = VolumePaths::parse(&path, &self.filesystem.mount_points()) else {
                return Ok(None);
            };
            let clock = self.filesystem.clock();
            let directory = paths.directory.clone();
            let result = {
                let mut counts = self.counts.lock();
                counts.retain(|_, it| clock.elapsed() < it.began + COUNT_LIFETIME);
                counts.entry(directory).or_insert_with(|| self.start_count(paths)).result.clone()
            };
            let late = || Error::unavailable(format!("the files of {path} are being counted"));
            let result = clock.timeout(WAIT_MAX, result).await.ok_or_else(late)?;
            result.as_ref().as_ref().copied().map_err(Error::duplicate)
        })
    }
}
