// SPDX-License-Identifier: Apache-2.0
//! The messages about jobs that nodes exchange outside of replication.

use std::{fmt::Debug, time::Duration};

use larder_async_trait::async_trait;
use larder_core::Result;
use serde::{Deserialize, Serialize};

use crate::member::WorkerId;

/// Asks a peer for the part of a job's file list that starts at a byte offset.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FileListRequest {
    /// The job's id.
    pub id: String,
    /// The offset in the serialized list.
    pub offset: u64,
}

/// A node that grants leases for jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    /// The node.
    pub node: WorkerId,
    /// The node's process at the time, or zero if it was not known.
    pub instance: u64,
}

/// Serves the file lists of jobs to other nodes.
#[async_trait]
pub trait FileListSource: Debug + Send + Sync {
    /// Returns a part of a serialized file list, which is empty at the end of the list.
    ///
    /// Fails if this node does not have the list.
    async fn file_list_part(&self, request: FileListRequest) -> Result<String>;
}

/// The interface through which a node shares jobs with its peers.
#[async_trait]
pub trait JobPeers: Debug + Send + Sync {
    /// Returns the peers that are believed to be reachable, or were very recently.
    fn reachable(&self) -> Vec<WorkerId>;

    /// Returns those of them that have not been away for longer than `grace`.
    fn serving(&self, grace: Duration) -> Vec<WorkerId>;

    /// Returns the members, reachable or not, that may vote on a new job. Cache-only nodes come and
    /// go, so they vote only if there are no others.
    fn voters(&self) -> Vec<Voter>;

    /// Returns whether a node has left the cluster or was forgotten.
    fn has_left(&self, node: WorkerId) -> bool;

    /// Returns the number that distinguishes this process from the node's earlier ones.
    fn instance(&self) -> u64;

    /// Calls [`FileListSource::file_list_part`] on a peer.
    ///
    /// Fails if the peer is unreachable or does not have the list.
    async fn fetch_file_list(&self, node: WorkerId, request: &FileListRequest) -> Result<String>;
}
