// SPDX-License-Identifier: Apache-2.0
//! Applies a purge on this node. Every component that stores file data or file names on disk must
//! be listed here.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use larder_async_trait::async_trait;
use larder_client::{
    MountRecord, UploadScope,
    rights::key_store::{CacheQuotas, PurgeResult, PurgeTarget},
};
use larder_core::{Error, Key, MountPoints, Path, Result, unblock};
use larder_jobs::Jobs;
use larder_mounts::UnfinishedWork;
use larder_overview::StatsRecorder;
use larder_staging::StagingBacklog;
use larder_worker::{Rule, Worker};

use crate::state::{STAGING, UPLOAD_JOURNAL, UPLOADS};

/// How long a purge waits for the uploads that write-back has queued.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The components that store file data or file names on this node.
#[derive(Debug)]
pub(crate) struct PurgeTargets {
    pub(super) worker: Weak<Worker>,
    pub(super) filesystem: Weak<larder_client::Filesystem>,
    pub(super) jobs: Jobs,
    pub(super) observer: Arc<StatsRecorder>,
    /// The state directory.
    pub(super) state: PathBuf,
    /// Set once the front ends have started. Until then, a purge works on the staging directory.
    pub(super) waiting: OnceLock<Arc<StagingBacklog>>,
    /// Held while the FUSE mount is adopted and `waiting` is set. A purge in between would miss the
    /// files that adoption has opened.
    pub(super) adoption: tokio::sync::Mutex<()>,
}

/// A purged path and all its aliases.
#[derive(Clone)]
struct PurgeScope {
    aliases: Vec<Path>,
    mounts: Arc<[MountRecord]>,
    points: Arc<MountPoints>,
}

impl PurgeScope {
    /// Returns whether the purge covers `path`. If the path's mount no longer exists, only the key
    /// is compared, because that mount may have been an alias of any current mount.
    fn covers(&self, path: &Path) -> bool {
        let is_gone = !self.points.contains(&path.mount);
        // A record that has only the text of a path does not say where its mount ends.
        let resolved = self.points.resolve(&path.to_string()).ok();
        self.aliases.iter().any(|alias| {
            let same_key = Path::new(path.mount.clone(), alias.key.clone());
            alias.covers(path)
                || resolved.as_ref().is_some_and(|it| alias.covers(it))
                || (is_gone && same_key.covers(path))
        })
    }

    /// Returns the Larder path of the bucket object `name`, if the purge covers it.
    fn covered_object(&self, name: &str) -> Option<Path> {
        let mut paths = self.mounts.iter().filter_map(|mount| {
            let key = name.strip_prefix(&mount.bucket.as_ref()?.prefix)?;
            Some(Path::new(mount.name.clone(), Key::new(key).ok()?))
        });
        paths.find(|path| self.covers(path))
    }
}

impl PurgeTargets {
    /// Purges local copies of written files. Returns the bytes removed, and the files that remain
    /// because they are not uploaded yet.
    async fn purge_written(&self, scope: PurgeScope) -> Result<(u64, Vec<String>)> {
        let _adoption = self.adoption.lock().await;
        let on_disk = || StagingBacklog::new(self.state.join(STAGING), self.state.join(UPLOADS));
        let waiting = self.waiting.get().cloned().unwrap_or_else(|| Arc::new(on_disk()));
        let journal = self.state.join(UPLOAD_JOURNAL);
        unblock(move || {
            let (bytes, mut unsaved) = waiting.purge(|path| scope.covers(path))?;
            let started = larder_ufs::journaled_uploads(&journal).into_iter();
            unsaved.extend(started.filter_map(|it| Some(scope.covered_object(&it)?.to_string())));
            unsaved.sort();
            unsaved.dedup();
            Ok((bytes, unsaved))
        })
        .await?
    }
}

impl UnfinishedWork for PurgeTargets {
    fn job_in(&self, mount: &MountRecord) -> Option<String> {
        let location = mount.location_id();
        let report = self.jobs.reports().into_iter().find(|it| {
            !it.state.has_ended() && it.job.places.get(&mount.name) == Some(&location)
        })?;
        Some(report.job.id.to_string())
    }

    fn pending_file(&self, directory: &Path) -> Option<Path> {
        self.waiting.get()?.pending_file(directory)
    }
}

#[async_trait]
impl PurgeTarget for PurgeTargets {
    async fn purge(&self, path: &str) -> Result<PurgeResult> {
        let running = self.worker.upgrade().zip(self.filesystem.upgrade());
        let (worker, filesystem) =
            running.ok_or_else(|| Error::unavailable("the node is stopping"))?;
        let points = filesystem.mount_points();
        // The mount may be gone by now.
        let path = &points.resolve(path).or_else(|_| path.parse())?;
        let scope =
            PurgeScope { aliases: worker.aliases(path), mounts: filesystem.mounts(), points };
        let mut purged = PurgeResult::default();
        for alias in &scope.aliases {
            // A file that is still queued afterwards is reported.
            let queued = UploadScope::Prefix(&alias.mount, alias.key.as_str());
            filesystem.clock().timeout(QUEUE_WAIT_MAX, filesystem.recall(None, queued)).await;
            filesystem.cancel_prefetches(alias).await;
            let freed = worker.purge(alias.clone()).await?;
            purged.files += freed.files;
            purged.bytes += freed.bytes;
        }
        let (bytes, unsaved) = self.purge_written(scope.clone()).await?;
        (purged.bytes, purged.unsaved) = (purged.bytes + bytes, unsaved);
        // File names that cannot be removed are reported, but do not prevent the node from
        // starting.
        purged.remaining = self.jobs.purge(path).await.unwrap_or_else(|it| vec![it.to_string()]);
        let history = self.observer.purge(move |path| scope.covers(path)).await;
        purged.remaining.extend(history.err().map(|error| error.to_string()));
        Ok(purged)
    }

    async fn finish_purges(&self) -> Vec<String> {
        match self.worker.upgrade() {
            Some(worker) => worker.finish_purge().await,
            None => vec!["the node is stopping".to_owned()],
        }
    }

    fn set_quotas(&self, shares: CacheQuotas) {
        let rules = shares
            .into_iter()
            .map(|(key, (bytes, is_cluster_wide))| Rule::share(key, bytes, is_cluster_wide))
            .collect();
        if let Some(Err(error)) = self.worker.upgrade().map(|it| it.set_shares(rules)) {
            tracing::error!(
                %error,
                "failed to update per-key cache quotas; keeping the previous ones"
            );
        }
    }
}
