// SPDX-License-Identifier: Apache-2.0
//! Which members are lost, and which one is the arbiter. Nodes may disagree on both.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use larder_client::Presence;
use larder_core::Result;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    environment::Environment,
    protocol::{decode, encode},
};

/// How long a silent member is awaited. It may only have stalled.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// A silence that nobody has looked at for this long may have been interrupted.
const OBSERVATION_GAP_MAX: Duration = Duration::from_secs(10);

/// The other nodes, as this one sees them.
#[derive(Debug)]
pub(crate) struct Members {
    pub(crate) environment: Arc<Environment>,
    silences: Mutex<HashMap<u64, Silence>>,
}

#[derive(Debug, Clone, Copy)]
struct Silence {
    began: Duration,
    observed: Duration,
}

/// The members at one moment.
#[derive(Debug)]
pub(super) struct MemberView {
    /// Those that are not lost, including this node.
    pub(super) live: Vec<u64>,
    pub(super) lost: usize,
}

impl Members {
    pub(crate) fn new(environment: Arc<Environment>) -> Self {
        Self { environment, silences: Mutex::default() }
    }

    pub(super) fn view(&self) -> MemberView {
        let host = &self.environment.host;
        let presences = host.presences();
        let is_isolated = presences.is_empty() && host.roster().is_isolated;
        let mut view = MemberView { live: vec![host.node()], lost: is_isolated.into() };
        let now = self.now();
        let mut silences = self.silences.lock();
        silences.retain(|node, silence| {
            presences.get(node) == Some(&Presence::Silent)
                && now < silence.observed + OBSERVATION_GAP_MAX
        });
        for (node, presence) in presences {
            match presence {
                Presence::Responding => view.live.push(node),
                Presence::Silent => {
                    let new = Silence { began: now, observed: now };
                    let silence = silences.entry(node).or_insert(new);
                    silence.observed = now;
                    match now < silence.began + SILENCE_MAX {
                        true => view.live.push(node),
                        false => view.lost += 1,
                    }
                }
                Presence::Absent => view.lost += 1,
            }
        }
        view
    }

    /// Returns the other nodes that respond at the moment.
    pub(crate) fn responding(&self) -> BTreeSet<u64> {
        let presences = self.environment.host.presences().into_iter();
        presences.filter(|(_, it)| *it == Presence::Responding).map(|(node, _)| node).collect()
    }

    /// Returns the other nodes that are not lost.
    pub(crate) fn live_peers(&self) -> Vec<u64> {
        let own = self.environment.host.node();
        self.view().live.into_iter().filter(|node| *node != own).collect()
    }

    /// Returns the other nodes that are not lost, if they all respond.
    pub(crate) fn peers_if_all_respond(&self) -> Option<BTreeSet<u64>> {
        let view = self.view();
        let peers = self.responding();
        (view.live.len() == peers.len() + 1).then_some(peers)
    }

    /// Returns the live node with the lowest id.
    pub(crate) fn arbiter(&self) -> u64 {
        self.view().live.into_iter().min().expect("this node is live")
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        node: u64,
        message: &impl Serialize,
        timeout: Duration,
    ) -> Result<T> {
        let call = self.environment.host.call(node, encode(message));
        decode("a reply", &self.environment.clock.within(timeout, call).await?)
    }

    pub(crate) fn now(&self) -> Duration {
        self.environment.clock.since_boot()
    }

    pub(crate) async fn sleep(&self, time: Duration) {
        self.environment.clock.sleep(time).await;
    }
}
