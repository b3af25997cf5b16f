// SPDX-License-Identifier: Apache-2.0
//! What waits here, and why: for people and for programs that watch.
//!
//! Files that a running mount knows tell it by themselves. All the rest is read from disk, by one
//! thread at most: a disk that hangs holds nobody else up.

use std::{
    fs,
    path::{Path as Directory, PathBuf},
    sync::Arc,
    time::Duration,
};

use larder_client::waiting::{WaitingFile, WaitingReport, WaitingState, WaitingUpload};
use larder_core::UnixMillis;
use tokio::{sync::Mutex, task::spawn_blocking, time::timeout};

use crate::{drafts::Drafts, kept::kept_in, staging::records_in, uploads::uploads_in};

/// How long a disk has to tell.
const LOOK_WAIT_MAX: Duration = Duration::from_secs(3);

/// The places where something can wait.
#[derive(Debug)]
pub struct Waiting {
    pub(crate) staging: PathBuf,
    pub(crate) uploads: PathBuf,
    /// Files of the mount, if there is one that can be written.
    pub(crate) drafts: Option<Arc<Drafts>>,
    looking: Arc<Mutex<()>>,
}

impl Waiting {
    /// `drafts` are those of a mount in `staging`, if there is one.
    #[must_use]
    pub fn new(staging: PathBuf, uploads: PathBuf, drafts: Option<Arc<Drafts>>) -> Self {
        Self { staging, uploads, drafts, looking: Arc::default() }
    }

    /// What waits now. `None`: the disk does not tell in time.
    pub async fn report(&self) -> Option<WaitingReport> {
        let look = async {
            let turn = Arc::clone(&self.looking).lock_owned().await;
            let (staging, uploads) = (self.staging.clone(), self.uploads.clone());
            let drafts = self.drafts.clone();
            let look = spawn_blocking(move || {
                let _turn = turn;
                look(&staging, &uploads, drafts.as_deref())
            });
            look.await.ok()
        };
        timeout(LOOK_WAIT_MAX, look).await.ok().flatten()
    }
}

fn look(staging: &Directory, uploads: &Directory, drafts: Option<&Drafts>) -> WaitingReport {
    let mut report = WaitingReport::default();
    match drafts {
        Some(drafts) => {
            for draft in drafts.all() {
                if let Some(file) = draft.waiting() {
                    report.files.add_file(file);
                }
            }
        }
        None => records_in(staging).for_each(|file| report.files.add_file(file)),
    }
    for file in kept_in(staging) {
        let modified = fs::metadata(&file.place).and_then(|about| about.modified());
        let (path, why) = file.origin.map(|origin| (origin.path.to_string(), origin.why)).unzip();
        report.kept.add_file(WaitingFile {
            path,
            why,
            place: Some(file.place.display().to_string()),
            ..WaitingFile::new(file.length, modified.ok(), WaitingState::Kept)
        });
    }
    for upload in uploads_in(uploads) {
        let (parts, since) = (upload.parts_now(), UnixMillis::from_system_time(upload.begun));
        let bytes = parts.iter().map(|part| part.length).sum();
        let (id, path, parts) = (upload.id, upload.path.to_string(), parts.len() as u64);
        let upload = WaitingUpload { id, path, parts, bytes, since };
        report.uploads.add(bytes, upload, |upload| upload.since);
    }
    report
}
