// SPDX-License-Identifier: Apache-2.0
//! Cluster membership and node-to-node communication.
//!
//! Nodes discover each other by gossip, so one address is enough to find the rest (`gossip`). Each
//! node persists the list of members (`roster`). A node stays on that list until it leaves or an
//! operator removes it with `larder forget` (`forget`), or it expires (`expiry`). Processes that
//! share a node ID are tracked apart (`twins`).
//!
//! On a cache miss a node requests the piece from its owner, which fetches it once for the whole
//! cluster ([`PeerFrontEnd`] serves these requests). The protocol is a few HTTP/1.1 routes
//! (`wire`). Every request and reply is authenticated with the cluster key ([`ClusterKey`]), and
//! every frame of file data carries a checksum (`frame`). Traffic is encrypted by default
//! (`tls`). Nodes with different protocol numbers refuse each other (`protocol`).
//!
//! This crate neither validates versions nor caches data. The workers on both sides do that. It
//! carries statistics and multipart uploads as opaque messages ([`DelegatedRoutes`]).

mod absent;
mod batch;
mod buffered_socket;
mod congestion;
mod connection_threads;
mod dedicated_runtime;
mod delegated;
mod disk_watchdog;
mod expiry;
mod failure_detector;
mod forget;
mod frame;
mod front_end;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod gossip;
mod heartbeats;
mod http_client;
mod jobs;
mod key;
mod members;
mod mounts;
mod nodes;
mod piece_server;
mod piece_stream;
mod protocol;
mod replication;
mod report;
mod response;
mod rings;
mod roster;
mod roster_file;
mod sendfile;
#[cfg(test)]
mod simulation;
mod timing;
mod tls;
mod twins;
mod uploads;
mod user_key;
mod weight;
mod wire;
mod zones;

pub use delegated::DelegatedRoutes;
pub use front_end::{LocalServices, PeerFrontEnd};
pub use key::ClusterKey;
pub use mounts::MountPeers;
pub use nodes::{Cluster, ClusterSettings};
pub use roster_file::is_cluster_member;
pub use weight::weight_of;
pub use wire::NodeInfo;
