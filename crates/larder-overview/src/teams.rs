// SPDX-License-Identifier: Apache-2.0
//! The reads, cost, waits and pins of each access key.
//!
//! A pin does not record for whom it was made, and an owner makes the pins of a key with a share.
//! So a pin counts as a team's if the team's key may write all of the pinned directory. Reading is
//! not enough, because many teams read the same datasets.

use std::collections::BTreeMap;

use larder_client::{
    dataset::PinReport,
    rights::{AccessRequest, Identity, RequestContext, Scope, action},
    usage::UsageCounts,
};
use larder_core::{Path, request::Phase};
use larder_protocol::mounts::Prices;
use serde::{Deserialize, Serialize};

/// What one access key has used in a period.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TeamUsage {
    /// The number of reads.
    pub reads: u64,
    /// Those that needed bytes from a store.
    pub misses: u64,
    /// The price of those bytes, and of a request for each miss.
    pub cost: f64,
    /// The seconds that reads have waited for a `store`, a `peer`, a `disk`, or in a `queue`.
    pub waited: BTreeMap<String, f64>,
}

/// The pinned directories that one named key may write.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TeamPins {
    /// The directories, without those inside another one.
    paths: Vec<String>,
    /// The size of their files when they were pinned.
    bytes: u64,
}

impl TeamUsage {
    pub(crate) fn of(counts: &UsageCounts, prices: Option<Prices>) -> Self {
        let UsageCounts { reads, misses, missed_bytes, waited, .. } = *counts;
        let waits = Phase::ALL
            .into_iter()
            .zip(waited)
            .filter(|(phase, time)| *phase != Phase::Client && !time.is_zero());
        let waited =
            waits.map(|(phase, time)| (phase.as_str().to_owned(), time.as_secs_f64())).collect();
        let cost = prices.map_or(0.0, |it| it.cost(misses as f64, missed_bytes as f64));
        Self { reads, misses, cost, waited }
    }

    pub(crate) fn add(&mut self, more: &Self) {
        (self.reads, self.misses) = (self.reads + more.reads, self.misses + more.misses);
        self.cost += more.cost;
        for (cause, seconds) in &more.waited {
            *self.waited.entry(cause.clone()).or_default() += seconds;
        }
    }
}

impl TeamPins {
    /// Returns those of `pins` that are the team's, or `None` if there are none.
    pub(crate) fn of(team: &Identity, pins: &[PinReport]) -> Option<Self> {
        let with_directory = pins.iter().filter_map(|pin| {
            let directory: Path = format!("{}/", pin.path.trim_end_matches('/')).parse().ok()?;
            may_write(team, &directory).then_some((directory, pin))
        });
        let own: Vec<_> = with_directory.collect();
        // The pin of a table holds only the files of one snapshot, not all that is below it.
        let is_inner = |inner: &Path| {
            own.iter().any(|(outer, pin)| !pin.is_table && outer != inner && outer.covers(inner))
        };
        let outermost = || own.iter().filter(|(directory, _)| !is_inner(directory));
        let mut paths: Vec<_> = outermost().map(|(directory, _)| directory.to_string()).collect();
        paths.sort();
        let bytes = outermost().map(|(_, pin)| pin.bytes).fold(0, u64::saturating_add);
        (!paths.is_empty()).then_some(Self { paths, bytes })
    }
}

/// The store is not consulted, so the key's policy must allow it.
fn may_write(team: &Identity, directory: &Path) -> bool {
    let scope = Scope::Prefix(directory.key.as_str());
    let request = AccessRequest { action: action::PUT, mount: directory.mount.as_str(), scope };
    team.authorize(&request, &RequestContext::default(), false).allowed
}
