// SPDX-License-Identifier: Apache-2.0
//! An exclusive lease on a store's `--keep` copies, across all clusters. Without it, a removal
//! could delete a copy that a snapshot being created relies on.
//!
//! To acquire the lease, an operation writes its own marker, `busy/NAME@NODE-ATTEMPT`, and then
//! lists all markers. So of two concurrent operations, at least one sees the other and backs off.
//!
//! The holder renews its marker periodically, and aborts if it cannot. A marker is therefore stale
//! if it is old by the store's clock. A node also treats its own marker as stale if the operation
//! that wrote it is no longer running.

use std::{collections::HashSet, time::Duration};

use futures::TryStreamExt;
use larder_core::{Clock, Error, Key, Random, Result, path::SNAPSHOTS};
use parking_lot::Mutex;

use crate::store::SnapshotStore;

const RENEW_EVERY: Duration = Duration::from_secs(60);
/// The holder aborts if it cannot renew for this long, well before `STALE_AFTER`.
const LEASE_DURATION: Duration = Duration::from_secs(5 * 60);
/// Other nodes treat a marker as stale after this long.
const STALE_AFTER: Duration = Duration::from_secs(15 * 60);
/// The substring that identifies a "lease is already held" error message.
const REFUSAL: &str = "is being created or removed;";

/// Returns whether an error message says that another operation holds the lease.
pub fn is_lease_refusal(message: &str) -> bool {
    message.contains(REFUSAL)
}

/// Acquires the lease for this node and tracks its attempts in progress.
#[derive(Debug)]
pub(crate) struct SnapshotLease {
    node: String,
    clock: Clock,
    random: Random,
    active: Mutex<HashSet<String>>,
}

fn key_of(marker: &str) -> Result<Key> {
    Key::new(&format!("{SNAPSHOTS}busy/{marker}"))
}

impl SnapshotLease {
    pub(crate) fn new(node: String, clock: Clock) -> Self {
        Self { node, clock, random: Random::new(), active: Mutex::default() }
    }

    /// Runs `work` on the copies of snapshot `name` while holding the lease.
    ///
    /// Fails if the lease is already held.
    pub(crate) async fn run_exclusive(
        &self,
        snapshot_store: &SnapshotStore,
        name: &str,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        // Use foreground priority, so that renewals do not queue behind the work they protect.
        let snapshot_store = &SnapshotStore {
            mounted: snapshot_store.mounted.clone(),
            store: snapshot_store.mounted.foreground(),
        };
        let marker = format!("{name}@{}-{:016x}", self.node, self.random.next());
        let key = key_of(&marker)?;
        self.active.lock().insert(marker.clone());
        let work = async {
            snapshot_store.write_empty(&key).await?;
            self.check_other_markers(snapshot_store, name, &marker).await?;
            work.await
        };
        let done = tokio::select! {
            biased;
            error = self.renew(snapshot_store, &key) => Err(error),
            done = work => done,
        };
        self.active.lock().remove(&marker);
        done.and(snapshot_store.store.delete(&key).await)
    }

    /// Deletes this node's markers that belong to no attempt in progress.
    pub(crate) async fn release_stale(&self, snapshot_store: &SnapshotStore) -> Result<()> {
        let all: Vec<_> = snapshot_store.files(key_of("")?.as_str(), "").try_collect().await?;
        for entry in &all {
            let marker = entry.key.as_str();
            let is_own = marker.split_once('@').is_some_and(|(_, by)| by.starts_with(&self.node));
            if is_own && !self.active.lock().contains(marker) {
                snapshot_store.store.delete(&key_of(marker)?).await?;
            }
        }
        Ok(())
    }

    async fn check_other_markers(
        &self,
        snapshot_store: &SnapshotStore,
        name: &str,
        own: &str,
    ) -> Result<()> {
        let all: Vec<_> = snapshot_store.files(key_of("")?.as_str(), "").try_collect().await?;
        let now = all.iter().find(|it| it.key.as_str() == own).map(|it| it.status.modified);
        let now = now.ok_or_else(|| {
            Error::unavailable("the store's listing is not up to date yet; try again")
        })?;
        for other in &all {
            let marker = other.key.as_str();
            let (snapshot, is_stale) = match marker.split_once('@') {
                _ if marker == own => continue,
                Some((snapshot, by)) if by.starts_with(&self.node) => {
                    (snapshot, !self.active.lock().contains(marker))
                }
                Some((snapshot, _)) => (snapshot, now.since(other.status.modified) > STALE_AFTER),
                // Markers from earlier releases hold only the snapshot name and are never renewed.
                // Treat one as stale only if it is for this snapshot.
                None => (marker, marker == name),
            };
            if !is_stale {
                return Err(Error::unavailable(format!(
                    "snapshot {snapshot} {REFUSAL} wait (`larder jobs` shows whether its job is \
                     paused), or if that was interrupted, repeat it on the same node or after 15 \
                     minutes"
                )));
            }
            snapshot_store.store.delete(&key_of(marker)?).await?;
        }
        Ok(())
    }

    /// Renews the marker, and returns only when the lease is lost. Uses wall-clock time, which
    /// keeps advancing while the machine is suspended.
    async fn renew(&self, snapshot_store: &SnapshotStore, key: &Key) -> Error {
        let mut renewed = self.clock.now();
        loop {
            self.clock.sleep(RENEW_EVERY).await;
            let began = self.clock.now();
            if began.since(renewed) > LEASE_DURATION {
                return Error::unavailable(
                    "snapshot lease expired because the store accepted no writes for several \
                     minutes; try again",
                );
            }
            if let Ok(Ok(())) =
                tokio::time::timeout(RENEW_EVERY, snapshot_store.write_empty(key)).await
            {
                renewed = began;
            }
        }
    }
}
