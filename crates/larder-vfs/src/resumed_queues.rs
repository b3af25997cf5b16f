// SPDX-License-Identifier: Apache-2.0
//! Resumes the upload queues of a previous process.

use larder_client::QueuePermit;
use larder_core::Path;

use crate::{inodes::parent_directory, vfs::Vfs};

impl Vfs {
    /// Resumes the changes that a previous process has queued.
    pub(crate) fn resume_queues(&self) {
        let Some(drafts) = self.names.drafts.as_ref().filter(|it| it.has_acknowledged_changes())
        else {
            return;
        };
        self.names.show_queues();
        drafts.staging.resume_names(|path| {
            let itself = path.key.as_str().ends_with('/').then(|| path.clone());
            let directories = parent_directory(path).into_iter().chain(itself);
            directories.filter_map(|it| self.resumed_permit(&it)).collect()
        });
        for draft in drafts.all().into_iter().filter(|it| it.is_acknowledged()) {
            let directory = parent_directory(&draft.path());
            if let Some(permit) = directory.and_then(|it| self.resumed_permit(&it)) {
                draft.keep_permit(&permit);
            }
            self.saves.start_sender(&draft);
        }
    }

    fn resumed_permit(&self, directory: &Path) -> Option<QueuePermit> {
        let exchange = self.coordinator.unsaved_exchange()?;
        Some(exchange.resume(&self.names.uri_of(directory), &self.context.runtime))
    }
}
