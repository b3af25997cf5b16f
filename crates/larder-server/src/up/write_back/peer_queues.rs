// SPDX-License-Identifier: Apache-2.0
//! Remembers across a restart where other nodes have queued changes. A node that is silent can't
//! announce them again, and this node's barriers must go on failing for them.

use std::{fs, io, path::Path, sync::Arc, time::Duration};

use larder_atomic_file::{AtomicFile, Durability, remove_if_exists};
use larder_coordination::{NodeDirectories, UnsavedExchange};
use larder_core::{Clock, background::spawn_service, unblock};

use crate::state::StateDirectory;

/// The file in the state directory. It exists only while another node has a queue.
const PEER_QUEUES: &str = "peer-queues.json";
/// The least time between two writes of that file.
const WRITE_PAUSE: Duration = Duration::from_millis(200);
/// How often a node that is alone looks for a peer to ask.
const PEER_POLL: Duration = Duration::from_secs(1);

/// Restores what the previous process knew, asks the peers for the rest, and saves each change.
pub(super) fn start(exchange: &Arc<UnsavedExchange>, state: &StateDirectory, clock: &Clock) {
    let file = state.path(PEER_QUEUES);
    let saved = read(&file).inspect_err(|error| {
        tracing::warn!(
            file = %file.display(),
            %error,
            "cannot read where other nodes have queued changes; barriers fail for each member \
             that does not respond, until it returns or `larder forget` gives its changes up"
        );
    });
    exchange.restore_peer_directories(saved.ok());
    let mut changes = exchange.watch_peer_directories();
    changes.mark_changed();
    let exchange = Arc::clone(exchange);
    let clock = clock.clone();
    spawn_service(async move {
        let ask = async {
            while !exchange.catch_up().await {
                clock.sleep(PEER_POLL).await;
            }
        };
        let save = async {
            while changes.changed().await.is_ok() {
                let exchange = Arc::clone(&exchange);
                let file = file.clone();
                if let Ok(Err(error)) = unblock(move || write(&file, &exchange)).await {
                    tracing::warn!(%error, "failed to record the queues of other nodes");
                }
                clock.sleep(WRITE_PAUSE).await;
            }
        };
        tokio::join!(ask, save);
    });
}

fn read(file: &Path) -> io::Result<Vec<NodeDirectories>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        content => Ok(serde_json::from_slice(&content?)?),
    }
}

fn write(file: &Path, exchange: &UnsavedExchange) -> io::Result<()> {
    // The unreadable file keeps the doubt for the next process.
    if exchange.has_lost_record() {
        return Ok(());
    }
    let directories = exchange.peer_directories();
    if directories.is_empty() {
        return remove_if_exists(file);
    }
    AtomicFile::new(file, Durability::Unsynced).private().write(serde_json::to_vec(&directories)?)
}
