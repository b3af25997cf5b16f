// SPDX-License-Identifier: Apache-2.0
//! The directories in which other nodes queue changes. No I/O; the caller supplies the time.

use std::{collections::BTreeMap, time::Duration};

use larder_client::directory_part;

use super::messages::ANNOUNCEMENT_TTL;

/// Selects announced directories by a URI.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reach {
    /// The one that the URI is in.
    Parent,
    /// That, and those above it.
    Ancestors,
    /// That, and those that begin with the URI.
    Descendants,
}

/// When the announcement of each node expires, by the URI of the directory.
#[derive(Debug, Default)]
pub(super) struct AnnouncedDirectories(BTreeMap<String, BTreeMap<u64, Duration>>);

impl AnnouncedDirectories {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records an announcement, and returns whether it is new.
    pub(super) fn insert(&mut self, node: u64, directory: &str, now: Duration) -> bool {
        let holders = self.0.entry(directory.to_owned()).or_default();
        holders.insert(node, now + ANNOUNCEMENT_TTL).is_none_or(|expiry| expiry <= now)
    }

    pub(super) fn remove(&mut self, node: u64, directory: &str) {
        let Some(holders) = self.0.get_mut(directory) else { return };
        holders.remove(&node);
        if holders.is_empty() {
            self.0.remove(directory);
        }
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.0.retain(|_, holders| {
            holders.retain(|_, expiry| now < *expiry);
            !holders.is_empty()
        });
    }

    /// Returns the directories that `uri` reaches, by their holders.
    pub(super) fn select(
        &self,
        uri: &str,
        reach: Reach,
        now: Duration,
    ) -> BTreeMap<u64, Vec<String>> {
        let mut found = Vec::from_iter(self.0.get_key_value(directory_part(uri)));
        match reach {
            Reach::Parent => {}
            Reach::Ancestors => {
                let above = directory_part(uri).rmatch_indices('/').skip(1);
                found.extend(above.filter_map(|(slash, _)| self.0.get_key_value(&uri[..=slash])));
            }
            Reach::Descendants => {
                let following = self.0.range(uri.to_owned()..);
                let below = following.take_while(|(other, _)| other.starts_with(uri));
                found.extend(below.filter(|(other, _)| *other != uri));
            }
        }
        let mut selected = BTreeMap::<u64, Vec<String>>::new();
        for (directory, holders) in found {
            for (node, _) in holders.iter().filter(|(_, expiry)| now < **expiry) {
                selected.entry(*node).or_default().push(directory.clone());
            }
        }
        selected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_reaches_the_directories_that_can_change_what_it_names() {
        let mut announced = AnnouncedDirectories::default();
        for directory in ["s3://b/", "s3://b/d/", "s3://b/d/e/", "s3://b/de/"] {
            announced.insert(1, directory, Duration::ZERO);
        }
        let select = |uri, reach| announced.select(uri, reach, Duration::ZERO)[&1].join(" ");
        assert_eq!(select("s3://b/d/f", Reach::Parent), "s3://b/d/");
        assert_eq!(select("s3://b/d/x/f", Reach::Ancestors), "s3://b/d/ s3://b/");
        assert_eq!(select("s3://b/d/", Reach::Descendants), "s3://b/d/ s3://b/d/e/");
        assert_eq!(select("s3://b/de", Reach::Descendants), "s3://b/ s3://b/de/");
        assert!(announced.select("s3://b/d/f", Reach::Parent, ANNOUNCEMENT_TTL).is_empty());
    }
}
