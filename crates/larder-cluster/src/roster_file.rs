// SPDX-License-Identifier: Apache-2.0
//! The roster on disk, so that a node knows its cluster after a restart.
//!
//! A file that can't be used never keeps a node from starting: the node reports that it does not
//! know its cluster, and has the roster back from the first node that it meets.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use larder_client::rights::state_file::{self, Stored};
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify};

use crate::{
    nodes::{Nodes, ROUND},
    roster::{Record, Roster},
};

/// The version of the file's format.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    nodes: Vec<Record>,
}

/// Where the roster is kept.
#[derive(Debug)]
pub(crate) struct RosterFile {
    path: PathBuf,
    /// The revision that the disk has; held while the file is written.
    saved: Arc<Mutex<u64>>,
    /// Notified when the roster may have changed.
    pub(crate) changed: Notify,
}

impl RosterFile {
    /// Opens the file. The roster is `None` where the file is there and can't be used.
    pub(crate) fn open(path: PathBuf) -> (Self, Option<Roster>) {
        let roster = read(&path);
        let saved = Arc::new(Mutex::new(roster.as_ref().map_or(0, Roster::revision)));
        (Self { path, saved, changed: Notify::new() }, roster)
    }
}

fn read(path: &Path) -> Option<Roster> {
    let mut roster = Roster::default();
    let cause = match state_file::read(path) {
        Ok(Stored::Missing) => return Some(roster),
        Ok(Stored::Intact(Content { format: FORMAT, nodes })) => {
            roster.merge(nodes);
            return Some(roster);
        }
        Ok(Stored::Intact(Content { format, .. })) => format!("it has the newer format {format}"),
        Ok(Stored::Damaged(_)) => "it is damaged".to_owned(),
        Err(error) => error.to_string(),
    };
    let path = path.display();
    tracing::error!(%path, cause, "the list of members can't be read; other nodes will send it");
    None
}

impl Nodes {
    /// Writes each change of the roster to disk, until it is dropped.
    pub(crate) async fn keep_roster_saved(&self) {
        let mut was_failing = false;
        loop {
            self.roster_file.changed.notified().await;
            let saved = self.save_roster().await;
            if let Err(error) = &saved {
                if !was_failing {
                    tracing::warn!(%error, "the list of members is kept in memory only");
                }
                self.settings.clock.sleep(ROUND).await;
            }
            was_failing = saved.is_err();
        }
    }

    /// Returns when the disk has the roster as it is.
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
            state_file::write(&path, &Content { format: FORMAT, nodes }).map(|()| *saved = revision)
        });
        written.await.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            let path = self.roster_file.path.display();
            Error::unavailable(format!("{path} can't be written; check the disk before a restart"))
                .with_source(error)
        })
    }
}
