// SPDX-License-Identifier: Apache-2.0
//! Sends and answers hellos, which keep the membership up to date.
//!
//! Each node sends a hello (a heartbeat with gossip) to some peers every [`HEARTBEAT_INTERVAL`], so
//! one seed address is enough to discover the cluster (`members`).

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use larder_core::{Error, ErrorKind, Result};
use tokio::sync::watch;

use crate::{
    failure_detector::{self, PROBE_DELAY},
    http_client::is_refused,
    nodes::Cluster,
    protocol::Refusal,
    wire::{HELLO, Hello, NodeInfo},
};

/// Interval between heartbeat rounds.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Seed names are resolved once per this many rounds, and in every round while no peer is
/// reachable.
const SEED_RESOLVE_ROUNDS: u64 = 30;
/// Timeout for a periodic hello. A round waits for its hellos, so a cluster that is overloaded
/// sends fewer instead of losing peers.
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);

impl Cluster {
    /// Sends heartbeats until the future is dropped. `about` supplies the node information in each
    /// heartbeat. `hints` are addresses of former peers, which are needed if the roster is
    /// missing.
    pub async fn run(self: Arc<Self>, hints: Vec<String>, about: impl Fn() -> NodeInfo + Send) {
        self.members_mut().hints = hints;
        tokio::join!(self.rounds(about), self.keep_roster_saved());
    }

    async fn rounds(&self, about: impl Fn() -> NodeInfo + Send) {
        for round in 0..=u64::MAX {
            let about = about();
            self.members_mut().update_about(about);
            if self.watchdog.is_healthy(self.settings.clock.elapsed()) {
                self.round(round).await;
            }
            // Shorten the wait after the first round. The replies of that round list all peers, and
            // the peers should learn of this node before it handles any write.
            self.settings
                .clock
                .sleep(if round == 0 { PROBE_DELAY } else { HEARTBEAT_INTERVAL })
                .await;
        }
    }

    pub(crate) async fn round(&self, round: u64) {
        let mut addresses = self.members_mut().next_heartbeat_targets();
        let is_due = self.members().is_alone() || round.is_multiple_of(SEED_RESOLVE_ROUNDS);
        let seeds = if is_due { self.resolve_seeds().await } else { Vec::new() };
        addresses.extend(seeds.iter().cloned());
        addresses.sort();
        addresses.dedup();
        addresses.retain(|address| *address != self.settings.me.address);
        let answered = join_all(addresses.iter().map(|address| self.heartbeat(address))).await;
        let mut greeted = addresses.iter().zip(answered);
        if !seeds.is_empty() && greeted.all(|(it, answered)| answered || !seeds.contains(it)) {
            // Every seed answered (trivially so if the only seed is this node), so there are no
            // undiscovered peers.
            self.members_mut().isolation = None;
        }
        self.members_mut().expire_peers(self.settings.clock.elapsed());
        self.members_changed();
        self.rebuild_rings();
    }

    /// Resolves the seed names to addresses.
    pub(crate) async fn resolve_seeds(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        for name in &self.settings.join {
            match tokio::net::lookup_host(name.as_str()).await {
                Ok(found) => addresses.extend(found.map(|address| address.to_string())),
                Err(error) => {
                    self.warn_once(&format!("cannot resolve join address '{name}': {error}"))
                }
            }
        }
        addresses
    }

    /// Sends a heartbeat to `address`. Returns whether a node of this cluster answered.
    pub(crate) async fn heartbeat(&self, address: &str) -> bool {
        let is_twin = self.members().twins.contains_key(address);
        let response = self.send_hello(address, self.stretched(HELLO_TIMEOUT)).await;
        if response.as_ref().is_err_and(|error| is_refused(error)) {
            self.members_mut().mark_twin_stopped(address);
        }
        let refusal = response.as_ref().err().and_then(Refusal::of);
        let earlier = self.members().refused.get(address).map(|it| it.refusal);
        self.members_mut().set_refusal(address, refusal, self.settings.clock.elapsed());
        match &response {
            Ok(()) => self.has_warned.store(false, Ordering::Relaxed),
            Err(error) if error.kind() == ErrorKind::Exhausted => {}
            Err(error) if !self.mark_away(address) && !is_twin => {
                self.warn_once(&format!("cannot join the node at {address}: {error}"));
            }
            Err(error) if refusal.is_some() && refusal != earlier => {
                tracing::warn!(%error, address, "node is not accepted as a peer");
            }
            Err(_) => {}
        }
        response.is_ok()
    }

    /// Returns `time`, or a multiple while most peers answer slowly or links are congested.
    pub(crate) fn stretched(&self, time: Duration) -> Duration {
        let for_round_trips = self.round_trips.stretch(self.members().peers.len());
        time * for_round_trips.max(self.congestion.stretch(self.settings.clock.elapsed()))
    }

    pub(crate) async fn send_hello(&self, address: &str, wait: Duration) -> Result<()> {
        let this =
            self.this.upgrade().ok_or_else(|| Error::unavailable("this node is shutting down"))?;
        let address = address.to_owned();
        self.heartbeat_runtime
            .run(async move { this.exchange_hellos(&address, wait).await })
            .await?
    }

    async fn exchange_hellos(&self, address: &str, wait: Duration) -> Result<()> {
        let began = self.settings.clock.elapsed();
        let hello = self.members().hello(address, began);
        let request = self.send::<Hello>(&self.heartbeat_client, address, HELLO, &hello);
        let hello = tokio::select! {
            // Prefer a reply that has already arrived, even if this task was polled late.
            biased;
            hello = request => hello?,
            on_time = failure_detector::wait(&self.settings.clock, wait) => {
                return Err(match on_time {
                    true => Error::unavailable("request timed out"),
                    false => Error::exhausted("this node is too busy to process heartbeats"),
                });
            }
        };
        self.round_trips.record(self.settings.clock.elapsed().saturating_sub(began).min(wait));
        let node = hello.me.id;
        let at = hello.me.address.clone();
        if self.members_mut().on_reply(hello, self.settings.clock.elapsed()) {
            tracing::info!(%node, address = at, "node is reachable");
        }
        self.members_changed();
        Ok(())
    }

    /// Handles a hello from a peer and returns the reply.
    pub(crate) fn handle_hello(&self, hello: Hello) -> Hello {
        let address = hello.me.address.clone();
        self.members_mut().on_hello(hello, self.settings.clock.elapsed());
        self.members_changed();
        self.rebuild_rings();
        self.members().hello(&address, self.settings.clock.elapsed())
    }

    /// Logs a join failure. Further ones are suppressed until a hello succeeds.
    pub(crate) fn warn_once(&self, message: &str) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("{message}");
        }
    }

    /// Watches whether another process runs with this node's ID. This node then misses change
    /// notifications.
    pub fn watch_twin(&self) -> watch::Receiver<bool> {
        self.has_twin.subscribe()
    }

    /// Wakes the tasks that follow the membership.
    fn members_changed(&self) {
        self.roster_file.changed.notify_one();
        let now = self.settings.clock.elapsed();
        self.has_twin.send_if_modified(|known| {
            let has_twin = self.members().has_twin(self.settings.me.id, now);
            std::mem::replace(known, has_twin) != has_twin
        });
    }
}
