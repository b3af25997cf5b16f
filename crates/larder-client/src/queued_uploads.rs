// SPDX-License-Identifier: Apache-2.0
//! The changes that a FUSE mount has acknowledged and the store still lacks. `larder-staging`
//! queues those, `larder-coordination` knows which other nodes have any, and `recall` waits for
//! both.

use std::{fmt::Debug, sync::Arc};

use larder_async_trait::async_trait;
use larder_core::{Key, MountName, Path, Result};
use larder_protocol::mounts::MountRecord;

/// A file with one of these in its name is a marker.
const MARKER_WORDS: [&str; 7] =
    ["commit", "complete", "done", "latest", "manifest", "metadata", "success"];

/// Selects queued changes.
#[derive(Debug, Clone, Copy)]
pub enum UploadScope<'a> {
    /// The changes to one name, of a file or of a directory.
    Name(&'a Path),
    /// The creation of the directories above a path.
    Parents(&'a Path),
    /// The changes that a listing of this prefix shows, with a slash as its delimiter.
    Level(&'a MountName, &'a str),
    /// The changes whose keys have this prefix.
    Prefix(&'a MountName, &'a str),
    /// All that this node has queued on a mount.
    Mount(&'a MountName),
}

/// The upload queues of a FUSE mount with write-back.
#[async_trait]
pub trait QueuedUploads: Debug + Send + Sync {
    /// Sends the changes that are queued in `scope` to the store at once, and waits until the store
    /// has them.
    ///
    /// Fails with `Unavailable` if a change can't be sent. That change stays queued.
    async fn wait_for(&self, scope: UploadScope<'_>) -> Result<()>;
}

/// The upload queues of the other nodes.
#[async_trait]
pub trait PeerQueues: Debug + Send + Sync {
    /// Returns whether another node may have queued anything. Sends no message.
    fn has_peer_queues(&self) -> bool;

    /// Like [`QueuedUploads::wait_for`], on the other nodes. They stop queuing there for a while.
    /// A node that stays silent is passed over.
    async fn recall(&self, mount: &MountRecord, scope: UploadScope<'_>) -> Result<()>;
}

/// The right to queue a change in one directory. The other nodes ask for that directory's changes
/// for as long as a clone exists.
#[derive(Debug, Clone, Default)]
pub struct QueuePermit(Arc<()>);

impl UploadScope<'_> {
    /// Returns the key or the prefix that the scope names.
    pub(crate) fn key(&self) -> Option<Key> {
        match self {
            Self::Name(path) | Self::Parents(path) => Some(path.key.clone()),
            Self::Level(_, prefix) | Self::Prefix(_, prefix) => Key::new(prefix).ok(),
            Self::Mount(_) => None,
        }
    }

    /// Returns the same kind of scope at `path`.
    pub(crate) fn moved_to<'b>(&self, path: &'b Path) -> UploadScope<'b> {
        match self {
            Self::Name(_) => UploadScope::Name(path),
            Self::Parents(_) => UploadScope::Parents(path),
            Self::Level(..) => UploadScope::Level(&path.mount, path.key.as_str()),
            Self::Prefix(..) => UploadScope::Prefix(&path.mount, path.key.as_str()),
            Self::Mount(_) => UploadScope::Mount(&path.mount),
        }
    }

    /// Returns the mount that the scope is in.
    pub fn mount(&self) -> &MountName {
        match self {
            Self::Name(path) | Self::Parents(path) => &path.mount,
            Self::Level(mount, _) | Self::Prefix(mount, _) | Self::Mount(mount) => mount,
        }
    }
}

impl QueuePermit {
    /// Returns whether another clone exists.
    pub fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// Returns whether the name of a file says that other files are complete, as `_SUCCESS` does.
pub fn has_marker_name(key: &str) -> bool {
    let name = key.rsplit('/').next().unwrap_or(key).to_ascii_lowercase();
    MARKER_WORDS.iter().any(|word| name.contains(word))
}

/// Returns the part of a key, a prefix or a URI up to its last slash.
pub fn directory_part(key: &str) -> &str {
    key.rfind('/').map_or("", |slash| &key[..=slash])
}
