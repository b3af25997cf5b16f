// SPDX-License-Identifier: Apache-2.0
//! Persists the roster, so that a node knows its cluster after a restart.
//!
//! An unreadable roster file never prevents startup. The node reports that its cluster's membership
//! is unknown, and recovers the roster from the first peer it reaches.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use larder_core::{Error, Result};
use larder_protocol::member::WorkerId;
use larder_replication::state_file::{self, Stored};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify};

use crate::{
    heartbeats::HEARTBEAT_INTERVAL,
    nodes::Cluster,
    roster::{Roster, RosterRecord},
};

/// The version of the file's format.
const FORMAT: u32 = 1;
/// With more peers, the file is written once per heartbeat round at most.
const UNPACED_PEERS_MAX: usize = 16;

#[derive(Serialize, Deserialize)]
struct StoredRoster {
    format: u32,
    nodes: Vec<RosterRecord>,
}

/// The file that stores the roster.
#[derive(Debug)]
pub(crate) struct RosterFile {
    path: PathBuf,
    /// The revision that is on disk. The lock is held while the file is written.
    saved: Arc<Mutex<u64>>,
    /// Notified when the roster may have changed.
    pub(crate) changed: Notify,
}

impl RosterFile {
    /// Opens the file. The returned roster is `None` if the file exists but is unusable.
    pub(crate) fn open(path: PathBuf) -> (Self, Option<Roster>) {
        let roster = read(&path);
        let saved = Arc::new(Mutex::new(roster.as_ref().map_or(0, Roster::revision)));
        (Self { path, saved, changed: Notify::new() }, roster)
    }
}

/// Returns whether the roster in `path` makes the node `id` a member of a cluster with other nodes.
/// An unreadable roster may do so.
pub fn is_cluster_member(path: &Path, id: WorkerId) -> bool {
    read(path).is_none_or(|roster| {
        !roster.has_tombstone(id) && roster.records().any(|it| it.is_member() && it.id != id)
    })
}

fn read(path: &Path) -> Option<Roster> {
    let mut roster = Roster::default();
    let cause = match state_file::read(path) {
        Ok(Stored::Missing) => return Some(roster),
        Ok(Stored::Intact(StoredRoster { format: FORMAT, nodes })) => {
            roster.merge(nodes);
            return Some(roster);
        }
        Ok(Stored::Intact(StoredRoster { format, .. })) => {
            format!("unsupported newer format {format}")
        }
        Ok(Stored::Damaged(_)) => "the file is corrupt".to_owned(),
        Err(error) => error.to_string(),
    };
    let path = path.display();
    tracing::error!(
        %path,
        cause,
        "cannot read the member list; it will be recovered from other nodes"
    );
    None
}

impl Cluster {
    /// Saves the roster after each change, until the future is dropped.
    pub(crate) async fn keep_roster_saved(&self) {
        let mut was_failing = false;
        loop {
            self.roster_file.changed.notified().await;
            let saved = self.save_roster().await;
            if let Err(error) = &saved {
                if !was_failing {
                    tracing::warn!(
                        %error,
                        "cannot save the member list; keeping it in memory only"
                    );
                }
                self.settings.clock.sleep(HEARTBEAT_INTERVAL).await;
            }
            was_failing = saved.is_err();
            // While a large cluster forms, almost every hello changes the roster.
            if self.members().peers.len() > UNPACED_PEERS_MAX {
                self.settings.clock.sleep(HEARTBEAT_INTERVAL).await;
            }
        }
    }

    /// Writes the current roster to disk, unless it is already saved.
    pub(crate) async fn save_roster(&self) -> Result<()> {
        let mut saved = Arc::clone(&self.roster_file.saved).lock_owned().await;
        let (revision, nodes) = {
            let roster = &self.members().roster;
            if roster.revision() == *saved {
                return Ok(());
            }
            (roster.revision(), roster.records().cloned().collect())
        };
        let path = self.roster_file.path.clone();
        let written = tokio::task::spawn_blocking(move || {
            state_file::write(&path, &StoredRoster { format: FORMAT, nodes })
                .map(|()| *saved = revision)
        });
        written.await.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            let path = self.roster_file.path.display();
            Error::unavailable(format!("cannot write {path}; check the disk before restarting"))
                .with_source(error)
        })
    }
}
