// SPDX-License-Identifier: Apache-2.0
//! Keeps a draft open for as long as its backing file is mapped.
//!
//! A mapping of a backing file does not keep its handle open, and sends no request. So mappings are
//! looked for in /proc, and a writer's handle is released only once they are gone, as the kernel
//! does for other files.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use larder_core::{Clock, RetryPolicy, TaskKind, background::standby};
use larder_staging::Draft;

use super::state::Versions;
use crate::process::{self, Mappings};

/// The pauses between two searches. An unmount waits longer than that for a release.
const SEARCH_PAUSES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(20), Duration::from_secs(2));

impl Versions {
    /// Keeps a draft with a backing file while that is mapped, so that later writers use it too.
    pub(crate) fn hold_while_mapped(self: &Arc<Self>, draft: &Arc<Draft>) {
        let Some(hold) = draft.backing_number().and_then(|_| self.hold(draft)) else {
            return;
        };
        let this = Arc::downgrade(self);
        let inode = draft.number;
        // An open handle can still be mapped.
        let is_needed = move |this: Arc<Self>| async move {
            this.handles.files.io_modes.backing(inode).is_some()
                || this.may_be_mapped(inode, Mappings::Shared).await
        };
        let clock = self.context.clock().clone();
        TaskKind::Release.spawn_on(&self.context.runtime, async move {
            wait_while(this, clock, is_needed).await;
            drop(hold);
        });
    }

    /// Returns `false` only if /proc shows that no program has such a mapping of an inode.
    pub(crate) async fn may_be_mapped(&self, inode: u64, kind: Mappings) -> bool {
        if !self.caches.kernel.supports_mappings() {
            return false;
        }
        // A restored handle counts as mappable even if it is write-only, like all that programs
        // outside the PID namespace get. Their exit would never be seen.
        let handles = self.handles.drafts.find(|it| {
            it.draft.number == inode && it.may_map_backing && !it.opener.is_outside_namespace()
        });
        let openers: Vec<_> = handles.iter().map(|it| it.opener).collect();
        let device = self.context.device.clone();
        let search = move || process::is_mapped(inode, &device, kind, &openers);
        process::inspect(self.context.clock(), search).await.unwrap_or(true)
    }
}

/// Returns `part` once `holds` is false, or `None` if the file system was dropped before.
pub(crate) async fn wait_while<T, F: Future<Output = bool>>(
    part: Weak<T>,
    clock: Clock,
    holds: impl Fn(Arc<T>) -> F,
) -> Option<Arc<T>> {
    let mut searches = 0;
    while holds(part.upgrade()?).await {
        standby(clock.sleep(SEARCH_PAUSES.base_delay(searches))).await;
        searches += 1;
    }
    part.upgrade()
}
