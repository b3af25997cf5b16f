// SPDX-License-Identifier: Apache-2.0
//! What a barrier covers on a running FUSE mount: the entries of its queues, and its losses.

use std::sync::Arc;

use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_client::filesystem::{Barrier, BarrierKind, StrandedChange, UnsavedChanges};
use larder_core::{
    Result, TaskKind,
    request::{Wait, waiting},
};

use super::{entries::EntryId, order::is_marker, upload_queue::UploadQueue};
use crate::{draft::DraftState, drafts::Drafts, staging::Staging};

impl Staging {
    /// Tells the other nodes, in the background, that a change is stranded here.
    pub(crate) fn announce_stranded(&self) {
        let filesystem = Arc::clone(&self.filesystem);
        let announce = async move { filesystem.announce_stranded().await };
        TaskKind::Upload.spawn_on(&self.runtime, announce);
    }
}

#[async_trait]
impl UnsavedChanges for Drafts {
    async fn wait_until_stored(&self, barrier: &Barrier) -> Result<()> {
        let mut drafts = self.all();
        drafts.retain(|it| barrier.covers(&it.path(), it.location.as_deref()));
        let mut entries = self.staging.names.covered_by(barrier);
        for state in drafts.iter().map(|it| it.lock()).filter(|it| is_covered(it, barrier.kind)) {
            entries.extend(state.entries.tickets().map(|it| (Arc::clone(&it.queue), it.id)));
        }
        let queues = group_by_queue(entries);
        let ended = join_all(queues.iter().map(|(queue, ids)| queue.wait_for(ids)));
        waiting(Wait::Store, ended).await.into_iter().collect()
    }

    async fn report_losses(&self, barrier: &Barrier) -> Result<()> {
        self.staging.losses.report(barrier)
    }

    async fn stranded(&self) -> Result<Vec<StrandedChange>> {
        // Before the losses, because a failed upload can become one.
        let failed = self.all().into_iter().filter(|it| it.lock().is_stranded());
        let mut paths = Vec::from_iter(failed.map(|it| Some(it.path())));
        paths.extend(self.staging.losses.paths());
        let mounts = self.staging.queues.with_acknowledged_changes();
        if mounts.iter().any(|it| self.staging.filesystem.mount(it).is_err()) {
            paths.push(None);
        }
        Ok(paths.into_iter().map(|path| StrandedChange { path }).collect())
    }
}

/// Returns whether a barrier waits for the entries of a draft.
fn is_covered(state: &DraftState, kind: BarrierKind) -> bool {
    match kind {
        _ if state.is_acknowledged() => true,
        // The markers of two nodes must not wait for each other.
        BarrierKind::Marker(_) | BarrierKind::Removal => {
            state.is_stranded() && !is_marker(state.path.key.as_str(), state.stat.length)
        }
        _ => kind.awaits_closed_files(),
    }
}

fn group_by_queue(
    entries: Vec<(Arc<UploadQueue>, EntryId)>,
) -> Vec<(Arc<UploadQueue>, Vec<EntryId>)> {
    let mut groups = Vec::<(Arc<UploadQueue>, Vec<EntryId>)>::new();
    for (queue, id) in entries {
        match groups.iter_mut().find(|(known, _)| Arc::ptr_eq(known, &queue)) {
            Some((_, ids)) => ids.push(id),
            None => groups.push((queue, vec![id])),
        }
    }
    groups
}
