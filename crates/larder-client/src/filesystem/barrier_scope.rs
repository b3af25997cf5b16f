// SPDX-License-Identifier: Apache-2.0
//! What a barrier covers, and the parts of a node and of its cluster that must answer it.

use std::fmt::Debug;

use larder_async_trait::async_trait;
use larder_core::{Key, MountName, Path, Result};
use larder_protocol::mounts::MountRecord;
use serde::{Deserialize, Serialize};

/// Who passes a barrier. That decides what it waits for, and whether a lost change fails it.
///
/// A change is *lost* if it will never reach the store: it was set aside, or the store denied it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BarrierKind {
    /// `fsync`, `sync` or `larder flush` on this node. Each loss fails one of them.
    Flush,
    /// The same on the node with this id. Each loss fails one for each node, and still counts here.
    PeerFlush(u64),
    /// A marker, or the rename of a directory, on the node with this id. It waits only for queued
    /// changes and failed uploads. The loss of a queued change fails one of them for each node,
    /// unless a flush has reported it there.
    Marker(u64),
    /// The removal or replacement of a directory. It waits like a marker, but no loss fails it.
    Removal,
    /// A command that is about to end the server, and reports the losses itself afterwards.
    Stop,
    /// The end of the process, which waits only for queued changes. A loss fails it unless such a
    /// command reports it, and still counts after the next start.
    Exit,
}

/// Selects the changes of one node that must be in the store.
#[derive(Debug, Clone)]
pub struct Barrier {
    /// Who passes it.
    pub kind: BarrierKind,
    /// The covered file or directory, in each mount that shows it. `None` covers everything.
    tops: Option<Vec<Top>>,
}

#[derive(Debug, Clone)]
struct Top {
    /// `None` for a mount of another node.
    mount: Option<MountName>,
    /// The id of the mount's store location.
    location: String,
    key: Key,
}

/// A barrier as one node sends it to another, which may have other mounts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PeerBarrier {
    kind: BarrierKind,
    /// The URI of the covered file or directory.
    pub uri: String,
    /// The id of the store location of the sender's mount, and the key in that mount.
    location: String,
    key: Key,
}

/// A change that the store lacks, and that no upload queue will bring there.
#[derive(Debug, Clone)]
pub struct StrandedChange {
    /// `None` if its record is unreadable.
    pub path: Option<Path>,
}

/// The changes that FUSE mounts have acknowledged and the store lacks, in some staging directories.
#[async_trait]
pub trait UnsavedChanges: Debug + Send + Sync {
    /// Has the changes that `barrier` covers sent now, and waits until the store has them.
    ///
    /// Fails with `Unavailable` if one of them can't be sent.
    async fn wait_until_stored(&self, barrier: &Barrier) -> Result<()>;

    /// Fails with a permanent `Unavailable` if `barrier` must report a lost change.
    async fn report_losses(&self, barrier: &Barrier) -> Result<()>;

    /// Returns the failed uploads outside a queue, the losses that this node has not reported, and
    /// the changes without a mount.
    async fn stranded(&self) -> Result<Vec<StrandedChange>>;
}

/// Takes barriers to the other nodes.
#[async_trait]
pub trait PeerBarriers: Debug + Send + Sync {
    /// Returns the id of this node.
    fn node(&self) -> u64;

    /// Passes `barrier` on each node that has announced a queue or a stranded change there.
    ///
    /// Fails with `Unavailable` if it fails on one of them, or one stays silent.
    async fn pass(&self, barrier: PeerBarrier) -> Result<()>;

    /// Tells the other nodes where this one has nothing queued any more, so that their barriers
    /// do not depend on it.
    async fn withdraw_idle(&self);

    /// Tells the other nodes where this one has stranded changes, so that their barriers ask it.
    async fn announce_stranded(&self);
}

impl BarrierKind {
    /// Returns whether the barrier also waits for closed files outside the upload queues, such as
    /// those whose `close` has failed.
    pub fn awaits_closed_files(self) -> bool {
        matches!(self, Self::Flush | Self::PeerFlush(_) | Self::Stop)
    }
}

impl Barrier {
    /// Returns the barrier that covers all changes of this node.
    pub fn whole_node(kind: BarrierKind) -> Self {
        Self { kind, tops: None }
    }

    /// Returns the barrier at and below `key` of `mount`.
    pub(crate) fn at(
        kind: BarrierKind,
        mount: &MountRecord,
        key: &Key,
        mounts: &[MountRecord],
    ) -> Self {
        let tops = mounts.iter().filter_map(|it| Some(Top::of(it, mount.alias(key, it)?)));
        Self { kind, tops: Some(tops.collect()) }
    }

    /// Translates the barrier of another node to the `mounts` of this one.
    pub(super) fn from_peer(barrier: PeerBarrier, mounts: &[MountRecord]) -> Self {
        let PeerBarrier { kind, uri, location, key } = barrier;
        let directory = format!("{}/", uri.strip_suffix('/').unwrap_or(&uri));
        let top_in = |mount: &MountRecord| {
            let is_below = format!("{}/", mount.uri).starts_with(&directory);
            let key = mount.key_of(&uri).or_else(|| Key::new("").ok().filter(|_| is_below))?;
            Some(Top::of(mount, key))
        };
        let tops = mounts.iter().filter_map(top_in).chain([Top { mount: None, location, key }]);
        Self { kind, tops: Some(tops.collect()) }
    }

    /// Returns whether the barrier covers a change of `path`. The `location` that its mount had
    /// identifies the store even if this process has no mount of that name.
    pub fn covers(&self, path: &Path, location: Option<&str>) -> bool {
        let is_below = |top: &Top| {
            (top.mount.as_ref() == Some(&path.mount) || location == Some(top.location.as_str()))
                && Path::new(path.mount.clone(), top.key.clone()).covers(path)
        };
        self.tops.as_ref().is_none_or(|tops| tops.iter().any(is_below))
    }
}

impl Top {
    fn of(mount: &MountRecord, key: Key) -> Self {
        Self { mount: Some(mount.name.clone()), location: mount.location_id(), key }
    }
}

impl PeerBarrier {
    pub(crate) fn new(kind: BarrierKind, mount: &MountRecord, key: Key) -> Self {
        Self { kind, uri: mount.store_uri(&key), location: mount.location_id(), key }
    }
}
