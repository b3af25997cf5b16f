// SPDX-License-Identifier: Apache-2.0
//! Announces the directories in which this node has stranded changes: failed uploads outside a
//! queue, unreported losses, and changes without a mount. That needs no write-back.
//!
//! Such an announcement counts only for barriers. It begins when something has failed, so a node
//! whose uploads succeed sends none.

use std::{
    collections::BTreeSet,
    mem::replace,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use larder_client::{directory_part, filesystem::StrandedChange};
use parking_lot::Mutex;
use tokio::runtime;

use super::{
    exchange::QueueExchange,
    messages::{NodeDirectories, QueueMessage},
};

/// The most directories in one message.
const DIRECTORIES_PER_MESSAGE: usize = 200;

/// The directories that this node has announced for their stranded changes.
#[derive(Debug, Default)]
pub(super) struct StrandedDirectories {
    uris: Mutex<BTreeSet<String>>,
    /// Lets one announcement serve all calls that have waited for their turn.
    is_outdated: AtomicBool,
}

impl StrandedDirectories {
    pub(super) fn is_empty(&self) -> bool {
        self.uris.lock().is_empty()
    }

    pub(super) fn to_vec(&self) -> Vec<String> {
        self.uris.lock().iter().cloned().collect()
    }
}

impl QueueExchange {
    /// Like [`Self::announce_stranded`], if any directory is announced.
    pub(super) async fn repeat_stranded(self: &Arc<Self>) {
        if !self.stranded.is_empty() {
            self.announce_stranded().await;
        }
    }

    /// Announces the directories with stranded changes, and withdraws those that have none left.
    pub(super) async fn announce_stranded(self: &Arc<Self>) {
        self.stranded.is_outdated.store(true, Ordering::SeqCst);
        let _turn = self.announcing_turn.lock().await;
        if !self.stranded.is_outdated.swap(false, Ordering::SeqCst) {
            return;
        }
        let Some(found) = self.stranded_directories().await else { return };
        let current: BTreeSet<String> = found.into_iter().flatten().collect();
        let earlier = replace(&mut *self.stranded.uris.lock(), current.clone());
        let ended: Vec<String> = earlier.difference(&current).cloned().collect();
        let current = Vec::from_iter(current);
        if !current.is_empty() {
            self.start_maintenance(&runtime::Handle::current());
        }
        for chunk in current.chunks(DIRECTORIES_PER_MESSAGE) {
            let announcement = NodeDirectories { node: self.node(), directories: chunk.to_vec() };
            let message = QueueMessage::AnnounceStranded(announcement);
            self.tell(self.members.responding(), &message).await;
        }
        self.withdraw_settled(ended).await;
    }

    /// Returns the URI of the directory of each stranded change, where it is known. Returns `None`
    /// if the changes can't be listed yet.
    pub(super) async fn stranded_directories(&self) -> Option<Vec<Option<String>>> {
        let filesystem = self.filesystem.get()?.upgrade()?;
        let changes = filesystem.stranded_changes().await.ok()?;
        let directory = |change: StrandedChange| {
            let path = change.path?;
            let uri = filesystem.mount(&path.mount).ok()?.store_uri(&path.key);
            Some(directory_part(uri.trim_end_matches('/')).to_owned())
        };
        Some(changes.into_iter().map(directory).collect())
    }

    /// Records the announcement of another node.
    pub(super) fn record_stranded(self: &Arc<Self>, announcement: &NodeDirectories) {
        for uri in &announcement.directories {
            self.announced.write().insert_stranded(announcement.node, uri, self.members.now());
        }
        self.start_maintenance(&runtime::Handle::current());
    }
}
