// SPDX-License-Identifier: Apache-2.0
//! Reports the staged data that has not been uploaded, and why, for status output and monitoring.
//!
//! The drafts of a running mount are reported from memory. Everything else is read from disk by at
//! most one thread, so that a hung disk blocks nothing else.

use std::{
    fs,
    path::{Path as Directory, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use larder_client::waiting::{WaitingFile, WaitingReport, WaitingState, WaitingUpload};
use larder_core::{Path, UnixMillis};
use larder_multipart::uploads_in;
use parking_lot::RwLock;
use tokio::{sync::Mutex, task::spawn_blocking, time::timeout};

use crate::{
    drafts::Drafts, kept::list_kept, key_directories::staging_directories, queue::left_names,
    staging::records_in,
};

/// Timeout for scanning the disk.
const SCAN_TIMEOUT: Duration = Duration::from_secs(3);

/// Access to all staged data on this node, for status reports and purges.
#[derive(Debug, Clone)]
pub struct StagingBacklog {
    pub(crate) staging: PathBuf,
    pub(crate) uploads: PathBuf,
    /// The drafts of the running FUSE mounts.
    watched: Arc<RwLock<Vec<Weak<Drafts>>>>,
    scan_lock: Arc<Mutex<()>>,
    /// Held while the upload queues are synced to the disk.
    pub(crate) sync_lock: Arc<Mutex<()>>,
}

/// A staging directory, and the drafts of the mount that uses it, if any.
pub(crate) struct StagingArea {
    pub(crate) directory: PathBuf,
    pub(crate) drafts: Option<Arc<Drafts>>,
}

impl StagingBacklog {
    /// Creates a view of the `staging` and `uploads` directories.
    pub fn new(staging: PathBuf, uploads: PathBuf) -> Self {
        Self {
            staging,
            uploads,
            watched: Arc::default(),
            scan_lock: Arc::default(),
            sync_lock: Arc::default(),
        }
    }

    /// Reports the staging directory of `drafts` from memory, for as long as they exist.
    pub fn watch(&self, drafts: &Arc<Drafts>) {
        let mut watched = self.watched.write();
        watched.retain(|it| it.strong_count() > 0);
        watched.push(Arc::downgrade(drafts));
    }

    /// Returns all staging directories. Blocks on the disk.
    pub(crate) fn areas(&self) -> Vec<StagingArea> {
        let watched = self.watched.read().clone();
        let area = |directory: PathBuf| {
            let mut running = watched.iter().rev().filter_map(Weak::upgrade);
            let drafts = running.find(|it| it.staging.directory == directory);
            StagingArea { directory, drafts }
        };
        staging_directories(&self.staging).into_iter().map(area).collect()
    }

    /// Returns a file in `directory` that is being written or waits for its upload, if there is
    /// one. The files of inner mounts don't count. Blocks on the disk.
    pub fn pending_file(&self, directory: &Path) -> Option<Path> {
        let written = self.areas().into_iter().flat_map(|area| match &area.drafts {
            Some(drafts) => {
                let active = drafts.all().into_iter().filter(|draft| draft.is_active());
                Vec::from_iter(active.map(|it| it.path()).chain(drafts.staging.names.paths()))
            }
            None => records_in(&area.directory).map(|(path, _)| path).collect(),
        });
        let uploads = uploads_in(&self.uploads).into_iter().map(|upload| upload.path);
        written.chain(uploads).find(|path| directory.covers(path))
    }

    /// Returns the current backlog, or `None` if the disk does not respond in time.
    pub async fn report(&self) -> Option<WaitingReport> {
        let scanning = async {
            let guard = Arc::clone(&self.scan_lock).lock_owned().await;
            let backlog = self.clone();
            let scanning = spawn_blocking(move || {
                let _guard = guard;
                let mut report = WaitingReport::default();
                backlog.areas().iter().for_each(|area| add_files(&mut report, area));
                add_uploads(&mut report, &backlog.uploads);
                report
            });
            scanning.await.ok()
        };
        timeout(SCAN_TIMEOUT, scanning).await.ok().flatten()
    }
}

fn add_files(report: &mut WaitingReport, StagingArea { directory: staging, drafts }: &StagingArea) {
    match drafts {
        Some(drafts) => {
            for draft in drafts.all() {
                if let Some(file) = draft.waiting() {
                    report.files.add_file(file);
                }
            }
            drafts.staging.names.waiting().into_iter().for_each(|it| report.files.add_file(it));
        }
        None => {
            let files = records_in(staging).map(|(_, file)| file).chain(left_names(staging));
            files.for_each(|it| report.files.add_file(it));
        }
    }
    for file in list_kept(staging) {
        let modified = fs::metadata(&file.local_path).and_then(|metadata| metadata.modified());
        let (path, why) = file.origin.map(|origin| (origin.path.to_string(), origin.why)).unzip();
        report.kept.add_file(WaitingFile {
            path,
            why,
            place: Some(file.local_path.display().to_string()),
            ..WaitingFile::new(file.length, modified.ok(), WaitingState::Kept)
        });
    }
}

fn add_uploads(report: &mut WaitingReport, uploads: &Directory) {
    for upload in uploads_in(uploads) {
        let parts = upload.parts_blocking();
        let since = UnixMillis::from_system_time(upload.begun);
        let bytes = parts.iter().map(|part| part.length).sum();
        let id = upload.id;
        let path = upload.path.to_string();
        let parts = parts.len() as u64;
        let upload = WaitingUpload { id, path, parts, bytes, since };
        report.uploads.add(bytes, upload, |upload| upload.since);
    }
}
