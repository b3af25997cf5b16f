// SPDX-License-Identifier: Apache-2.0
//! Names that a store holds and can't show: who goes through a directory is told of each.

use std::collections::{BTreeMap, BTreeSet};

use larder_core::ErrorKind;
use larder_protocol::wire::job::Fault;
use larder_ufs::left_out::{Reason, Why};

use crate::{filter::Filter, place::Place};

/// How often a name was met, and the last ones, by the reason.
pub(crate) type Met = BTreeMap<String, (u64, Vec<String>)>;

impl Place {
    /// Names that its store could not show so far, a fault each, and how many there were.
    pub(crate) async fn left_out(&self) -> Met {
        match self {
            Self::Mount { filesystem, directory, .. } => {
                let Ok(report) = filesystem.report().await else { return Met::new() };
                let mount =
                    report.mounts.into_iter().filter(|mount| mount.record.name == directory.mount);
                let reasons = mount.flat_map(|mount| mount.left_out);
                reasons.map(|reason| (reason.why, (reason.met, reason.latest))).collect()
            }
            Self::Local { store, .. } => {
                let reasons = store.left_out().report().into_iter();
                let told = |reason: Reason| {
                    let why = match reason.why {
                        // No link leads out of the root.
                        Why::LinkLeadsOut => "are links that lead nowhere",
                        why => why.as_str(),
                    };
                    (why.to_owned(), (reason.met, reason.latest))
                };
                reasons.map(told).collect()
            }
        }
    }

    /// What was left out since, a fault for each name that is not excluded anyway.
    pub(crate) async fn left_out_since(&self, before: &Met, filter: &Filter) -> Vec<Fault> {
        let (prefix, shown) = match self {
            Self::Mount { directory, .. } => {
                (directory.key.to_string(), format!("/{}/", directory.mount))
            }
            Self::Local { prefix, .. } => (prefix.clone(), "/".to_owned()),
        };
        let mut faults = Vec::new();
        for (why, (met, latest)) in self.left_out().await {
            let met = met.saturating_sub(before.get(&why).map_or(0, |(met, _)| *met));
            let new = latest.iter().take(usize::try_from(met).unwrap_or(usize::MAX));
            // A store may have a prefix before the key.
            let is_missed = |name: &&String| {
                name.split_once(prefix.as_str()).is_some_and(|(_, path)| !filter.excludes(path))
            };
            let below: BTreeSet<&String> = new.filter(is_missed).collect();
            let fault = |name: String| Fault {
                path: String::new(),
                kind: ErrorKind::Unsupported,
                why: format!("names that {why} are left out: {name}"),
            };
            faults.extend(below.iter().map(|n| fault(format!("{shown}{}", n.escape_debug()))));
            if met > latest.len() as u64 {
                faults.push(fault("more than can be told".to_owned()));
            }
        }
        faults
    }
}
