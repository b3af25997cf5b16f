// SPDX-License-Identifier: Apache-2.0
//! Records the multipart uploads of a range in the job state, so that any node can resume them.

use larder_protocol::wire::job::Upload;

use crate::{
    state::{range_table::RangeId, tracked::TrackedJob},
    task::handle::JobHandle,
};

/// Tracks the multipart uploads of one range.
#[derive(Clone)]
pub(crate) struct UploadTracker {
    pub(crate) job: JobHandle,
    range: RangeId,
}

impl UploadTracker {
    pub(crate) fn new(job: JobHandle, range: RangeId) -> Self {
        Self { job, range }
    }

    /// Returns all uploads recorded for the range.
    pub(crate) fn all(&self) -> Vec<Upload> {
        let uploads = |tracked: &TrackedJob| {
            tracked.table.get(&self.range).map(|range| range.uploads.clone())
        };
        self.job.registry.with_job(&self.job.id, uploads).flatten().unwrap_or_default()
    }

    pub(crate) fn get(&self, key: &str) -> Option<Upload> {
        self.all().into_iter().find(|upload| upload.key == key)
    }

    /// Sets or clears the recorded upload for `key`.
    pub(crate) fn put(&self, key: &str, upload: Option<Upload>) {
        self.job.registry.update(&self.job.id, |tracked| {
            let Some(mut range) = tracked.table.get(&self.range).cloned() else { return };
            range.uploads.retain(|upload| upload.key != key);
            range.uploads.extend(upload);
            range.turn += 1;
            tracked.publish(range);
        });
    }
}
