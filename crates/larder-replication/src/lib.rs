// SPDX-License-Identifier: Apache-2.0
//! Leaderless replication of small maps to every node of a cluster.
//!
//! A [`Replica`] is one node's copy of a map whose entries can be merged in any order, any number
//! of times. The [`Replicator`] keeps all registered replicas in sync:
//!
//! - A change is pushed to all nodes at once. [`Replicator::confirm`] reports which of them have
//!   stored and applied it.
//! - Anti-entropy repairs what a push missed. Each node regularly compares a digest with one peer,
//!   and only if the digests differ do the two exchange entries.
//!
//! [`ReplicatedMap`] is the usual replica: a [`VersionedMap`] of entries and tombstones in a file.
//! State with its own merge rule and files, such as job progress, implements [`Replica`] itself.
//!
//! Only `replicated_map` and `state_file` do I/O. The network is a [`Transport`] and time is a
//! clock, so a simulation runs the real protocol through partitions and crashes.

mod confirmation;
mod message;
mod replica;
mod replicated_map;
mod replicator;
mod session;
#[cfg(test)]
mod simulation;
pub mod state_file;
mod transport;
mod versioned_map;

pub use confirmation::{Confirmation, describe_unconfirmed};
pub use message::{Message, Reply};
pub use replica::{Fingerprints, Record, Replica};
pub use replicated_map::ReplicatedMap;
pub use replicator::Replicator;
pub use transport::{Peer, Transport};
pub use versioned_map::{Edit, Entry, VersionedMap, decode_entries};
