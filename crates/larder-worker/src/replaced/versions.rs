// SPDX-License-Identifier: Apache-2.0
//! Removes the pages of a replaced version once it has no readers, and notifies the front ends.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{Clock, ContentId, FileStatus, Listeners, Path, TaskKind, background::standby};
use larder_pages::PageStore;
use larder_protocol::wire::service::ChangeListener;

use super::readers::{ActiveReaders, IDLE_TIMEOUT};
use crate::{
    metadata::MetadataCache,
    mount::WorkerMounts,
    resources::Resources,
    reuse::{CachedFile, Copies},
};

/// The initial interval for polling a replaced version's readers. A digest pins it only briefly.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// Disposes of replaced versions without cutting off their readers.
#[derive(Debug)]
pub(crate) struct ReplacedVersions {
    pub(crate) readers: ActiveReaders,
    pub(crate) listeners: Listeners<dyn ChangeListener>,
    mounts: Arc<WorkerMounts>,
    pages: Arc<PageStore>,
    clock: Clock,
    metadata: Arc<MetadataCache>,
    copies: Arc<Copies>,
}

impl ReplacedVersions {
    pub(crate) fn new(
        resources: &Resources,
        metadata: &Arc<MetadataCache>,
        copies: &Arc<Copies>,
    ) -> Arc<Self> {
        let Resources { mounts, pages, clock, .. } = resources.clone();
        let readers = ActiveReaders::default();
        let listeners = Listeners::default();
        let metadata = Arc::clone(metadata);
        let copies = Arc::clone(copies);
        Arc::new(Self { readers, listeners, mounts, pages, clock, metadata, copies })
    }

    /// Notifies listeners and removes the pages of a replaced version once it has no readers.
    pub(crate) fn drop_replaced(self: &Arc<Self>, path: &Path, old: FileStatus) {
        self.notify(path, &old);
        let Ok(mount) = self.mounts.get(&path.mount) else { return };
        let file = CachedFile { path: path.clone(), content: mount.content(&path.key, &old) };
        let content = file.content.id;
        if !self.is_read(content) {
            TaskKind::Maintenance.spawn(Arc::clone(self).remove_replaced_pages(file));
            return;
        }
        self.metadata.write_trace(path, &old);
        let this = Arc::downgrade(self);
        let clock = self.clock.clone();
        let path = path.clone();
        TaskKind::Maintenance.spawn(async move {
            let mut pause = PAUSE_MIN;
            let this = loop {
                standby(clock.sleep(pause)).await;
                match this.upgrade() {
                    Some(this) if this.is_read(content) => {
                        pause = (2 * pause).min(IDLE_TIMEOUT / 8)
                    }
                    Some(this) => break this,
                    None => return,
                }
            };
            // The version may have become current again.
            if this.metadata.last_status(&path).is_none_or(|now| now.version != old.version) {
                this.remove_replaced_pages(file).await;
            }
        });
    }

    /// The kernel reads a file directly without any request, and only pins it.
    fn is_read(&self, content: ContentId) -> bool {
        self.readers.is_active(content, self.clock.elapsed()) || self.pages.is_pinned(content)
    }

    /// Removes the pages of a version, unless a copy of it takes them over.
    async fn remove_replaced_pages(self: Arc<Self>, file: CachedFile) {
        self.copies.hand_over(&file).await;
        let pages = Arc::clone(&self.pages);
        let content = file.content.id;
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || pages.remove(content)).await {
            tracing::warn!(
                %content,
                %error,
                "failed to remove the pages of a replaced version; they remain until evicted"
            );
        }
    }

    pub(crate) fn add_listener(&self, listener: &Arc<dyn ChangeListener>) {
        self.listeners.add(listener);
    }

    /// Notifies the listeners of a change that was made through Larder.
    pub(crate) fn notify_changed(&self, path: &Path) {
        self.listeners.for_each(|listener| listener.on_changed(path));
    }

    /// Notifies the listeners that another node is renaming the directory `uri`.
    pub(crate) fn notify_renaming(&self, uri: &str) {
        self.listeners.for_each(|listener| listener.on_renaming(uri));
    }

    /// Waits until the listeners have applied all changes.
    pub(crate) async fn settled(&self) {
        let mut pending = Vec::new();
        self.listeners.for_each(|listener| pending.extend(listener.settled()));
        join_all(pending).await;
    }

    /// Notifies the listeners that a file's metadata `previous` is stale.
    pub(crate) fn notify(&self, path: &Path, previous: &FileStatus) {
        self.listeners.for_each(|listener| listener.on_replaced(path, previous));
    }
}
