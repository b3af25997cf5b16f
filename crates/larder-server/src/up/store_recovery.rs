// SPDX-License-Identifier: Apache-2.0
//! Probes failing stores, so that an idle node clears their errors once they recover.

use std::{collections::BTreeMap, time::Duration};

use larder_core::{MountName, StoreKind, UnixMillis, background::spawn_service};
use larder_mounts::{ProbeResult, probe};

use super::{components::ServerComponents, precondition_probe::current_stores};

/// For how long a store fails before it is probed, and the pause between two probes.
const INTERVAL: Duration = Duration::from_secs(10);

/// Probes each store whose last request has failed, until it answers.
pub(super) fn watch(components: &ServerComponents) {
    let ServerComponents { worker, filesystem, .. } = components.clone();
    let clock = filesystem.clock().clone();
    spawn_service(async move {
        // When the failures began whose probe the store has refused. Another would be refused too.
        let mut refused = BTreeMap::<MountName, Option<UnixMillis>>::new();
        loop {
            clock.sleep(INTERVAL).await;
            let mut stores = current_stores(&worker, &filesystem);
            stores.retain(|store| {
                let since = worker.store_failing_since(&store.record.name);
                store.record.kind != StoreKind::Snapshot
                    && since.is_some_and(|it| clock.now().since(it) >= INTERVAL)
                    && refused.get(&store.record.name) != Some(&since)
            });
            for (mount, result) in probe(&stores).await {
                match result {
                    ProbeResult::Reachable => worker.clear_store_error(&mount),
                    ProbeResult::Unavailable(error) if error.is_transient() => {}
                    ProbeResult::Unavailable(_) | ProbeResult::Rejected(_) => {
                        let since = worker.store_failing_since(&mount);
                        refused.insert(mount, since);
                    }
                }
            }
        }
    });
}
