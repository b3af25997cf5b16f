// SPDX-License-Identifier: Apache-2.0
//! Snapshot requests and responses.

use std::{pin::pin, time::Duration};

use larder_core::{ErrorKind, MountName, Result, UnixMillis};
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::timeout};

use crate::history::History;

/// Interval between heartbeats while a request runs. Clients time out on silence.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// A snapshot operation. Snapshots are identified by their mount names; see
/// [`SnapshotName`](larder_core::SnapshotName).
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotRequest {
    /// Creates a snapshot. The control API runs this as a job.
    Create {
        /// The snapshot's mount name.
        snapshot: MountName,
        /// The directory to snapshot; empty or ending with a slash.
        path: String,
        /// Whether to make a server-side copy of each file.
        #[serde(default)]
        keep: bool,
        /// Whether the snapshot may have files that it loses when they change.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        no_keep: bool,
        /// The past time whose versions the snapshot has.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at: Option<UnixMillis>,
        /// Whether to accept that the versions of `at` may have expired, and to assume that no
        /// multipart upload took more than a day.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        trusts_history: bool,
    },
    /// Lists the snapshots of a mount.
    List(MountName),
    /// Describes one snapshot.
    Show(MountName),
    /// Compares a snapshot with a second snapshot, or with a mount's current state.
    Diff(MountName, MountName),
    /// Finds the snapshot's files that the store no longer has.
    Verify(MountName),
    /// Removes a snapshot and the copies that no other snapshot needs.
    Remove(MountName),
    /// Reports what removing a snapshot would delete from the store.
    Removal(MountName),
}

/// One line of the streamed response.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotEvent {
    /// A heartbeat: the operation is still running.
    Working,
    /// The description of a snapshot. `Verify` and `Diff` send it only if it has
    /// [warnings](SnapshotInfo::history_warnings).
    Snapshot(SnapshotInfo),
    /// A finding about a file.
    Finding(Finding),
    /// What a removal would delete.
    Removal(RemovalPlan),
    /// The final event of a response, with the error if the operation failed.
    End(Option<(ErrorKind, String)>),
}

/// The description of a snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SnapshotInfo {
    /// The snapshot's name, without the mount name.
    pub name: String,
    /// The SHA-256 of the manifest's index, which in turn holds the SHA-256 of every block.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// The directory that the snapshot covers.
    pub path: String,
    /// When creation started.
    pub created: UnixMillis,
    /// The past time whose versions the snapshot has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<UnixMillis>,
    /// How reliable the versions of that time were. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
    /// The number of files.
    pub files: u64,
    /// The total size of the files.
    pub bytes: u64,
    /// The number of files for which the store keeps neither a version nor a copy.
    pub unprotected_files: u64,
    /// The number of files that changed during creation.
    pub changed_files: u64,
    /// The keys of the first files that changed during creation.
    pub changed: Vec<String>,
    /// The directory of the store's native snapshot that holds the files; empty if there is none.
    #[serde(rename = "own")]
    pub native_path: String,
}

impl SnapshotInfo {
    /// Returns whether the snapshot may contain files under `path`.
    pub(crate) fn overlaps(&self, path: &str) -> bool {
        self.path.starts_with(path) || path.starts_with(&self.path)
    }

    /// Returns the directory where the file system exposes its native snapshots, if that is inside
    /// the snapshot's directory.
    pub fn native_root(&self) -> Option<&str> {
        self.native_path.split_inclusive('/').next().filter(|_| self.path.is_empty())
    }
}

/// What removing a snapshot deletes: the copies that no other snapshot needs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RemovalPlan {
    /// The number of copies.
    pub copies: u64,
    /// The total size of the copies.
    pub bytes: u64,
    /// Whether the store's native snapshot is removed too.
    #[serde(rename = "with_own")]
    pub removes_native: bool,
}

/// A finding about a file or table.
#[derive(Debug, Serialize, Deserialize)]
pub struct Finding {
    /// The kind of finding: `came` (added), `went` (removed), `changed`, `schema`, `lost` or
    /// `unreadable`.
    pub what: String,
    /// The key of the file or table.
    pub path: String,
    /// Details, if any.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

impl Finding {
    pub(crate) fn new(what: &str, path: &str, why: String) -> Self {
        Self { what: what.to_owned(), path: path.to_owned(), why }
    }
}

impl SnapshotEvent {
    /// Sends heartbeats while `work` runs, and then its result.
    pub async fn report(work: impl Future<Output = Result<()>>, events: &mpsc::Sender<Self>) {
        let mut work = pin!(work);
        let result = loop {
            match timeout(HEARTBEAT_INTERVAL, &mut work).await {
                Ok(result) => break result,
                Err(_) => drop(events.try_send(Self::Working)),
            }
        };
        let _ = events.send(Self::End(result.err().map(|it| (it.kind(), it.to_string())))).await;
    }
}

/// Sends response events to the client. The operation continues if the client disconnects.
pub(crate) struct EventSender(pub(crate) mpsc::Sender<SnapshotEvent>);

impl EventSender {
    pub(crate) async fn send(&self, event: SnapshotEvent) {
        let _ = self.0.send(event).await;
    }

    pub(crate) async fn send_if_uncertain(&self, info: &SnapshotInfo) {
        if !info.history_warnings().is_empty() {
            self.send(SnapshotEvent::Snapshot(info.clone())).await;
        }
    }

    pub(crate) async fn send_finding(&self, what: &str, path: &str, why: String) {
        self.send(SnapshotEvent::Finding(Finding::new(what, path, why))).await;
    }
}
