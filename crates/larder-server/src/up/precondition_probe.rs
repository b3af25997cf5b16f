// SPDX-License-Identifier: Apache-2.0
//! Probes all write preconditions for `larder doctor`, once per writable endpoint.

use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt, future::join_all};
use larder_client::Filesystem;
use larder_core::ErrorKind;
use larder_http::StoreProbe;
use larder_mounts::WRITE_DENIED;
use larder_worker::{OpenedMount, Worker};

use super::components::ServerComponents;
use crate::diagnosis::stores::compatibility;

/// Maximum number of mounts tried per endpoint to get a conclusive probe.
const MOUNTS_TRIED_MAX: usize = 3;
/// Maximum number of mounts per endpoint that are reported for denying the probe.
const DENIALS_MAX: usize = 16;

/// Probes the endpoints of the writable `stores`. Returns the reason for each inconclusive probe,
/// by mount name.
pub async fn probe_preconditions(stores: &[OpenedMount]) -> BTreeMap<String, String> {
    let mut endpoints = BTreeMap::<_, Vec<_>>::new();
    for store in stores.iter().filter(|store| store.record.is_writable) {
        endpoints.entry(store.storage.address()).or_default().push(store);
    }
    join_all(endpoints.into_values().map(failures)).await.into_iter().flatten().collect()
}

/// Returns each denial and the first other error. Only the denials remain as soon as one mount's
/// probe is conclusive, because permissions differ between the mounts of an endpoint.
async fn failures(stores: Vec<&OpenedMount>) -> Vec<(String, String)> {
    let mut denials = Vec::new();
    let mut others = Vec::new();
    for store in stores {
        let Err(error) = store.storage.probe_preconditions().await else { return denials };
        let name = store.record.name.to_string();
        match error.kind() {
            ErrorKind::Denied => denials.push((name, format!("{WRITE_DENIED}: {error}"))),
            _ => others.push((name, error.to_string())),
        }
        let is_enough = others.len() == MOUNTS_TRIED_MAX || denials.len() == DENIALS_MAX;
        if is_enough || error.kind() == ErrorKind::Unavailable {
            break;
        }
    }
    denials.extend(others.into_iter().take(1));
    denials
}

/// Returns the callbacks that probe the mounts that the server has at the time of the call.
pub(super) fn on_request(components: &ServerComponents) -> StoreProbe {
    let worker = Arc::clone(&components.worker);
    let filesystem = Arc::clone(&components.filesystem);
    let stores = move || current_stores(&worker, &filesystem);
    let all = stores.clone();
    StoreProbe {
        preconditions: Arc::new(move || {
            let stores = all();
            async move { probe_preconditions(&stores).await }.boxed()
        }),
        compatibility: Arc::new(move |mount| {
            let stores = stores();
            async move { compatibility(stores, &mount).await }.boxed()
        }),
    }
}

/// Returns the stores of the mounts that the server has.
pub(super) fn current_stores(worker: &Worker, filesystem: &Filesystem) -> Vec<OpenedMount> {
    let mounts = filesystem.mounts();
    let stores = mounts.iter().filter_map(|record| {
        Some(OpenedMount { storage: worker.storage(&record.name).ok()?, record: record.clone() })
    });
    stores.collect()
}
