// SPDX-License-Identifier: Apache-2.0
//! Forwards multipart upload messages to the node that stores the parts. Addresses are taken only
//! from the membership. Errors reach S3 clients, so they refer to nodes by ID.

use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http_body_util::{BodyExt, Limited};
use larder_core::{Error, Result};
use larder_protocol::{member::WorkerId, wire::peer::Peers};

use crate::{
    nodes::Cluster,
    protocol::Refusal,
    wire::{BODY_PROOF, PROOF, UPLOADS},
};

/// Maximum reply size in bytes: enough for a page of uploads with fully escaped keys.
const REPLY_MAX: usize = 8 << 20;
/// Delay before failure detection starts. It is long because only the node that stores an upload's
/// parts can serve the request, so there is no fallback.
const GRACE: Duration = Duration::from_secs(5);
/// Response timeout for a node that is still alive. It is long enough for the node to sync a 5 GiB
/// part to disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for gossip about a node that has just joined.
const GOSSIP_WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    /// Returns the id of this node.
    pub fn local_node(&self) -> WorkerId {
        self.settings.me.id
    }

    /// Returns the ids of all other members, reachable or not. Any of them may store upload parts.
    ///
    /// Fails with `Unavailable` if this node may have peers that it has not discovered yet, or an
    /// ID does not identify one node.
    pub fn upload_nodes(&self) -> Result<Vec<WorkerId>> {
        self.check_has_joined()?;
        if let Some((id, _)) = self.members().confirmed_twins(self.settings.clock.elapsed()).next()
        {
            return Err(Error::unavailable(format!(
                "several nodes have the ID {id}; give each its own --state"
            )));
        }
        Ok(self.others().into_iter().chain(self.absent()).collect())
    }

    /// Delivers a multipart upload message to `node`, and returns its reply.
    ///
    /// Fails with `NotFound` if that node is not a member, and with `Unavailable` if it does not
    /// respond.
    pub fn send_upload_message(
        &self,
        node: WorkerId,
        message: Bytes,
    ) -> BoxFuture<'_, Result<Bytes>> {
        self.call_owner(node, message).boxed()
    }

    async fn call_owner(&self, node: WorkerId, message: Bytes) -> Result<Bytes> {
        let address = self.owner_address(node).await?;
        let clock = &self.settings.clock;
        let silence = async {
            clock.sleep(GRACE).await;
            if let Ok(peer) = self.peer(node) {
                self.wait_for_failure(&peer).await;
            }
        };
        let reply = tokio::select! {
            biased;
            reply = self.post_message(&address, UPLOADS, message) => reply,
            () = silence => Err(Error::unavailable("the node stopped responding")),
            () = clock.sleep(RESPONSE_TIMEOUT) => Err(Error::unavailable("request timed out")),
        };
        reply.map_err(|error| {
            if self.members().roster.has_tombstone(node) {
                return owner_left_error(node);
            }
            let problem = match Refusal::of(&error) {
                Some(_) => "is not accepted as a peer; `larder status` has the remedy",
                None => {
                    "is not responding; retry when it is back, or run `larder forget` if it is \
                     permanently gone"
                }
            };
            Error::unavailable(format!("node {node}, which stores upload parts, {problem}"))
                .with_source(error)
        })
    }

    /// Sends a message whose reply has a signed body.
    pub(crate) async fn post_message(
        &self,
        address: &str,
        route: &str,
        message: Bytes,
    ) -> Result<Bytes> {
        let (head, body) = self.post(&self.client, address, route, message).await?.into_parts();
        let body = Limited::new(body, REPLY_MAX).collect().await;
        let broken = |error| Error::unavailable("the reply was interrupted").with_source(error);
        let body = body.map_err(broken)?.to_bytes();
        let header = |name| head.headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or("");
        match self.settings.key.verify(header(PROOF), &body, header(BODY_PROOF)) {
            true => Ok(body),
            false => Err(Error::corrupt("the reply failed its integrity check")),
        }
    }

    async fn owner_address(&self, node: WorkerId) -> Result<String> {
        let clock = &self.settings.clock;
        let deadline = clock.elapsed() + GOSSIP_WAIT_MAX;
        loop {
            if let Some(address) = self.known_address(node)? {
                return Ok(address);
            }
            if clock.elapsed() >= deadline {
                self.check_has_joined()?;
                return Err(Error::not_found(
                    "the upload ID does not refer to a node of this cluster; restart the upload",
                ));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    fn known_address(&self, node: WorkerId) -> Result<Option<String>> {
        let members = self.members();
        let peer = members.peers.get(&node);
        let record = members.roster.get(node);
        match (peer, record) {
            // Use any reachable peer, even one that is leaving the cluster.
            (Some(peer), _) if !peer.is_away => Ok(Some(peer.member.address.clone())),
            (_, Some(record)) if record.is_member() => Ok(Some(record.address.clone())),
            (_, Some(_)) => Err(owner_left_error(node)),
            (peer, None) => Ok(peer.map(|peer| peer.member.address.clone())),
        }
    }

    fn check_has_joined(&self) -> Result<()> {
        match self.members().isolation() {
            Some(_) => Err(Error::unavailable(
                "this node has not reached its cluster, so it cannot find uploads on other \
                 nodes; see `larder status` for the reason",
            )),
            None => Ok(()),
        }
    }
}

fn owner_left_error(node: WorkerId) -> Error {
    Error::not_found(format!(
        "node {node}, which stored the parts of this upload, has left the cluster; restart the \
         upload"
    ))
}
