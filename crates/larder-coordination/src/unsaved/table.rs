// SPDX-License-Identifier: Apache-2.0
//! The lists of the other nodes. No I/O; the caller supplies the time.
//!
//! Lists may arrive late, twice and by several ways. So each URI keeps the revision that has last
//! listed it, and only a complete list that is not older takes it away.
//!
//! A list has *expired* if its holder does not respond, and has not confirmed it for [`LIST_TTL`].
//! Readers and writers pass over such a list. Barriers do not, because the silent node may have the
//! only copy of a file.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

use larder_client::directory_part;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::messages::{ANYWHERE, List, ListKind, ListsReply, Revision};

pub(super) const LIST_TTL: Duration = Duration::from_secs(6);
/// The size of the URIs at which a reply with open files ends. The next one continues.
const REPLY_BYTES_MAX: usize = 1 << 20;
const KINDS: [ListKind; 3] = [ListKind::OpenFiles, ListKind::Queues, ListKind::Stranded];
const DIRECTORY_KINDS: [ListKind; 2] = [ListKind::Queues, ListKind::Stranded];

/// The URIs of directories, by their holders.
pub(super) type Holdings = BTreeMap<u64, BTreeSet<String>>;

/// The directories in which one node may have changes that the store lacks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeDirectories {
    /// The id of that node.
    pub node: u64,
    pub(super) directories: BTreeSet<String>,
}

/// Selects listed directories by a URI.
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

#[derive(Debug)]
pub(super) struct ListTable {
    /// This node. As the arbiter it keeps its own open files here too, but only to pass them on.
    node: u64,
    /// By [`ListKind`].
    kinds: [KindTable; KINDS.len()],
    /// The holders that did not respond when they were last called or checked.
    silent: BTreeSet<u64>,
    /// Counts the changes of this table.
    position: Revision,
    /// How far this table has followed that of the arbiter.
    followed: Option<Revision>,
    directories_changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct KindTable {
    lists: BTreeMap<u64, KnownList>,
    /// The other nodes that list each URI.
    holders: BTreeMap<String, BTreeSet<u64>>,
}

#[derive(Debug, Default)]
struct KnownList {
    uris: BTreeMap<String, Revision>,
    /// The revision of the last complete list. Older lists are ignored.
    revision: Revision,
    /// When the holder has last confirmed it.
    heard: Duration,
    /// The table's position at its last change.
    changed: u64,
}

/// What a list has changed in the table.
#[derive(Debug, Default)]
struct Difference {
    added: BTreeSet<String>,
    removed: BTreeSet<String>,
}

impl ListTable {
    pub(super) fn new(node: u64, process: u64) -> Self {
        Self {
            node,
            kinds: Default::default(),
            silent: BTreeSet::new(),
            position: Revision { process, number: 0 },
            followed: None,
            directories_changed: watch::Sender::default(),
        }
    }

    /// Takes in the lists of one message. Returns the URIs at which the cache of a kernel would now
    /// hide another node's data.
    pub(super) fn apply(&mut self, sender: u64, lists: Vec<List>, now: Duration) -> Vec<String> {
        let mut appeared = self.set_responding(sender, true, now);
        let knows_stranded = lists.iter().any(|it| it.kind == ListKind::Stranded && it.is_complete);
        for list in lists {
            if list.holder == self.node {
                if sender == self.node {
                    self.record(&list, true, now);
                }
                continue;
            }
            let is_firsthand = list.holder == sender;
            let Difference { added, removed } = self.record(&list, is_firsthand, now);
            // The holder can't tell whether the last change of that queue was stored.
            if list.kind == ListKind::Queues && !knows_stranded && !removed.is_empty() {
                let kept = List::partial(list.holder, ListKind::Stranded, list.revision, removed);
                self.record(&kept, is_firsthand, now);
            }
            match list.kind {
                ListKind::Stranded => {}
                // The holder is about to queue there, even if its last queue is still listed.
                ListKind::Queues if is_firsthand && !list.is_complete => appeared.extend(list.uris),
                ListKind::Queues | ListKind::OpenFiles => appeared.extend(added),
            }
        }
        appeared
    }

    /// Makes barriers ask for directories that a previous process knew of.
    pub(super) fn restore(&mut self, known: Vec<NodeDirectories>, now: Duration) {
        for NodeDirectories { node, directories } in known {
            if node != self.node {
                let kind = ListKind::Stranded;
                let list = List::partial(node, kind, Revision::default(), directories);
                self.record(&list, false, now);
            }
        }
        self.directories_changed.send_replace(());
    }

    /// Records whether `node` responds. Returns the URIs that readers no longer pass over.
    pub(super) fn set_responding(
        &mut self,
        node: u64,
        is_responding: bool,
        now: Duration,
    ) -> Vec<String> {
        if !is_responding {
            self.silent.insert(node);
            return Vec::new();
        }
        let kinds = [ListKind::OpenFiles, ListKind::Queues].into_iter();
        let expired = kinds.filter(|kind| self.has_expired(*kind, node, now));
        let revived = expired.flat_map(|kind| self.of(kind).lists[&node].uris.keys().cloned());
        let revived = revived.collect();
        self.silent.remove(&node);
        revived
    }

    /// Ends the expired lists of the holders that `selects` accepts, and returns those holders.
    pub(super) fn remove_expired(
        &mut self,
        selects: impl Fn(u64) -> bool,
        now: Duration,
    ) -> BTreeSet<u64> {
        let mut removed = BTreeSet::new();
        for holder in self.silent.clone().into_iter().filter(|it| selects(*it)) {
            for kind in KINDS {
                if self.has_expired(kind, holder, now) {
                    self.clear(kind, holder);
                    self.kinds[kind as usize].lists.remove(&holder);
                    removed.insert(holder);
                }
            }
        }
        let holders = self.holders();
        self.silent.retain(|it| holders.contains(it));
        removed
    }

    /// Returns the other nodes of which a list is known, even an empty one.
    pub(super) fn holders(&self) -> BTreeSet<u64> {
        let all = self.kinds.iter().flat_map(|it| it.lists.keys().copied());
        all.filter(|it| *it != self.node).collect()
    }

    pub(super) fn has_open_files(&self) -> bool {
        !self.of(ListKind::OpenFiles).holders.is_empty()
    }

    pub(super) fn has_directories(&self) -> bool {
        DIRECTORY_KINDS.iter().any(|kind| !self.of(*kind).holders.is_empty())
    }

    /// Returns the nodes that list the open file `uri`, or one directly in that directory.
    pub(super) fn file_holders(&self, uri: &str, now: Duration) -> BTreeSet<u64> {
        let files = self.of(ListKind::OpenFiles);
        let found: Vec<_> = match uri.ends_with('/') {
            true => files.below(uri).filter(|(file, _)| directory_part(file) == uri).collect(),
            false => Vec::from_iter(files.holders.get_key_value(uri)),
        };
        let holders = found.into_iter().flat_map(|(_, holders)| holders).copied();
        holders.filter(|it| !self.has_expired(ListKind::OpenFiles, *it, now)).collect()
    }

    /// Returns the queues that a reader or a writer of `uri` must recall.
    pub(super) fn queues_at(&self, uri: &str, reach: Reach, now: Duration) -> Holdings {
        let mut found = by_holder(self.of(ListKind::Queues).select(uri, reach));
        found.retain(|holder, _| !self.has_expired(ListKind::Queues, *holder, now));
        found
    }

    /// Returns the directories that a barrier at `uri` must ask for.
    pub(super) fn under_barrier(&self, uri: &str) -> Holdings {
        let found = DIRECTORY_KINDS.iter().flat_map(|it| self.of(*it).select(uri, Reach::Tree));
        by_holder(found.chain(self.of(ListKind::Stranded).holders.get_key_value(ANYWHERE)))
    }

    /// Returns all directories that barriers ask for.
    pub(super) fn directories(&self) -> Vec<NodeDirectories> {
        let all = by_holder(DIRECTORY_KINDS.iter().flat_map(|it| &self.of(*it).holders));
        all.into_iter().map(|(node, directories)| NodeDirectories { node, directories }).collect()
    }

    /// Returns a receiver that is notified when [`Self::directories`] changes.
    pub(super) fn watch_directories(&self) -> watch::Receiver<()> {
        self.directories_changed.subscribe()
    }

    /// Returns when `holder` has last confirmed its directories.
    pub(super) fn last_heard(&self, holder: u64) -> Duration {
        let lists = DIRECTORY_KINDS.iter().filter_map(|it| self.of(*it).lists.get(&holder));
        lists.map(|it| it.heard).max().unwrap_or_default()
    }

    /// Returns the holders that respond, but no longer repeat the directories that are listed here.
    pub(super) fn due_for_review(&self, now: Duration) -> BTreeSet<u64> {
        let lists = DIRECTORY_KINDS.iter().flat_map(|it| &self.of(*it).lists);
        let due = lists.filter(|(_, list)| !list.uris.is_empty() && list.is_unconfirmed(now));
        due.map(|(holder, _)| *holder).filter(|it| !self.silent.contains(it)).collect()
    }

    /// Returns the directories of all holders, for a third node. Only a holder can take one away.
    pub(super) fn relay_directories(&self, now: Duration) -> Vec<List> {
        let lists_of = |kind: ListKind| {
            let lists = self.of(kind).lists.iter().filter(|(_, list)| !list.uris.is_empty());
            lists.map(move |(holder, list)| list.relay(*holder, kind, now))
        };
        DIRECTORY_KINDS.into_iter().flat_map(lists_of).collect()
    }

    /// Returns the open files of the nodes other than `asker` that have changed after `known`.
    pub(super) fn relay_files(
        &self,
        asker: u64,
        known: Option<Revision>,
        now: Duration,
    ) -> ListsReply {
        let mut position = self.position;
        let known = known.filter(|it| it.process == position.process).map_or(0, |it| it.number);
        let all = self.of(ListKind::OpenFiles).lists.iter();
        let mut due: Vec<_> =
            all.filter(|(it, list)| **it != asker && list.changed > known).collect();
        due.sort_by_key(|(_, list)| list.changed);
        let mut lists = Vec::new();
        let mut bytes = 0;
        for (holder, list) in due {
            if bytes >= REPLY_BYTES_MAX {
                position.number = list.changed - 1;
                break;
            }
            bytes += list.uris.keys().map(String::len).sum::<usize>();
            lists.push(list.relay(*holder, ListKind::OpenFiles, now).complete_if(true));
        }
        ListsReply { lists, position: Some(position) }
    }

    pub(super) fn followed(&self) -> Option<Revision> {
        self.followed
    }

    /// Records the position of an arbiter's reply, before its lists are applied. A new arbiter
    /// never hears of the files that were saved before its time, so all earlier ones are forgotten.
    pub(super) fn follow(&mut self, position: Revision) {
        let earlier = self.followed.replace(position);
        let is_known = |it: Revision| it.process == position.process;
        if !is_known(self.position) && !earlier.is_some_and(is_known) {
            let holders = Vec::from_iter(self.of(ListKind::OpenFiles).lists.keys().copied());
            holders.into_iter().for_each(|holder| self.clear(ListKind::OpenFiles, holder));
        }
    }

    fn has_expired(&self, kind: ListKind, holder: u64, now: Duration) -> bool {
        self.silent.contains(&holder)
            && self.of(kind).lists.get(&holder).is_some_and(|it| it.is_unconfirmed(now))
    }

    fn clear(&mut self, kind: ListKind, holder: u64) {
        let empty = List::partial(holder, kind, Revision::default(), BTreeSet::new());
        self.record(&empty.complete_if(true), false, Duration::ZERO);
    }

    fn record(&mut self, list: &List, is_firsthand: bool, now: Duration) -> Difference {
        let KindTable { lists, holders } = &mut self.kinds[list.kind as usize];
        if list.uris.is_empty() && !lists.contains_key(&list.holder) {
            return Difference::default();
        }
        let known = lists.entry(list.holder).or_default();
        known.heard = known.heard.max(now.saturating_sub(list.age));
        let process = known.revision.process;
        let difference = known.merge(list, is_firsthand);
        let Difference { added, removed } = &difference;
        let has_changed = !added.is_empty() || !removed.is_empty();
        // Other nodes may have dropped the list of the holder's previous process.
        if has_changed || process != known.revision.process {
            self.position.number += 1;
            known.changed = self.position.number;
        }
        if has_changed && list.kind != ListKind::OpenFiles {
            self.directories_changed.send_replace(());
        }
        if list.holder == self.node {
            return difference;
        }
        for uri in added {
            holders.entry(uri.clone()).or_default().insert(list.holder);
        }
        for uri in removed {
            if holders.get_mut(uri).is_some_and(|it| it.remove(&list.holder) && it.is_empty()) {
                holders.remove(uri);
            }
        }
        difference
    }

    fn of(&self, kind: ListKind) -> &KindTable {
        &self.kinds[kind as usize]
    }
}

impl KindTable {
    fn select(&self, uri: &str, reach: Reach) -> Vec<(&String, &BTreeSet<u64>)> {
        let get = |uri: &str| self.holders.get_key_value(uri);
        let mut found = Vec::from_iter(get(directory_part(uri)));
        match reach {
            Reach::Parent => {}
            Reach::Ancestors => {
                let above = directory_part(uri).rmatch_indices('/').skip(1);
                found.extend(above.filter_map(|(slash, _)| get(&uri[..=slash])));
            }
            Reach::Tree if !uri.ends_with('/') => found.extend(self.below(&format!("{uri}/"))),
            Reach::Descendants | Reach::Tree => found.extend(self.below(uri)),
        }
        found
    }

    fn below<'a>(&'a self, prefix: &str) -> impl Iterator<Item = (&'a String, &'a BTreeSet<u64>)> {
        let following = self.holders.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        following.take_while(move |(uri, _)| uri.starts_with(prefix))
    }
}

impl KnownList {
    fn is_unconfirmed(&self, now: Duration) -> bool {
        self.heard + LIST_TTL <= now
    }

    fn merge(&mut self, list: &List, is_firsthand: bool) -> Difference {
        let mut difference = Difference::default();
        if self.revision.is_after(list.revision) {
            return difference;
        }
        for uri in &list.uris {
            match self.uris.get_mut(uri) {
                Some(listed) if is_firsthand && !listed.is_after(list.revision) => {
                    *listed = list.revision;
                }
                Some(_) => {}
                None => {
                    self.uris.insert(uri.clone(), list.revision);
                    difference.added.insert(uri.clone());
                }
            }
        }
        if list.is_complete {
            self.revision = list.revision;
            let has_ended = |uri: &String, listed: &mut Revision| {
                !list.uris.contains(uri) && !listed.is_after(list.revision)
            };
            difference.removed.extend(self.uris.extract_if(.., has_ended).map(|(uri, _)| uri));
        }
        difference
    }

    fn relay(&self, holder: u64, kind: ListKind, now: Duration) -> List {
        let list = List::partial(holder, kind, self.revision, self.uris.keys().cloned().collect());
        List { age: now.saturating_sub(self.heard), ..list }
    }
}

fn by_holder<'a>(found: impl IntoIterator<Item = (&'a String, &'a BTreeSet<u64>)>) -> Holdings {
    let mut holdings = Holdings::new();
    for (uri, holders) in found {
        for holder in holders {
            holdings.entry(*holder).or_default().insert(uri.clone());
        }
    }
    holdings
}

#[cfg(test)]
mod tests {
    use ListKind::{OpenFiles, Queues, Stranded};

    use super::*;

    const OWN: u64 = 0;
    const ARBITER: u64 = 9;
    const START: Duration = Duration::ZERO;

    fn table(node: u64) -> ListTable {
        ListTable::new(node, 100 + node)
    }

    fn partial(holder: u64, kind: ListKind, number: u64, uris: &[&str]) -> List {
        let uris = uris.iter().map(|it| (*it).to_owned()).collect();
        List::partial(holder, kind, Revision { process: 100 + holder, number }, uris)
    }

    fn files(holder: u64, number: u64, uris: &[&str]) -> Vec<List> {
        vec![partial(holder, OpenFiles, number, uris).complete_if(true)]
    }

    /// The complete lists of node 1.
    fn directories(number: u64, queues: &[&str], stranded: &[&str]) -> Vec<List> {
        let lists = [partial(1, Queues, number, queues), partial(1, Stranded, number, stranded)];
        lists.map(|it| it.complete_if(true)).into()
    }

    fn joined(holdings: Holdings) -> String {
        Vec::from_iter(holdings.into_values().flatten()).join(" ")
    }

    fn queues(table: &ListTable, now: Duration) -> String {
        joined(table.queues_at("b/", Reach::Descendants, now))
    }

    fn update(copy: &mut ListTable, arbiter: &mut ListTable) -> Vec<String> {
        arbiter.apply(copy.node, files(copy.node, 1, &["b/own"]), START);
        let reply = arbiter.relay_files(copy.node, copy.followed(), START);
        copy.follow(reply.position.unwrap());
        copy.apply(arbiter.node, reply.lists, START)
    }

    #[test]
    fn a_uri_reaches_the_directories_that_can_change_what_it_names() {
        let mut table = table(OWN);
        table.apply(1, directories(1, &["b/", "b/d/", "b/d/e/", "b/de/"], &[]), START);
        let select = |uri, reach| joined(table.queues_at(uri, reach, START));
        assert_eq!(select("b/d/f", Reach::Parent), "b/d/");
        assert_eq!(select("b/d/x/f", Reach::Ancestors), "b/ b/d/");
        assert_eq!(select("b/d/", Reach::Descendants), "b/d/ b/d/e/");
        assert_eq!(select("b/de", Reach::Descendants), "b/ b/de/");
        assert_eq!(joined(table.under_barrier("b/d")), "b/ b/d/ b/d/e/");
    }

    #[test]
    fn lists_give_the_same_table_in_any_order() {
        let messages = [
            directories(1, &["b/old/"], &[]),
            directories(2, &["b/kept/"], &[]),
            vec![partial(1, Queues, 3, &["b/new/"])],
        ];
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut table = table(OWN);
            order.into_iter().for_each(|it| _ = table.apply(1, messages[it].clone(), START));
            assert_eq!(queues(&table, START), "b/kept/ b/new/", "{order:?}");
        }
    }

    #[test]
    fn only_readers_pass_over_a_silent_holder_and_their_caches_expire_when_it_returns() {
        let mut table = table(OWN);
        let lists = [directories(1, &["b/q/"], &["b/s/"]), files(1, 1, &["b/f"])].concat();
        assert_eq!(table.apply(1, lists, START), ["b/q/", "b/f"]);
        assert_eq!(queues(&table, LIST_TTL), "b/q/");
        assert_eq!(table.due_for_review(LIST_TTL), [1].into());
        table.set_responding(1, false, START);
        assert_eq!(queues(&table, LIST_TTL / 2), "b/q/");
        assert!(table.remove_expired(|_| true, LIST_TTL / 2).is_empty());
        assert!(
            queues(&table, LIST_TTL).is_empty() && table.file_holders("b/f", LIST_TTL).is_empty()
        );
        assert_eq!(joined(table.under_barrier("b/")), "b/q/ b/s/");
        assert_eq!(table.set_responding(1, true, LIST_TTL), ["b/f", "b/q/"]);

        table.set_responding(1, false, LIST_TTL);
        assert_eq!(table.remove_expired(|_| true, LIST_TTL), [1].into());
        assert!(!table.has_directories() && !table.has_open_files() && table.holders().is_empty());
    }

    #[test]
    fn a_queue_counts_for_barriers_until_its_holder_knows_that_nothing_is_stranded() {
        let mut table = table(OWN);
        table.apply(1, directories(1, &["b/q/"], &[]), START);
        let unsure =
            vec![partial(1, Queues, 2, &[]).complete_if(true), partial(1, Stranded, 2, &[])];
        table.apply(1, unsure, START);
        assert_eq!([queues(&table, START), joined(table.under_barrier("b/"))], ["", "b/q/"]);
        table.apply(1, directories(3, &[], &[]), START);
        assert!(!table.has_directories());
    }

    #[test]
    fn a_restored_or_relayed_directory_counts_until_its_holder_ends_it() {
        let mut third = table(2);
        third.apply(1, directories(5, &["b/q/"], &[]), START);
        let mut table = table(OWN);
        let stored = r#"[{"node":1,"directories":["b/s/"]},{"node":3,"directories":[""]}]"#;
        table.restore(serde_json::from_str(stored).unwrap(), START);
        table.apply(2, third.relay_directories(LIST_TTL), LIST_TTL);
        table.set_responding(1, false, LIST_TTL);
        assert_eq!(queues(&table, LIST_TTL), "");
        assert_eq!(joined(table.under_barrier("b/")), "b/q/ b/s/ ");

        let mut restarted = directories(1, &[], &[]);
        restarted.iter_mut().for_each(|it| it.revision.process += 50);
        table.apply(1, restarted, LIST_TTL);
        assert_eq!(Vec::from_iter(table.under_barrier("other/").into_keys()), [3]);
        assert_eq!(table.directories().len(), 1);
    }

    #[test]
    fn a_copy_follows_the_open_files_of_other_nodes_through_the_arbiter() {
        let mut arbiter = table(ARBITER);
        let mut copy = table(OWN);
        arbiter.apply(1, files(1, 1, &["b/d/x", "b/d/e/y"]), START);
        arbiter.apply(3, files(3, 1, &["b/d/e/z", "b/dd"]), START);
        arbiter.apply(ARBITER, files(ARBITER, 1, &["b/d/x"]), START);
        assert_eq!(update(&mut copy, &mut arbiter).len(), 5);
        assert_eq!(copy.file_holders("b/d/x", START), [1, ARBITER].into());
        assert_eq!(copy.file_holders("b/d/", START), [1, ARBITER].into());
        assert_eq!(copy.file_holders("b/own", START), [].into());
        assert_eq!(arbiter.file_holders("b/d/x", START), [1].into());

        arbiter.apply(1, files(1, 2, &["b/d/e/y", "b/new"]), START);
        assert_eq!(update(&mut copy, &mut arbiter), ["b/new"]);
        assert_eq!(copy.file_holders("b/d/x", START), [ARBITER].into());
        arbiter.apply(1, files(1, 3, &["b/d/e/y", "b/new"]), START);
        assert!(arbiter.relay_files(OWN, copy.followed(), START).lists.is_empty());

        let mut successor = table(8);
        successor.apply(3, files(3, 2, &["b/dd"]), START);
        update(&mut copy, &mut successor);
        assert_eq!(copy.file_holders("b/", START), [3].into());
    }

    #[test]
    fn many_open_files_arrive_in_several_replies() {
        let mut arbiter = table(ARBITER);
        let mut copy = table(OWN);
        let long = format!("b/{}", "x".repeat(REPLY_BYTES_MAX / 2));
        for node in (1..=5).rev() {
            arbiter.apply(node, files(node, 1, &[&long]), START);
        }
        assert_eq!([(); 4].map(|()| update(&mut copy, &mut arbiter).len()), [2, 2, 1, 0]);
        assert_eq!(copy.file_holders(&long, START).len(), 5);
    }
}
