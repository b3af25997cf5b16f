// SPDX-License-Identifier: Apache-2.0
//! Connects the barriers of a server with its staging directories and its cluster, and passes the
//! last one when the server ends.

use std::{sync::Arc, time::Duration};

use larder_client::{Filesystem, filesystem::BarrierKind};
use larder_core::Result;
use larder_staging::StagingBacklog;

use super::peer_queues;
use crate::{state::StateDirectory, up::components::ServerComponents};

/// How often the queues are synced again while their uploads go on. Programs can still append.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);

/// The barriers of a running server.
#[derive(Debug)]
pub(crate) struct Barriers {
    filesystem: Arc<Filesystem>,
    backlog: Arc<StagingBacklog>,
}

impl Barriers {
    /// Makes barriers reach the other nodes. An adopted mount may pass one at once, so call this
    /// before anything is mounted.
    pub(super) fn connect(
        state: &StateDirectory,
        components: &ServerComponents,
        backlog: Arc<StagingBacklog>,
    ) -> Self {
        let filesystem = Arc::clone(&components.filesystem);
        if let Some(exchange) = components.locks.unsaved_exchange() {
            exchange.carry_barriers(&filesystem);
            peer_queues::start(&exchange, state, filesystem.clock());
        }
        Self { filesystem, backlog }
    }

    /// Makes barriers cover the staging directories that have got no mount, and answers those of
    /// the other nodes. Call this once everything is mounted.
    pub(crate) fn on_mounted(&self, components: &ServerComponents) {
        self.filesystem.add_unsaved(&(Arc::clone(&self.backlog) as _));
        if let Some(exchange) = components.locks.unsaved_exchange() {
            exchange.begin_answering(&self.filesystem);
        }
    }

    /// Waits for the queued uploads. The machine may go down before they are done, so the queues
    /// are written to the disk meanwhile.
    pub(crate) async fn pass_last(&self) -> Result<()> {
        let keep_synced = async {
            loop {
                self.sync_queues().await;
                self.filesystem.clock().sleep(SYNC_INTERVAL).await;
            }
        };
        let flushed = tokio::select! {
            flushed = self.filesystem.flush_node(BarrierKind::Exit) => flushed,
            never = keep_synced => never,
        };
        if flushed.is_err() {
            self.sync_queues().await;
        }
        flushed
    }

    async fn sync_queues(&self) {
        if let Err(error) = self.backlog.sync_queues().await {
            tracing::error!(%error, "failed to sync the upload queue; a reboot would set it aside");
        }
    }
}
