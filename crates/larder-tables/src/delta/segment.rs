// SPDX-License-Identifier: Apache-2.0
//! Selects the files of a Delta log that make up one version.

use std::collections::BTreeMap;

use larder_core::{Path, Result, optional};
use serde_json::Value;

use crate::{
    corrupt,
    reader::{TableReader, child, name_of},
};

const LAST_CHECKPOINT: &str = "_last_checkpoint";
const VERSION_DIGITS: usize = 20;

/// The last complete checkpoint up to a version, and the commits after it.
#[derive(Debug, PartialEq)]
pub(super) struct LogSegment {
    pub(super) version: u64,
    pub(super) checkpoint: Vec<Path>,
    pub(super) commits: Vec<Path>,
    /// Files that some readers open in addition, or instead.
    pub(super) others: Vec<Path>,
}

impl LogSegment {
    /// Lists a log. Returns `None` if it has neither a commit nor a checkpoint.
    pub(super) async fn find(
        reader: &TableReader,
        log: &Path,
        version: Option<u64>,
    ) -> Result<Option<Self>> {
        let hint = optional(reader.read(&child(log, LAST_CHECKPOINT)?).await)?
            .and_then(|text| serde_json::from_slice::<Value>(&text).ok()?["version"].as_u64());
        // The hint may be left over from a table that was dropped.
        if let Some(hint) = hint
            && let Ok(Some(found)) =
                Self::select(list(reader, log, &format!("{hint:020}")).await?, version)
        {
            return Ok(Some(found));
        }
        Self::select(list(reader, log, "").await?, version).map_err(|why| corrupt(log, why))
    }

    fn select(files: Vec<Path>, limit: Option<u64>) -> Result<Option<Self>, String> {
        let mut commits = BTreeMap::new();
        let mut others = Vec::new();
        // The parts that are present, by version, number of parts and unique name.
        let mut checkpoints: BTreeMap<(u64, usize, String), Vec<Path>> = BTreeMap::new();
        for path in files {
            let name = name_of(&path.key).to_owned();
            let fields: Vec<&str> = name.split('.').collect();
            let version =
                fields[0].parse::<u64>().ok().filter(|_| fields[0].len() == VERSION_DIGITS);
            let Some(version) = version.filter(|it| limit.is_none_or(|limit| *it <= limit)) else {
                others.extend((name == LAST_CHECKPOINT).then_some((u64::MAX, path)));
                continue;
            };
            let (parts, unique) = match fields[1..] {
                ["checkpoint", "parquet"] => (1, ""),
                ["checkpoint", uuid, "json" | "parquet"] => (1, uuid),
                ["checkpoint", _, parts, "parquet"] => (parts.parse().unwrap_or(0), ""),
                ["json"] => {
                    commits.insert(version, path);
                    continue;
                }
                ["crc"] | [_, "compacted", "json"] => {
                    others.push((version, path));
                    continue;
                }
                _ => continue,
            };
            checkpoints.entry((version, parts, unique.to_owned())).or_default().push(path);
        }
        let complete =
            checkpoints.into_iter().rfind(|((_, parts, _), found)| found.len() == *parts);
        let base = complete.as_ref().map(|((version, ..), _)| *version);
        let first = base.map_or(0, |version| version.saturating_add(1));
        let after = commits.split_off(&first);
        let Some(version) = after.keys().next_back().copied().or(base) else { return Ok(None) };
        if let Some((_, missing)) =
            after.keys().zip(first..=version).find(|(found, it)| *found != it)
        {
            return Err(format!("commit {missing} is missing, and no checkpoint covers it"));
        }
        let others = others.into_iter().chain(commits).filter(|(it, _)| *it >= base.unwrap_or(0));
        Ok(Some(Self {
            version,
            checkpoint: complete.map(|(_, parts)| parts).unwrap_or_default(),
            commits: after.into_values().collect(),
            others: others.map(|(_, path)| path).collect(),
        }))
    }
}

/// Lists the files of a log after a name, except for checkpoints that are empty because their
/// writer has failed.
async fn list(reader: &TableReader, log: &Path, after: &str) -> Result<Vec<Path>> {
    let mut entries = reader.list(log, after, |_| true).await?;
    entries.retain(|it| it.status.length > 0 || !name_of(&it.key).contains(".checkpoint."));
    Ok(entries.into_iter().map(|entry| Path::new(log.mount.clone(), entry.key)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(files: &[(u64, &str)]) -> Vec<Path> {
        let path = |(version, rest): &(u64, &str)| format!("/lake/_delta_log/{version:020}.{rest}");
        files.iter().map(|it| path(it).parse().unwrap()).collect()
    }

    #[test]
    fn an_incomplete_checkpoint_is_ignored() {
        let parts = [
            (2, "checkpoint.0000000001.0000000002.parquet"),
            (2, "checkpoint.0000000002.0000000002.parquet"),
        ];
        let commits = [(3, "json"), (4, "json")];
        let rest = [
            (1, "json"),
            (2, "json"),
            (4, "checkpoint.0000000001.0000000003.parquet"),
            (5, "json.tmp"),
        ];
        let files = paths(&[&parts[..], &commits, &rest].concat());
        let checkpoint = paths(&parts);
        let commits = paths(&commits);
        let others = paths(&[(2, "json")]);
        let expected = LogSegment { version: 4, checkpoint, commits, others };
        assert_eq!(LogSegment::select(files.clone(), None), Ok(Some(expected)));
        assert_eq!(LogSegment::select(files, Some(3)).unwrap().unwrap().version, 3);
    }

    #[test]
    fn a_gap_is_an_error() {
        let error = LogSegment::select(paths(&[(0, "json"), (2, "json")]), None).unwrap_err();
        assert!(error.starts_with("commit 1 is missing"), "{error}");
    }
}
