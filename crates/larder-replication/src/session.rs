// SPDX-License-Identifier: Apache-2.0
//! The requesting side of the protocol: one replica's conversation with one peer.

use std::{collections::BTreeSet, time::Duration};

use larder_core::{Clock, Error, Result};
use serde_json::Value;

use crate::{
    Fingerprints, Message, Peer, Record, Replica, Reply, Transport,
    message::{Answer, Request, next_batch},
};

/// The timeout of a request that the peer answers from memory.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeouts of a commit, and of one with a receipt, which may have to scan the whole cache.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The digests of this node and a peer at the start of a round that was completed. Replicas may
/// differ for good, for example if one does not understand a key. Another round with the same
/// digests would achieve nothing, so it is skipped.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settled {
    own: u64,
    theirs: u64,
}

pub(crate) struct Session<'a> {
    pub(crate) replica: &'a dyn Replica,
    pub(crate) peer: &'a Peer,
    pub(crate) transport: &'a dyn Transport,
    pub(crate) clock: &'a Clock,
}

impl Session<'_> {
    /// Runs one anti-entropy round, after which both sides have all that either had before.
    pub(crate) async fn sync(&self, last: Option<Settled>) -> Result<Option<Settled>> {
        let own = self.replica.digest();
        let last = last.filter(|it| it.own == own);
        let mut theirs = Fingerprints::new();
        let mut first_digest = None;
        loop {
            let after = theirs.keys().next_back().cloned();
            let request =
                Request::Compare { digest: own, after, settled: last.map(|it| it.theirs) };
            match self.send(request, REQUEST_TIMEOUT).await? {
                Answer::InSync => return Ok(last),
                Answer::Fingerprints { digest, page, is_last } => {
                    let known = theirs.len();
                    first_digest.get_or_insert(digest);
                    theirs.extend(page);
                    if is_last || theirs.len() == known {
                        break;
                    }
                }
                _ => return Err(unexpected_reply()),
            }
        }
        // Also pull the keys that only this node lists: the peer may have a final state for them.
        self.pull(&self.differing(&theirs)).await?;
        self.push_keys(&self.differing(&theirs), Delivery::Merge).await?;
        Ok(first_digest.map(|theirs| Settled { own, theirs }))
    }

    fn differing(&self, theirs: &Fingerprints) -> Vec<String> {
        let own = self.replica.fingerprints();
        let keys: BTreeSet<&String> = own.keys().chain(theirs.keys()).collect();
        keys.into_iter().filter(|key| own.get(*key) != theirs.get(*key)).cloned().collect()
    }

    /// Merges the peer's state of `keys`.
    pub(crate) async fn pull(&self, keys: &[String]) -> Result<()> {
        let mut at = 0;
        let mut skip = 0;
        while at < keys.len() {
            let batch = next_batch(&mut keys[at..].iter().cloned().peekable());
            let count = batch.len();
            match self.send(Request::Pull { keys: batch, skip }, REQUEST_TIMEOUT).await? {
                Answer::Records { records, next } => {
                    // A key that is not understood must not hold up the others.
                    if let Err(error) = self.replica.import(records) {
                        tracing::debug!(node = self.peer.address, %error, "skipped an entry");
                    }
                    let next = next.unwrap_or((count, 0));
                    if next <= (0, skip) {
                        return Err(unexpected_reply());
                    }
                    let (next_at, next_skip) = next;
                    at += next_at.min(count);
                    skip = next_skip;
                }
                _ => return Err(unexpected_reply()),
            }
        }
        Ok(())
    }

    /// Sends this node's state of `keys`, and returns the peer's receipt.
    pub(crate) async fn push_keys(&self, keys: &[String], how: Delivery<'_>) -> Result<Value> {
        let records: Vec<Record> = keys.iter().flat_map(|key| self.replica.export(key)).collect();
        self.push(&records, how).await
    }

    /// Sends records, and returns the peer's receipt.
    pub(crate) async fn push(&self, records: &[Record], how: Delivery<'_>) -> Result<Value> {
        let (commit, receipt, limit) = match how {
            Delivery::Merge => (false, None, REQUEST_TIMEOUT),
            Delivery::Commit(None) => (true, None, COMMIT_TIMEOUT),
            Delivery::Commit(receipt) => (true, receipt, RECEIPT_TIMEOUT),
        };
        let mut rest = records.iter().peekable();
        let mut result = Value::Null;
        while rest.peek().is_some() {
            let records = next_batch(&mut rest).into_iter().cloned().collect();
            let request = Request::Push { records, commit, receipt: receipt.map(str::to_owned) };
            result = match self.send(request, limit).await? {
                Answer::Accepted { receipt } => receipt,
                // Without a commit nobody waits for the outcome, so the other batches still go.
                Answer::Failed { .. } if !commit => Value::Null,
                Answer::Failed { message } => return Err(Error::unavailable(message)),
                _ => return Err(unexpected_reply()),
            };
        }
        Ok(result)
    }

    async fn send(&self, request: Request, limit: Duration) -> Result<Answer> {
        let is_push = matches!(request, Request::Push { .. });
        let message = Message { map: self.replica.name().to_owned(), request };
        let reply = self.transport.exchange(&self.peer.address, &message);
        match self.clock.within(limit, reply).await? {
            Reply(Answer::Failed { message }) if !is_push => Err(Error::unavailable(message)),
            Reply(answer) => Ok(answer),
        }
    }
}

/// What a peer does with pushed records before it replies.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Delivery<'a> {
    Merge,
    /// Merge, then [`Replica::commit`] with this receipt.
    Commit(Option<&'a str>),
}

fn unexpected_reply() -> Error {
    Error::unsupported("unexpected reply; the node may run a different version")
}
