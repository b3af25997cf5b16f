// SPDX-License-Identifier: Apache-2.0
//! Shows this mount's upload queues to the other nodes, and resumes those of a previous process.

use std::sync::Arc;

use larder_async_trait::async_trait;
use larder_client::{QueuePermit, QueuedUploads, UploadScope};
use larder_coordination::QueueHost;
use larder_core::{Path, Result};

use crate::{
    inodes::{Inode, parent_directory},
    vfs::Vfs,
};

impl Vfs {
    /// Resumes the changes that a previous process has queued, and answers the other nodes.
    pub(crate) fn start_write_back(self: &Arc<Self>) {
        if let Some(exchange) = self.coordinator.queue_exchange() {
            exchange.add_host(&(Arc::clone(self) as _));
        }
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
        let exchange = self.coordinator.queue_exchange()?;
        Some(exchange.resume(&self.names.uri_of(directory), &self.context.runtime))
    }
}

#[async_trait]
impl QueueHost for Vfs {
    /// The kernel must ask for the files in that directory again, so that their lookups recall.
    fn on_announced(&self, uri: &str) {
        for directory in self.namespace.paths_with_uri(uri) {
            let number = self.names.inodes.number(&Inode::Directory(directory.clone()));
            if self.names.inodes.get(number).is_none() {
                continue;
            }
            let is_entry = |inode: &Inode| match inode {
                Inode::File(path, _) => is_directly_in(path, &directory),
                Inode::Root | Inode::Directory(_) | Inode::Draft(_) => false,
            };
            let files = self.names.inodes.find(is_entry);
            for path in files.iter().filter_map(|(_, inode)| inode.file_path()) {
                self.versions.apply_change(&path);
            }
        }
    }

    async fn wait_for(&self, uri: &str) -> Result<()> {
        let Some(drafts) = &self.names.drafts else { return Ok(()) };
        for path in &self.namespace.paths_with_uri(uri) {
            let scope = match uri.ends_with('/') {
                true => UploadScope::Level(&path.mount, path.key.as_str()),
                false => UploadScope::Name(path),
            };
            drafts.wait_for(scope).await?;
            drafts.wait_for(UploadScope::Parents(path)).await?;
        }
        Ok(())
    }
}

fn is_directly_in(file: &Path, directory: &Path) -> bool {
    let name = file.key.as_str().strip_prefix(directory.key.as_str());
    file.mount == directory.mount && name.is_some_and(|it| !it.contains('/'))
}
