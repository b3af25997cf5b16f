// SPDX-License-Identifier: Apache-2.0
//! Requests about mounts: the questions that precede and follow `larder mount`, and the request for
//! a peer's mount table.
//!
//! A node requests a table when it first joins without mounts. Peers that configure their own
//! mounts are preferred. Other peers have only a copy of another node's mount table, which may be
//! outdated.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    heartbeats::HEARTBEAT_INTERVAL,
    nodes::Cluster,
    wire::{MOUNT_CHANGE, MOUNTS, MountSource, NodeInfo},
};

/// Timeout for a mount table request to one peer, after which the next peer is tried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How often, and how many times, the heartbeats are checked for a changed mount.
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_POLLS_MAX: u32 = 60;

/// A mount table received from a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerMounts {
    /// The address of the node whose own configuration defines these mounts. Empty if the sender
    /// may have copied them from another node.
    pub by: String,
    /// The serialized mount table, as the peer sent it.
    pub mounts: String,
}

/// What the mount registry asks of the other nodes.
#[async_trait]
pub trait MountPeers: Send + Sync {
    /// Returns the address at which other nodes reach this one.
    fn address(&self) -> &str;

    /// Returns the addresses of the other members, reachable or not, in a fixed order.
    fn member_addresses(&self) -> BTreeSet<String>;

    /// Returns the addresses of the reachable members.
    fn reachable_addresses(&self) -> BTreeSet<String>;

    /// Returns whether this node is configured to join another one.
    fn has_seeds(&self) -> bool;

    /// Sends `question` to every member. Returns the address and answer of each that gives one
    /// within `wait`, or sooner if it is known to be away.
    async fn ask_about_mounts(&self, question: &Value, wait: Duration) -> Vec<(String, Value)>;

    /// Waits a few heartbeats at most, until this node and the reachable peers report `location`
    /// for the shared mount `name`. Until then, the status shows a change as a disagreement.
    async fn wait_for_mount_reports(&self, name: &str, location: Option<String>);

    /// Returns the mounts of the first peer that provides any, or none if no answer has any. A peer
    /// that has joined without mounts does not answer until it has some.
    ///
    /// Fails with `Unavailable` if no peer answers within `wait`.
    async fn wait_for_peer_mounts(&self, wait: Duration) -> Result<PeerMounts>;
}

#[async_trait]
impl MountPeers for Cluster {
    fn address(&self) -> &str {
        &self.settings.me.address
    }

    fn member_addresses(&self) -> BTreeSet<String> {
        let members = self.members();
        let current = members.current().map(|peer| peer.member.address.clone());
        current.chain(members.absent().map(|record| record.address.clone())).collect()
    }

    fn reachable_addresses(&self) -> BTreeSet<String> {
        let members = self.members();
        let peers = members.current().filter(|it| !it.is_away);
        peers.map(|peer| peer.member.address.clone()).collect()
    }

    fn has_seeds(&self) -> bool {
        self.settings.join.iter().any(|seed| seed != self.address())
    }

    async fn ask_about_mounts(&self, question: &Value, wait: Duration) -> Vec<(String, Value)> {
        let ask = |address: String| async move {
            let is_present =
                self.members().peers.values().any(|it| !it.is_away && it.member.address == address);
            let wait = if is_present { wait } else { REQUEST_TIMEOUT };
            let sending = self.send(&self.client, &address, MOUNT_CHANGE, question);
            let answer = self.settings.clock.timeout(wait, sending).await.and_then(Result::ok);
            Some((address, answer?))
        };
        join_all(self.member_addresses().into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    async fn wait_for_mount_reports(&self, name: &str, location: Option<String>) {
        let agrees = |about: &NodeInfo| {
            let reported = about.mounts.iter().find(|(mount, _)| mount.as_str() == name);
            reported.map(|(_, it)| it) == location.as_ref()
        };
        let all_agree = || {
            let members = self.members();
            let mut peers = members.current().filter(|it| !it.is_away);
            agrees(&members.about) && peers.all(|peer| agrees(&peer.about))
        };
        for _ in 0..REPORT_POLLS_MAX {
            if all_agree() {
                return;
            }
            self.settings.clock.sleep(REPORT_POLL_INTERVAL).await;
        }
    }

    async fn wait_for_peer_mounts(&self, wait: Duration) -> Result<PeerMounts> {
        let fetch = async {
            loop {
                let named = self.fetch_mounts(MountSource::Named).await;
                if let Some(named) = named.filter(|it| !it.mounts.is_empty()) {
                    return named;
                }
                if let Some(reply) = self.fetch_mounts(MountSource::All).await {
                    return reply;
                }
                self.settings.clock.sleep(HEARTBEAT_INTERVAL).await;
            }
        };
        tokio::select! {
            reply = fetch => Ok(reply),
            () = self.settings.clock.sleep(wait) => Err(Error::unavailable(format!(
                "no node at {} reported the cluster's mounts within {} s; name the mounts with \
                 --mount, or start a node that has mounts or no --join",
                self.settings.join.join(", "),
                wait.as_secs()
            ))),
        }
    }
}

impl Cluster {
    async fn fetch_mounts(&self, source: MountSource) -> Option<PeerMounts> {
        let mut addresses = self.resolve_seeds().await;
        for peer in self.members().peers.values().filter(|peer| !peer.is_away) {
            if !addresses.contains(&peer.member.address) {
                addresses.push(peer.member.address.clone());
            }
        }
        addresses.retain(|address| *address != self.settings.me.address);
        let mut empty = None;
        for address in &addresses {
            let reply = self.send::<String>(&self.client, address, MOUNTS, &source);
            let reply = self.settings.clock.within(REQUEST_TIMEOUT, reply).await;
            match reply {
                Ok(mounts) if !mounts.is_empty() => {
                    let by =
                        if source == MountSource::Named { address.clone() } else { String::new() };
                    return Some(PeerMounts { by, mounts });
                }
                Ok(_) => empty = Some(PeerMounts::default()),
                Err(error) => {
                    self.warn_once(&format!(
                        "cannot get mounts from the node at {address}: {error}"
                    ));
                }
            }
        }
        empty
    }
}
