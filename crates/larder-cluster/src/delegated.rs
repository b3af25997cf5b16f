// SPDX-License-Identifier: Apache-2.0
//! Peer routes that other crates implement: node statistics, mounts, locks and uploads. This
//! crate authenticates and transports their messages without parsing them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    pin::pin,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use larder_core::Result;
use larder_protocol::{
    member::{Presence, WorkerId},
    wire::peer::Peers,
};
use serde::de::DeserializeOwned;

use crate::{
    nodes::Cluster,
    wire::{LOCKS, SUPPORT, VIEW},
};

/// Serves the peer routes whose messages other crates define. Calls run on the main runtime.
pub trait DelegatedRoutes: Debug + Send + Sync {
    /// Returns this node's statistics for the last `seconds` seconds as JSON, in reply to
    /// [`Cluster::fetch_view`].
    fn view(&self, seconds: u32) -> BoxFuture<'_, Result<Bytes>>;

    /// Returns this node's part of a support bundle as JSON.
    fn support_files(&self) -> BoxFuture<'_, Result<Bytes>>;

    /// Returns the reply to a message from [`Cluster::send_upload_message`]. Errors are encoded in
    /// the reply.
    fn upload_message(&self, message: Bytes) -> BoxFuture<'_, Bytes>;

    /// Returns the reply to a message from [`Cluster::send_lock_message`].
    fn lock_message(&self, message: Bytes) -> BoxFuture<'_, Bytes>;

    /// Returns the JSON answer to a question from [`crate::MountPeers::ask_about_mounts`].
    fn mount_question(&self, question: Bytes) -> BoxFuture<'_, Result<Bytes>>;
}

impl Cluster {
    /// Delivers a message about file locks to `node`, and returns its reply. It has no timeout.
    ///
    /// Fails if the node is unknown or can't be reached.
    pub async fn send_lock_message(&self, node: WorkerId, message: Bytes) -> Result<Bytes> {
        let peer = self.peer(node)?;
        let mut reply = pin!(self.post_message(&peer.address, LOCKS, message));
        // The probes mark a silent peer as away. The caller decides how long it waits for one.
        tokio::select! {
        biased;
        reply = &mut reply => reply,
        () = self.wait_for_failure(&peer) => reply.await,
        }
    }

    /// Returns the other members, with what the claims on names need to know of each.
    pub fn presences(&self) -> BTreeMap<WorkerId, Presence> {
        let recent = BTreeSet::from_iter(self.reachable());
        let members = self.members();
        let known = members.current().map(|peer| {
            let presence = match peer.is_away {
                false => Presence::Responding,
                true if recent.contains(&peer.member.id) => Presence::Silent,
                true => Presence::Absent,
            };
            (peer.member.id, presence)
        });
        known.chain(members.absent().map(|record| (record.id, Presence::Absent))).collect()
    }

    /// Returns whether this node may have peers, but has never reached one.
    pub fn is_isolated(&self) -> bool {
        self.members().isolation().is_some()
    }

    /// Fetches the part of a support bundle that the node at `address` contributes.
    ///
    /// Fails if the node does not respond, or its reply is not a `T`.
    pub async fn fetch_support_files<T: DeserializeOwned>(&self, address: &str) -> Result<T> {
        self.send(&self.client, address, SUPPORT, &()).await
    }

    /// Fetches the statistics of the node at `address` for the last `seconds` seconds.
    ///
    /// Fails if the node does not respond, or its reply is not a `T`.
    pub async fn fetch_view<T: DeserializeOwned>(&self, address: &str, seconds: u32) -> Result<T> {
        self.send(&self.client, address, VIEW, &seconds).await
    }
}
