// SPDX-License-Identifier: Apache-2.0
//! Rankings of prefixes, access keys and clients by usage ("top tables").

use std::{cmp::Reverse, collections::BTreeMap};

use larder_client::usage::{UsageAccount, UsageCounts};
use larder_core::Path;
use serde::{Deserialize, Serialize};

/// The dimension by which rows are grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum GroupBy {
    Prefix,
    Key,
    Client,
    /// One access key under one prefix.
    Reader,
    /// Cache hits under a prefix that this node served to peers, and that those peers counted as
    /// misses. Only earlier releases produce such rows, but they may appear in saved history.
    Lent,
}

/// Identifies a row: its dimension, its name and, for `Reader` rows, the access key.
type RowKey = (GroupBy, String, String);
/// The serialized form of a ranking. It is compact because a month of rows is stored on disk.
type Packed = Vec<(RowKey, [u64; 5])>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(from = "Packed", into = "Packed")]
pub(crate) struct TopTables(BTreeMap<RowKey, UsageCounts>);

/// The usage of one prefix, access key or client.
#[derive(Debug, Serialize, Deserialize)]
pub struct TopRow {
    /// The prefix, access key name or client address.
    pub name: String,
    /// The access key, if the row covers only one key's requests under the prefix.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// The usage counters.
    #[serde(flatten)]
    pub counts: UsageCounts,
}

impl TopTables {
    pub(crate) fn count(&mut self, account: &UsageAccount, counts: UsageCounts) {
        let prefix = match account.mount.as_str() {
            "" => "/".to_owned(),
            mount => larder_core::path::join(mount, &account.prefix),
        };
        let mut add = |by, name: &str, key: &str, counts| {
            self.0.entry((by, name.to_owned(), key.to_owned())).or_default().add(counts);
        };
        let Some(key) = &account.key else { return };
        add(GroupBy::Prefix, &prefix, "", counts);
        add(GroupBy::Key, key, "", counts);
        let client = account.address.map_or("local".to_owned(), |it| it.to_string());
        add(GroupBy::Client, &client, "", counts);
        add(GroupBy::Reader, &prefix, key, counts);
    }

    pub(crate) fn add(&mut self, more: &Self) {
        for (subject, counts) in &more.0 {
            self.0.entry(subject.clone()).or_default().add(*counts);
        }
    }

    /// Removes the rows of the prefixes that match `covers`, and returns whether there were any.
    pub(crate) fn purge(&mut self, covers: impl Fn(&Path) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|(by, name, _), _| {
            matches!(by, GroupBy::Key | GroupBy::Client)
                || !name.parse().is_ok_and(|it| covers(&it))
        });
        self.0.len() < before
    }

    /// Keeps, for each kind of row, the top `limit` rows by each of missed bytes, misses, reads and
    /// denied requests.
    pub(crate) fn trim(&mut self, limit: usize) {
        let measures: [fn(&UsageCounts) -> u64; 4] =
            [|it| it.missed_bytes, |it| it.misses, |it| it.reads, |it| it.refusals];
        let mut all: Vec<_> = self.0.iter().collect();
        let mut kept = BTreeMap::new();
        for kind in all.chunk_by_mut(|((one, ..), _), ((other, ..), _)| one == other) {
            for measure in measures {
                kind.sort_by_key(|(_, counts)| Reverse(measure(counts)));
                let first = kind.iter().take(limit).filter(|(_, counts)| measure(counts) > 0);
                kept.extend(first.map(|&(subject, counts)| (subject.clone(), *counts)));
            }
        }
        self.0 = kept;
    }

    /// Returns the rows of one kind, sorted by missed bytes in descending order.
    pub(crate) fn rows(&self, by: GroupBy) -> Vec<TopRow> {
        let rows = self.0.iter().filter(|((kind, ..), _)| *kind == by);
        let rows = rows.map(|((_, name, key), &(mut counts))| {
            if by == GroupBy::Prefix
                && let Some(lent) = self.0.get(&(GroupBy::Lent, name.clone(), String::new()))
            {
                counts.misses = counts.misses.saturating_sub(lent.misses);
                counts.missed_bytes = counts.missed_bytes.saturating_sub(lent.missed_bytes);
            }
            TopRow { name: name.clone(), key: key.clone(), counts }
        });
        let mut rows: Vec<TopRow> = rows.collect();
        rows.sort_by_key(|it| Reverse((it.counts.missed_bytes, it.counts.bytes)));
        rows
    }
}

impl From<TopTables> for Packed {
    fn from(top: TopTables) -> Self {
        let pack = |it: UsageCounts| [it.reads, it.bytes, it.misses, it.missed_bytes, it.refusals];
        top.0.into_iter().map(|(subject, counts)| (subject, pack(counts))).collect()
    }
}

impl From<Packed> for TopTables {
    fn from(packed: Packed) -> Self {
        let unpack = |[reads, bytes, misses, missed_bytes, refusals]: [u64; 5]| UsageCounts {
            reads,
            bytes,
            misses,
            missed_bytes,
            refusals,
            ..Default::default()
        };
        let rows = packed.into_iter().map(|(subject, counts)| (subject, unpack(counts)));
        Self(rows.collect())
    }
}
