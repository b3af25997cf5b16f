// SPDX-License-Identifier: Apache-2.0
//! The reads, cost, waits and pins of each access key.
//!
//! A pin that counts against a share is that team's. Any other counts as a team's if the team's key
//! may write all of the pinned directory. Reading is not enough, because many teams read the same
//! datasets.

use std::collections::BTreeMap;

use larder_client::{
    dataset::PinReport,
    rights::{AccessRequest, Identity, RequestContext, Scope, action},
    usage::UsageCounts,
};
use larder_core::{Path, request::Phase};
use serde::{Deserialize, Serialize};

/// The row for the cost that no key has caused. No key can have this name.
const NO_TEAM: &str = "(no team)";
/// A smaller remainder is an error of rounding.
const COST_MIN: f64 = 1e-9;

/// What one access key has used in a period.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TeamUsage {
    /// The number of reads.
    pub reads: u64,
    /// Those that needed bytes from a store.
    pub misses: u64,
    /// The price of the store requests that its reads, writes, listings and loads have caused.
    pub cost: f64,
    /// The seconds that reads have waited for a `store`, a `peer`, a `disk`, or in a `queue`.
    pub waited: BTreeMap<String, f64>,
}

/// The pinned directories of one named key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TeamPins {
    /// The directories, without those inside another one.
    paths: Vec<String>,
    /// The size of their files when they were pinned.
    bytes: u64,
}

impl TeamUsage {
    pub(crate) fn of(counts: &UsageCounts) -> Self {
        let UsageCounts { reads, misses, waited, .. } = *counts;
        let waits = Phase::ALL
            .into_iter()
            .zip(waited)
            .filter(|(phase, time)| *phase != Phase::Client && !time.is_zero());
        let waited =
            waits.map(|(phase, time)| (phase.as_str().to_owned(), time.as_secs_f64())).collect();
        Self { reads, misses, cost: 0.0, waited }
    }

    pub(crate) fn add(&mut self, more: &Self) {
        (self.reads, self.misses) = (self.reads + more.reads, self.misses + more.misses);
        self.cost += more.cost;
        for (cause, seconds) in &more.waited {
            *self.waited.entry(cause.clone()).or_default() += seconds;
        }
    }
}

/// Adds the row with which the costs of `teams` add up to `bill`.
pub(crate) fn add_remainder(teams: &mut BTreeMap<String, TeamUsage>, bill: f64) {
    let cost = bill - teams.values().map(|it| it.cost).sum::<f64>();
    if cost > COST_MIN {
        teams.insert(NO_TEAM.to_owned(), TeamUsage { cost, ..TeamUsage::default() });
    }
}

impl TeamPins {
    /// Returns those of `pins` that are the team's, or `None` if there are none.
    pub(crate) fn of(team: &Identity, pins: &[PinReport]) -> Option<Self> {
        let with_directory = pins.iter().filter_map(|pin| {
            let directory: Path = format!("{}/", pin.path.trim_end_matches('/')).parse().ok()?;
            let is_own = match &pin.share {
                Some(key) => key == team.name(),
                None => may_write(team, &directory),
            };
            is_own.then_some((directory, pin))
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
