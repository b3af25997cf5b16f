// SPDX-License-Identifier: Apache-2.0
//! Pages of a listing, as stores return them and nodes exchange them.

use serde::{Deserialize, Serialize};

use crate::{FileStatus, Key};

/// Where a listing starts.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum ListStart {
    /// At the first key.
    #[default]
    Beginning,
    /// Start after this key in byte order; the key need not exist. Common prefixes are computed
    /// from the keys that follow. Stores differ on whether they return the common prefix that
    /// contains the start key (radosgw omits it).
    After(String),
    /// Resume from the continuation token of the previous page.
    Token(String),
}

/// One key of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEntry {
    /// The raw key within the mount.
    pub key: Key,
    /// The file's metadata, without attributes.
    pub status: FileStatus,
    /// The storage class, if the store reports one other than the default.
    pub storage_class: Option<String>,
}

/// One page of a listing. Entries and prefixes are each sorted in byte order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListPage {
    /// Keys.
    pub entries: Vec<ListEntry>,
    /// Common prefixes, each ending with the delimiter.
    pub prefixes: Vec<String>,
    /// The token for the next page, if there is one.
    pub next: Option<String>,
}

impl ListEntry {
    /// Returns whether the store charges for reading this object, beyond the request and the
    /// transfer. A read moves an object of Intelligent-Tiering back to its dearest tier.
    pub fn charges_for_retrieval(&self) -> bool {
        const CLASSES: [&str; 9] = [
            "STANDARD_IA",
            "ONEZONE_IA",
            "INTELLIGENT_TIERING",
            "GLACIER_IR",
            "GLACIER",
            "DEEP_ARCHIVE",
            "NEARLINE",
            "COLDLINE",
            "ARCHIVE",
        ];
        self.storage_class.as_deref().is_some_and(|class| CLASSES.contains(&class))
    }
}

impl ListPage {
    /// Returns the first key or prefix.
    pub fn first(&self) -> Option<&str> {
        let prefix = self.prefixes.first().map(String::as_str);
        let entry = self.entries.first().map(|entry| entry.key.as_str());
        [prefix, entry].into_iter().flatten().min()
    }

    /// Returns the last key or prefix.
    pub fn last(&self) -> Option<&str> {
        let prefix = self.prefixes.last().map(String::as_str);
        prefix.max(self.entries.last().map(|entry| entry.key.as_str()))
    }

    /// Returns whether the page extends far enough to show if `prefix` exists: it is the last page,
    /// or continues past `prefix`.
    pub fn reaches(&self, prefix: &str) -> bool {
        self.next.is_none() || self.last().is_some_and(|last| last > prefix)
    }

    /// Returns whether no keys exist below `key/`. Returns `None` if the answer is on a later page.
    /// That can happen because other keys sort between `x` and `x/`, such as `x-1 … x-999`.
    pub fn is_leaf(&self, key: &str) -> Option<bool> {
        let below = format!("{key}/");
        let entry = self.entries.partition_point(|entry| entry.key.as_str() < below.as_str());
        let entry = self.entries.get(entry).map(|entry| entry.key.as_str());
        let prefix = self.prefixes.partition_point(|prefix| *prefix < below);
        let prefix = self.prefixes.get(prefix).map(String::as_str);
        if [entry, prefix].into_iter().flatten().any(|found| found.starts_with(&below)) {
            return Some(false);
        }
        self.reaches(&below).then_some(true)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{Random, UnixMillis, Version};

    /// Returns the first `max` keys and common prefixes from listing all of `keys`.
    fn page(keys: &BTreeSet<String>, delimiter: Option<char>, max: usize) -> ListPage {
        let rolled = |key: &String| {
            let end = delimiter.and_then(|delimiter| key.find(delimiter));
            end.map(|end| key[..=end].to_owned())
        };
        let all: BTreeSet<(String, bool)> = keys
            .iter()
            .map(|key| rolled(key).map_or_else(|| (key.clone(), true), |prefix| (prefix, false)))
            .collect();
        let next = (all.len() > max).then(String::new);
        let (entries, prefixes) = all.into_iter().take(max).partition::<Vec<_>, _>(|one| one.1);
        let status = FileStatus {
            length: 1,
            version: Version::new("v"),
            modified: UnixMillis(0),
            attributes: None,
            execute_bits: 0,
        };
        let entry = |(key, _): (String, bool)| ListEntry {
            key: Key::new(&key).expect("a legal key"),
            status: status.clone(),
            storage_class: None,
        };
        ListPage {
            entries: entries.into_iter().map(entry).collect(),
            prefixes: prefixes.into_iter().map(|(prefix, _)| prefix).collect(),
            next,
        }
    }

    /// Uses random keys of `a`, `-` and `/`, because `-` sorts before the slash and `a` after it.
    #[test]
    fn is_leaf_is_correct_whenever_it_is_conclusive() {
        let mut counts = [0, 0, 0];
        let random = Random::seeded(11);
        for round in 0..4_000 {
            let letter = || ['a', '-', '/'][usize::try_from(random.below(3)).expect("small")];
            let key = || (0..4).map(|_| letter()).collect::<String>();
            let mut keys: BTreeSet<String> = (0..8).map(|_| key()).collect();
            let short: Vec<String> = keys.iter().map(|key| key[..2].to_owned()).collect();
            keys.extend(short);
            let delimiter = (round % 2 == 0).then_some('/');
            let page = page(&keys, delimiter, 1 + round % 9);
            for entry in &page.entries {
                let key = entry.key.as_str();
                let truth = !keys.iter().any(|other| other.starts_with(&format!("{key}/")));
                let result = page.is_leaf(key);
                assert!(
                    result.is_none_or(|result| result == truth),
                    "{key:?} of {keys:?}: {result:?}"
                );
                assert!(result.is_some() || page.next.is_some());
                counts[result.map_or(2, usize::from)] += 1;
            }
        }
        assert!(counts.iter().all(|count| *count > 100), "{counts:?}");
    }
}
