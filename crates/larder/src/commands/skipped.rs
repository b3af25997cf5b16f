// SPDX-License-Identifier: Apache-2.0
//! Reports entries that a mount omitted from a recursive listing, such as dangling links and names
//! that are not valid keys. The server records them while it lists.

use std::{collections::BTreeMap, path::Path as Directory};

use larder_client::message::OmittedReport;
use larder_core::Path;
use larder_server::exit::CliResult;

use super::server;

/// A mount's counts of skipped entries, taken before a listing starts.
pub(super) struct SkippedBaseline {
    path: Path,
    /// The number of skipped entries for each reason.
    counts: BTreeMap<String, u64>,
}

impl SkippedBaseline {
    pub(super) async fn capture(state: &Directory, path: &Path) -> CliResult<Self> {
        let reports = reports(state, path).await?;
        let met = reports.into_iter().map(|report| (report.why, report.occurrences)).collect();
        Ok(Self { path: path.clone(), counts: met })
    }

    /// Returns one message for each entry under the path that was skipped since the baseline.
    pub(super) async fn since(&self, state: &Directory) -> CliResult<Vec<String>> {
        let mut skipped = Vec::new();
        let reports = reports(state, &self.path).await?;
        for OmittedReport { why, occurrences: met, latest, .. } in reports {
            let met = met.saturating_sub(self.counts.get(&why).copied().unwrap_or(0));
            let shown = latest.len() as u64;
            let latest = latest.iter().take(usize::try_from(met).unwrap_or(usize::MAX));
            // The store may prepend its own prefix to the key.
            let mut below: Vec<&String> =
                latest.filter(|name| name.contains(self.path.key.as_str())).collect();
            below.sort();
            below.dedup();
            let message = |name: &str| format!("names that {why} are left out: {name}");
            let mount = &self.path.mount;
            let full = |name: &String| message(&mount.join(&name.escape_debug().to_string()));
            skipped.extend(below.into_iter().map(full));
            if met > shown {
                skipped.push(message("too many files to show"));
            }
        }
        Ok(skipped)
    }
}

async fn reports(state: &Directory, path: &Path) -> CliResult<Vec<OmittedReport>> {
    let mounts = server::status(state).await?.workers.into_iter().flat_map(|worker| worker.mounts);
    let of_path = mounts.filter(|mount| mount.record.name == path.mount);
    Ok(of_path.flat_map(|mount| mount.omitted).collect())
}
