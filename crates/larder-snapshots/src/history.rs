// SPDX-License-Identifier: Apache-2.0
//! What a bucket's versions cannot show about a past time.
//!
//! An erased version leaves no trace, so its file looks as if it had been created later. The only
//! evidence is the bucket's lifecycle rules. They are read when the snapshot is created, because
//! removing a rule afterwards brings no version back.
//!
//! Amazon dates a multipart upload by its start, and does not report when it was completed. Such a
//! version may therefore have appeared after the snapshot's time. The order of versions does not
//! tell either, because it follows the start too. So each candidate is a finding of the creation.
//! Amazon does not limit the duration of an upload, so only the user can rule out the older ones.

use std::time::Duration;

use larder_core::UnixMillis;
use larder_ufs::mount::MountedStore;
use serde::{Deserialize, Serialize};

use crate::{
    manifest::ManifestEntry,
    request::{Finding, SnapshotInfo},
};

/// With `--trust-history`, a multipart upload is assumed to have been completed within this time.
const UPLOAD_DURATION_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of multipart uploads named in a manifest.
const NAMED_MAX: usize = 1_000;

/// How reliable the versions were from which a snapshot of a past time was made.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct History {
    retention: Retention,
    /// The number of files whose multipart upload may have been in progress at that time.
    recent_upload_files: u64,
    /// The keys of the first of those files.
    recent_uploads: Vec<String>,
}

/// What the bucket's lifecycle rules do to old versions in the snapshot's directory.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Retention {
    Kept,
    Expiring,
    #[default]
    #[serde(other)]
    Unknown,
}

impl History {
    /// Reads the lifecycle rules for the directory `path`.
    pub(crate) async fn fetch(store: &MountedStore, path: &str) -> Self {
        let retention = match store.expires_versions(path).await {
            Ok(true) => Retention::Expiring,
            Ok(false) => Retention::Kept,
            Err(error) => {
                tracing::info!(%error, "cannot read the lifecycle rules for a snapshot");
                Retention::Unknown
            }
        };
        Self { retention, ..Self::default() }
    }

    /// Records a file and returns a finding, if its upload may have been in progress at `at`.
    pub(crate) fn record_if_recent_upload(
        &mut self,
        file: &ManifestEntry,
        at: UnixMillis,
        trusts_history: bool,
    ) -> Option<Finding> {
        // The ETag of a multipart upload ends with a hyphen and the number of parts.
        let is_multipart = file.status.version.to_etag().contains('-');
        let is_old = at.since(file.status.modified) >= UPLOAD_DURATION_MAX;
        if !is_multipart || (is_old && trusts_history) {
            return None;
        }
        self.recent_upload_files += 1;
        if self.recent_uploads.len() < NAMED_MAX {
            self.recent_uploads.push(file.key.to_string());
        }
        let remedy = match is_old {
            true => "if no upload takes more than 24 hours, add --trust-history",
            false => "to leave it out, choose a time before its date",
        };
        let why = format!(
            "perhaps after the snapshot's time: the store dates a multipart upload by its start; \
             {remedy}"
        );
        Some(Finding::new("came", file.key.name(), why))
    }
}

impl SnapshotInfo {
    /// Returns a message if the snapshot may lack files that existed at its time.
    pub fn history_gap(&self) -> Option<String> {
        self.at?;
        let cause = match self.history.as_ref().map(|history| history.retention) {
            Some(Retention::Kept) => return None,
            Some(Retention::Expiring) => "a lifecycle rule of the bucket expires old versions",
            Some(Retention::Unknown) => {
                "the bucket's lifecycle rules could not be read (s3:GetLifecycleConfiguration)"
            }
            None => "it was created without checking the bucket's lifecycle rules",
        };
        Some(format!("snapshot {} may lack files that existed at its time: {cause}", self.name))
    }

    /// Returns a message for each way in which the snapshot may differ from the bucket at its time.
    pub fn history_warnings(&self) -> Vec<String> {
        let uploads = self.history.as_ref().and_then(|history| {
            let example = history.recent_uploads.first()?;
            Some(format!(
                "{} of the files of snapshot {}, such as {example:?}, may have been completed \
                 after its time, because Amazon S3 dates a multipart upload by its start; `larder \
                 --json snapshot show` lists them",
                history.recent_upload_files, self.name
            ))
        });
        self.history_gap().into_iter().chain(uploads).collect()
    }

    /// Returns the description without the keys of files, for a caller who may not list them.
    pub fn without_keys(self) -> Self {
        let history = self.history.map(|it| History { recent_uploads: Vec::new(), ..it });
        Self { changed: Vec::new(), history, ..self }
    }
}
