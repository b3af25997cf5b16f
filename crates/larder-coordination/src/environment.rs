// SPDX-License-Identifier: Apache-2.0
//! The host, clock and randomness of a node, and its messages to other nodes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use larder_core::{Clock, Error, Random, Result, fence};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::{
    file_locks::notices::{Behind, HeededNotices, Notice},
    protocol::{Envelope, LockHost, Member, Message, NodeMessage, Reply, decode, encode},
};

/// The timeout of a message. That of a token is longer, because its arbiter sends others.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const TOKEN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long after a restart a request of the previous process may still take effect.
const RESTART_DOUBT: Duration = Duration::from_secs(fence::REQUEST_DEADLINE.as_secs() + 1);

/// What the sessions of a node share.
#[derive(Debug)]
pub(crate) struct Environment {
    pub(crate) host: Arc<dyn LockHost>,
    pub(crate) clock: Clock,
    pub(crate) random: Random,
    /// When this process began, unless it is the node's first in the cluster.
    restarted: Option<Duration>,
    heeded: Mutex<HeededNotices>,
    pub(crate) retirements: Retirements,
}

/// The removals of registers by one node.
#[derive(Debug, Default)]
pub(crate) struct Retirements {
    /// The roots whose register awaits its removal, or can't be removed by this node.
    pub(crate) pending: Mutex<BTreeSet<String>>,
    /// Held for as long as a removal may take effect.
    pub(crate) turn: tokio::sync::Mutex<()>,
}

impl Retirements {
    pub(crate) fn is_removing(&self) -> bool {
        self.turn.try_lock().is_err()
    }
}

impl Environment {
    pub(crate) fn new(host: Arc<dyn LockHost>, clock: Clock, random: Random) -> Self {
        let restarted = (!host.roster().nodes.is_empty()).then(|| clock.since_boot());
        Self {
            host,
            clock,
            random,
            restarted,
            heeded: Mutex::default(),
            retirements: Retirements::default(),
        }
    }

    /// Returns whether the holder of a lock in a previous process may still change a store.
    pub(crate) fn has_just_restarted(&self) -> bool {
        self.has_restarted_within(RESTART_DOUBT)
    }

    pub(crate) fn has_restarted_within(&self, time: Duration) -> bool {
        self.restarted.is_some_and(|at| self.clock.since_boot() < at + time)
    }

    /// Sends a message to a node.
    ///
    /// Fails if that does not respond, or is not ready for the message.
    pub(crate) async fn call_node<T: DeserializeOwned>(
        &self,
        node: u64,
        message: &NodeMessage,
    ) -> Result<T> {
        let call = self.host.call(node, encode(message));
        decode("a reply", &self.clock.within(CALL_TIMEOUT, call).await?)
    }

    /// Sends a message to a session.
    pub(crate) async fn call(&self, to: Member, message: Message) -> Result<Reply> {
        let limit = if matches!(message, Message::Token(_)) { TOKEN_TIMEOUT } else { CALL_TIMEOUT };
        let envelope = Envelope::ToSession { session: to.session, message };
        let reply = self.clock.within(limit, self.host.call(to.node, encode(&envelope))).await?;
        let reply: Option<Reply> = decode("a reply", &reply)?;
        reply.ok_or_else(|| Error::unavailable("it has no such session"))
    }

    pub(crate) fn new_notice(&self) -> Notice {
        Notice(self.random.next())
    }

    pub(crate) fn behind(&self) -> Behind {
        Behind::Nodes(self.host.nodes_behind())
    }

    /// Expires the cache, unless this node has already heeded all of `notices`.
    pub(crate) async fn heed(&self, mut notices: Vec<Notice>) {
        notices.retain(|notice| !self.heeded.lock().contains(*notice));
        if !notices.is_empty() {
            tracing::debug!(
                "an earlier holder of a lock may have made changes unknown to this node"
            );
            self.host.expire_cache().await;
            notices.into_iter().for_each(|notice| self.heeded.lock().insert(notice));
        }
    }
}
