// SPDX-License-Identifier: Apache-2.0
//! Keeps a node that shares its ID with another from serving outdated data.
//!
//! Peers send a change notification to one process for each ID. So while this node has a twin, it
//! revalidates every open of a shared mount with the store.

use std::{sync::Arc, time::Duration};

use larder_core::{Freshness, freshness::DEFAULT_MAX_AGE};
use tokio::{sync::watch, task::block_in_place};

use crate::MountRegistry;

impl MountRegistry {
    /// Follows `has_twin` until its sender is dropped.
    pub async fn follow_twin(self: Arc<Self>, mut has_twin: watch::Receiver<bool>) {
        while has_twin.wait_for(|it| *it).await.is_ok() {
            tracing::error!(
                "another node has this node's ID, so every open revalidates with the store; give \
                 each node its own --state"
            );
            let trusted_for = self.longest_max_age();
            block_in_place(|| self.table.set_always_revalidates(true));
            // What was cached until the twin stopped must expire before the cache is trusted again.
            while has_twin.wait_for(|it| !*it).await.is_ok() {
                if self
                    .filesystem()
                    .clock()
                    .timeout(trusted_for, has_twin.changed())
                    .await
                    .is_none()
                {
                    break;
                }
            }
            tracing::info!("this node's ID is unique again");
            block_in_place(|| self.table.set_always_revalidates(false));
        }
    }

    fn longest_max_age(&self) -> Duration {
        let mounts = self.filesystem().mounts();
        let ages = mounts.iter().filter(|it| it.is_shared).map(|it| match it.freshness {
            Freshness::MaxAge(age) => age,
            Freshness::Immutable | Freshness::Always => DEFAULT_MAX_AGE,
        });
        ages.max().unwrap_or(DEFAULT_MAX_AGE)
    }
}
