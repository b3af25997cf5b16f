// SPDX-License-Identifier: Apache-2.0
//! The directories in which other nodes queue changes. No I/O; the caller supplies the time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use larder_client::directory_part;
use tokio::sync::watch;

use super::messages::{ANNOUNCEMENT_TTL, NodeDirectories};

/// Selects announced directories by a URI.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reach {
    /// The one that the URI is in.
    Parent,
    /// That, and those above it.
    Ancestors,
    /// That, and those that begin with the URI.
    Descendants,
    /// That, and those at and below the directory that the URI names.
    Tree,
}

/// Selects announcements by their age.
#[derive(Debug, Clone, Copy)]
pub(super) enum Counted {
    /// Those that have not expired at this time.
    CurrentAt(Duration),
    All,
}

/// The announcement of each node, by the URI of the directory.
#[derive(Debug, Default)]
pub(super) struct AnnouncedDirectories {
    directories: BTreeMap<String, BTreeMap<u64, Announced>>,
    /// Notified when an announcement begins or ends.
    has_changed: watch::Sender<()>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Announced {
    /// When the holder has last repeated or confirmed it, or this process has learned of it.
    heard: Duration,
    /// Whether the holder was queuing there at that time.
    is_queuing: bool,
}

impl Announced {
    pub(super) fn is_current(&self, now: Duration) -> bool {
        self.is_queuing && !self.is_due_for_review(now)
    }

    pub(super) fn is_due_for_review(&self, now: Duration) -> bool {
        self.heard + ANNOUNCEMENT_TTL <= now
    }
}

impl AnnouncedDirectories {
    pub(super) fn is_empty(&self) -> bool {
        self.directories.is_empty()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.has_changed.subscribe()
    }

    /// Records an announcement, and returns whether it is new or had expired.
    pub(super) fn insert(&mut self, node: u64, directory: &str, now: Duration) -> bool {
        let holders = self.directories.entry(directory.to_owned()).or_default();
        let earlier = holders.insert(node, Announced { heard: now, is_queuing: true });
        if earlier.is_none() {
            self.has_changed.send_replace(());
        }
        earlier.is_none_or(|it| !it.is_current(now))
    }

    /// Records an announcement that counts only for barriers, unless it is known.
    pub(super) fn insert_silent(&mut self, node: u64, directory: &str, now: Duration) {
        let holders = self.directories.entry(directory.to_owned()).or_default();
        holders.entry(node).or_insert(Announced { heard: now, is_queuing: false });
        self.has_changed.send_replace(());
    }

    /// Like [`Self::insert_silent`], for one that the holder itself has just sent.
    pub(super) fn insert_stranded(&mut self, node: u64, directory: &str, now: Duration) {
        match self.directories.get_mut(directory).and_then(|it| it.get_mut(&node)) {
            Some(known) if known.is_current(now) => {}
            Some(known) => *known = Announced { heard: now, is_queuing: false },
            None => self.insert_silent(node, directory, now),
        }
    }

    pub(super) fn remove(&mut self, node: u64, directory: &str) {
        self.remove_if_older(node, directory, Duration::MAX);
    }

    /// Ends an announcement, unless the holder has repeated it since it was `asked`.
    pub(super) fn remove_if_older(&mut self, node: u64, directory: &str, asked: Duration) {
        let Some(holders) = self.directories.get_mut(directory) else { return };
        if holders.get(&node).is_some_and(|it| it.heard < asked) {
            holders.remove(&node);
            self.has_changed.send_replace(());
        }
        if holders.is_empty() {
            self.directories.remove(directory);
        }
    }

    /// Records that the holder of an expired announcement has kept it up when it was `asked`.
    pub(super) fn record_review(&mut self, node: u64, directory: &str, asked: Duration) {
        let announced = self.directories.get_mut(directory).and_then(|it| it.get_mut(&node));
        if let Some(announced) = announced.filter(|it| it.heard < asked) {
            *announced = Announced { heard: asked, is_queuing: false };
        }
    }

    /// Ends the expired announcements of the nodes that `selects` accepts, and returns those nodes.
    pub(super) fn remove_expired(
        &mut self,
        selects: impl Fn(u64) -> bool,
        now: Duration,
    ) -> BTreeSet<u64> {
        let mut expired = self.by_node(|it| !it.is_current(now));
        expired.retain(|it| selects(it.node));
        for NodeDirectories { node, directories } in &expired {
            directories.iter().for_each(|directory| self.remove(*node, directory));
        }
        expired.iter().map(|it| it.node).collect()
    }

    /// Returns when `node` was last heard about any of `directories`.
    pub(super) fn last_heard(&self, node: u64, directories: &[String]) -> Duration {
        let announced = directories.iter().filter_map(|it| self.directories.get(it)?.get(&node));
        announced.map(|it| it.heard).max().unwrap_or_default()
    }

    /// Returns the directories of the announcements that `selects` accepts.
    pub(super) fn by_node(&self, selects: impl Fn(&Announced) -> bool) -> Vec<NodeDirectories> {
        let by_node = group_by_node(&self.directories, selects).into_iter();
        by_node.map(|(node, directories)| NodeDirectories { node, directories }).collect()
    }

    /// Returns the directories that `uri` reaches, by their holders.
    pub(super) fn select(
        &self,
        uri: &str,
        reach: Reach,
        counted: Counted,
    ) -> BTreeMap<u64, Vec<String>> {
        let get = |uri: &str| self.directories.get_key_value(uri);
        let mut found = Vec::from_iter(get(directory_part(uri)));
        match reach {
            Reach::Parent => {}
            Reach::Ancestors => {
                let above = directory_part(uri).rmatch_indices('/').skip(1);
                found.extend(above.filter_map(|(slash, _)| get(&uri[..=slash])));
            }
            Reach::Descendants | Reach::Tree => {
                let needs_slash = matches!(reach, Reach::Tree) && !uri.ends_with('/');
                let prefix = if needs_slash { format!("{uri}/") } else { uri.to_owned() };
                let following = self.directories.range(prefix.clone()..);
                let below = following.take_while(|(other, _)| other.starts_with(&prefix));
                found.extend(below.filter(|(other, _)| *other != uri));
            }
        }
        group_by_node(found, |announced| match counted {
            Counted::CurrentAt(now) => announced.is_current(now),
            Counted::All => true,
        })
    }
}

fn group_by_node<'a>(
    directories: impl IntoIterator<Item = (&'a String, &'a BTreeMap<u64, Announced>)>,
    selects: impl Fn(&Announced) -> bool,
) -> BTreeMap<u64, Vec<String>> {
    let mut selected = BTreeMap::<u64, Vec<String>>::new();
    for (directory, holders) in directories {
        for (node, _) in holders.iter().filter(|(_, it)| selects(it)) {
            selected.entry(*node).or_default().push(directory.clone());
        }
    }
    selected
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
        let select = |uri, reach| announced.select(uri, reach, Counted::All)[&1].join(" ");
        assert_eq!(select("s3://b/d/f", Reach::Parent), "s3://b/d/");
        assert_eq!(select("s3://b/d/x/f", Reach::Ancestors), "s3://b/d/ s3://b/");
        assert_eq!(select("s3://b/d/", Reach::Descendants), "s3://b/d/ s3://b/d/e/");
        assert_eq!(select("s3://b/de", Reach::Descendants), "s3://b/ s3://b/de/");
        assert_eq!(select("s3://b/d", Reach::Tree), "s3://b/ s3://b/d/ s3://b/d/e/");
        let later = Counted::CurrentAt(ANNOUNCEMENT_TTL);
        assert!(announced.select("s3://b/d/f", Reach::Parent, later).is_empty());
    }
}
