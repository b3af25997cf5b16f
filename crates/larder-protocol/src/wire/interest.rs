// SPDX-License-Identifier: Apache-2.0
//! Messages by which nodes find out who must be told of a change.
//!
//! A node that caches metadata *holds* an interest in its [`Topic`], under a lease. One node, the
//! topic's *registrar*, knows all holders.

use std::time::Duration;

use larder_core::MountName;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::member::WorkerId;

/// The low bits of a topic are its kind.
const KIND_MASK: u64 = 0b111;
/// The high bits come from the directory alone, so all of its topics have one registrar.
const DIRECTORY_SHIFT: u32 = 32;

/// The changes that a topic stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicKind {
    /// Changes to one file.
    File = 0,
    /// Changes to the files directly in a directory.
    Directory = 1,
    /// Changes to any file below a directory.
    Tree = 2,
    /// Changes inside the subdirectories of a directory. They can alter its common prefixes.
    Subdirectories = 3,
    /// Rises of the watermark of a mount.
    Absences = 4,
}

/// A hash of a mount, a [`TopicKind`] and a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Topic(pub u64);

impl Topic {
    /// Returns the topic of a file, or of the directory that `name` is in or ends with.
    pub fn new(mount: &MountName, kind: TopicKind, name: &str) -> Self {
        let (directory, file) = name.split_at(name.rfind('/').map_or(0, |slash| slash + 1));
        let mut hasher = Xxh3::new();
        [mount.as_str(), "\0", directory].iter().for_each(|it| hasher.update(it.as_bytes()));
        let mut hash = hasher.digest();
        if kind == TopicKind::File {
            hasher.update(file.as_bytes());
            hash ^= hasher.digest() >> DIRECTORY_SHIFT;
        }
        Self(hash & !KIND_MASK | kind as u64)
    }

    /// Returns whether the topic is of this kind.
    pub fn is(self, kind: TopicKind) -> bool {
        self.0 & KIND_MASK == kind as u64
    }

    /// Returns the topic's registrar among `members`, which are sorted and not empty.
    pub fn registrar(self, members: &[WorkerId]) -> WorkerId {
        // The result is below the length, so the cast is lossless.
        members[((self.0 >> DIRECTORY_SHIFT) % members.len() as u64) as usize]
    }
}

/// Identifies a [`Declaration`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclarationId {
    /// Its sender.
    pub node: WorkerId,
    /// Identifies the sender's process.
    pub instance: u64,
    /// Counts the declarations of that process.
    pub number: u64,
}

/// Tells a peer how the sender wants to learn of changes. It replaces earlier declarations.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Declaration {
    /// The same in the messages to all peers.
    pub id: DeclarationId,
    /// The [`digest`] of the members at which the sender registers its interests. `None` if it
    /// must be told of every change.
    pub members: Option<u64>,
    /// The leases of the sender's interests for which the receiver is the registrar.
    pub holds: Vec<(Topic, Duration)>,
    /// Whether the sender has a declaration of the receiver.
    pub has_yours: bool,
    /// For how long the receiver may have relied on an outdated declaration.
    pub late_by: Option<Duration>,
}

/// A request to a registrar.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct InterestRequest {
    /// The sender's current declaration.
    pub declaration: DeclarationId,
    /// Orders the requests of the sender, so that a late release does not end a later lease.
    pub sequence: u64,
    /// The leases to begin or extend. A lease of zero releases the interest.
    pub holds: Vec<(Topic, Duration)>,
    /// The topics whose holders the sender needs.
    pub topics: Vec<Topic>,
    /// How long ago `topics` changed, if they have.
    pub changed: Option<Duration>,
    /// The subset of `topics` that the sender would like to change without asking for a while.
    pub wants_tokens: Vec<Topic>,
}

/// A registrar's response.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct InterestReply {
    /// Identifies the declarations that the answer rests on.
    pub declarations: u64,
    /// For each lease, the time of its topic's last change, in microseconds relative to now. It is
    /// positive while another node has a token.
    pub last_changes: Vec<Option<i64>>,
    /// The holders of any of the topics.
    pub holders: Vec<WorkerId>,
    /// The topics that have no holder, and that the sender may change without asking.
    pub tokens: Vec<Topic>,
}

/// Returns a hash of `numbers` that is the same on every node.
pub fn digest(numbers: impl IntoIterator<Item = u64>) -> u64 {
    let mut hasher = Xxh3::new();
    numbers.into_iter().for_each(|number| hasher.update(&number.to_le_bytes()));
    hasher.digest()
}
