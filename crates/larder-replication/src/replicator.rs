// SPDX-License-Identifier: Apache-2.0
//! Decides when each replica talks to which peer: on a change, at startup, and periodically.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, join, join_all},
    stream::FuturesUnordered,
};
use larder_core::{Clock, Error, Random, Result};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;

use crate::{
    Confirmation, Message, Peer, Record, Replica, Reply, Transport,
    message::{Answer, answer},
    session::{Delivery, REQUEST_TIMEOUT, Session, Settled},
};

/// The maximum number of unreachable nodes probed per change, and of members contacted at startup.
/// Other unreachable nodes immediately count as unconfirmed.
const PROBED_MAX: usize = 64;
/// The maximum number of seed addresses contacted at startup.
const SEEDS_MAX: usize = 16;
/// The anti-entropy interval is multiplied by `1 + peers / PEERS_PER_SLOWDOWN`, up to a limit,
/// because in a large cluster most rounds have to open a new connection.
const PEERS_PER_SLOWDOWN: usize = 32;
const SLOWDOWN_MAX: usize = 4;

/// Keeps this node's replicas in sync with those of its peers. Without a transport there are no
/// peers, and a change only has to be committed locally.
#[derive(Debug)]
pub struct Replicator {
    clock: Clock,
    random: Random,
    replicas: Mutex<BTreeMap<&'static str, Weak<dyn Replica>>>,
    registered: Notify,
    transport: OnceLock<Arc<dyn Transport>>,
}

impl Replicator {
    /// Creates a replicator without replicas or peers. `random` chooses the peers.
    pub fn new(clock: Clock, random: Random) -> Arc<Self> {
        let replicas = Mutex::default();
        let registered = Notify::new();
        Arc::new(Self { clock, random, replicas, registered, transport: OnceLock::new() })
    }

    /// Replicates `replica` under its name, for as long as the caller keeps it.
    pub fn register(&self, replica: &Arc<impl Replica + 'static>) {
        let weak = Arc::downgrade(replica);
        self.replicas.lock().insert(replica.name(), weak);
        self.registered.notify_one();
    }

    /// Connects the replicator to a cluster. Call it once, before any change.
    pub fn set_transport(&self, transport: Arc<dyn Transport>) {
        self.transport.get_or_init(|| transport);
    }

    /// Returns the node's clock.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Returns all other members. Unreachable ones come last.
    pub fn peers(&self) -> Vec<Peer> {
        self.transport.get().map(|it| it.known()).unwrap_or_default()
    }

    /// Answers a peer's message.
    pub async fn handle(&self, message: Message) -> Reply {
        let answered = async { answer(&*self.replica(&message.map)?, message.request).await };
        let failed = |error: Error| Answer::Failed { message: error.message().to_owned() };
        Reply(answered.await.unwrap_or_else(failed))
    }

    /// Commits `keys` on this node and on every other member, and reports which nodes did. See
    /// [`Replica::commit`] for `receipt`.
    ///
    /// Afterwards this node has what the confirming nodes have for these keys, so the caller can
    /// tell whether a concurrent change won.
    pub fn confirm<'a>(
        &'a self,
        name: &'a str,
        keys: &'a [String],
        receipt: Option<&'a str>,
    ) -> BoxFuture<'a, Confirmation> {
        Box::pin(async move {
            let transport = self.transport.get().filter(|_| !keys.is_empty());
            let isolation = transport.and_then(|it| it.isolation());
            let peers = transport.map(|it| it.known()).unwrap_or_default();
            let probed = peers.partition_point(|peer| !peer.is_away) + PROBED_MAX;
            let remote = join_all(peers.into_iter().enumerate().map(|(at, peer)| async move {
                let result = match at < probed {
                    true => self.confirm_on(name, &peer, keys, receipt).await,
                    false => Err(Error::unavailable("the node is unreachable")),
                };
                (peer, result)
            }));
            let local = async { self.replica(name)?.commit(receipt).await };
            let (local, peers) = join(local, remote).await;
            let mut confirmation = Confirmation { local, peers };
            if let Some(why) = isolation {
                confirmation.add_unknown_nodes(format!("this node is isolated: {why}"));
            }
            confirmation
        })
    }

    async fn confirm_on(
        &self,
        name: &str,
        peer: &Peer,
        keys: &[String],
        receipt: Option<&str>,
    ) -> Result<Value> {
        let replica = self.replica(name)?;
        let session = self.session(&*replica, peer)?;
        if peer.is_away {
            session.transport.probe(peer).await?;
        }
        let receipt = session.push_keys(keys, Delivery::Commit(receipt)).await?;
        // The change is confirmed even if this fails, and anti-entropy makes up for it.
        let _ = session.pull(keys).await;
        Ok(receipt)
    }

    /// Sends records to one peer, without waiting for it to save them.
    ///
    /// Fails if the peer does not respond. Anti-entropy then delivers the change.
    pub async fn push(&self, name: &str, peer: &Peer, records: &[Record]) -> Result<()> {
        let replica = self.replica(name)?;
        self.session(&*replica, peer)?.push(records, Delivery::Merge).await.map(drop)
    }

    /// Has one peer merge and commit records, and returns its receipt; see [`Replica::commit`].
    ///
    /// Fails if the peer does not respond as promptly as to a push, or fails to commit.
    pub async fn request_receipt(
        &self,
        name: &str,
        peer: &Peer,
        records: &[Record],
        receipt: &str,
    ) -> Result<Value> {
        let replica = self.replica(name)?;
        let session = self.session(&*replica, peer)?;
        let pushed = session.push(records, Delivery::Commit(Some(receipt)));
        self.clock.within(REQUEST_TIMEOUT, pushed).await
    }

    /// Exchanges the state of `keys` with one peer, in both directions.
    pub async fn sync_keys(&self, name: &str, peer: &Peer, keys: &[String]) -> Result<()> {
        let replica = self.replica(name)?;
        let session = self.session(&*replica, peer)?;
        session.push_keys(keys, Delivery::Merge).await?;
        session.pull(keys).await
    }

    /// Fetches the changes that this node missed while it was down, from the members, the seeds and
    /// the addresses in `hints`. Call it before serving. Returns whether any node has answered.
    pub fn catch_up<'a>(&'a self, name: &'a str, mut hints: Vec<String>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(transport) = self.transport.get() else { return false };
            hints.extend(transport.known().into_iter().take(PROBED_MAX).map(|it| it.address));
            let seeds = self.clock.within(REQUEST_TIMEOUT, transport.seeds().map(Ok)).await;
            hints.extend(seeds.unwrap_or_default().into_iter().take(SEEDS_MAX));
            hints.sort();
            hints.dedup();
            let results = join_all(hints.into_iter().map(|address| async move {
                self.sync(name, &Peer { address, ..Peer::default() }, None).await
            }))
            .await;
            if !results.is_empty() && results.iter().all(Result::is_err) {
                tracing::info!(map = name, "no peer has answered yet; using the stored state");
            }
            results.iter().any(Result::is_ok)
        })
    }

    /// Runs anti-entropy for every replica, until the future is dropped.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut started = Vec::new();
            let mut loops = FuturesUnordered::new();
            loop {
                let names: Vec<&str> = self.replicas.lock().keys().copied().collect();
                for name in names {
                    if !started.contains(&name) {
                        started.push(name);
                        loops.push(self.keep_in_sync(name));
                    }
                }
                tokio::select! {
                    biased;
                    () = self.registered.notified() => {}
                    Some(()) = loops.next() => {}
                }
            }
        })
    }

    /// Syncs a replica with one random peer after another, and saves what has arrived.
    async fn keep_in_sync(&self, name: &str) {
        let mut settled = BTreeMap::<String, Settled>::new();
        let mut slowdown = 1;
        while let Ok(interval) = self.replica(name).map(|it| it.sync_interval()) {
            self.clock.sleep(interval * slowdown).await;
            let mut peers = self.peers();
            slowdown = (1 + peers.len() / PEERS_PER_SLOWDOWN).min(SLOWDOWN_MAX) as u32;
            peers.retain(|peer| !peer.is_away);
            settled.retain(|address, _| peers.iter().any(|peer| peer.address == *address));
            if let Some(peer) = peers.get(self.random.next() as usize % peers.len().max(1)) {
                match self.sync(name, peer, settled.remove(&peer.address)).await {
                    Ok(digests) => settled.extend(digests.map(|it| (peer.address.clone(), it))),
                    Err(error) => {
                        tracing::debug!(map = name, node = peer.address, %error, "failed to sync");
                    }
                }
            }
            if let Err(error) = async { self.replica(name)?.save().await }.await {
                tracing::debug!(map = name, %error, "failed to save replicated state");
            }
        }
    }

    async fn sync(
        &self,
        name: &str,
        peer: &Peer,
        last: Option<Settled>,
    ) -> Result<Option<Settled>> {
        let replica = self.replica(name)?;
        self.session(&*replica, peer)?.sync(last).await
    }

    fn session<'a>(&'a self, replica: &'a dyn Replica, peer: &'a Peer) -> Result<Session<'a>> {
        let transport = self.transport.get();
        let transport = transport.ok_or_else(|| Error::unavailable("this node has no peers"))?;
        Ok(Session { replica, peer, transport: &**transport, clock: &self.clock })
    }

    fn replica(&self, name: &str) -> Result<Arc<dyn Replica>> {
        self.replicas.lock().get(name).and_then(Weak::upgrade).ok_or_else(|| {
            Error::unavailable(format!(
                "the node does not replicate {name}; it is starting, stopping or needs an upgrade"
            ))
        })
    }
}
