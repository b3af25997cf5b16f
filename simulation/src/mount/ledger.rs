// SPDX-License-Identifier: Apache-2.0
//! Accounts for every write of a race: one that was acknowledged must be in the store, under any
//! name, until it is *released*.
//!
//! Each write has unique data, so the ledger knows which writes an object holds. It releases
//! - those in an object that a node overwrites or removes, while one of that node's programs is
//!   replacing or removing that very name;
//! - those that a name held when a call began to replace or remove it;
//! - if the store ignores the conditions of removals, those that arrived between a node's check of
//!   a name and its removal, with no other request for that name in between.
//!
//! An append, a `chmod`, a link, the old name of a rename and a recovery release nothing.

use std::collections::{BTreeMap, BTreeSet};

use rustix::fs::OFlags;

use crate::{
    cluster::{NODES_MAX, NodeIndex},
    model::is_below,
    step::{Call, Content, Fd, Name},
};

/// The length of each write is a multiple of this.
pub(crate) const RECORD: usize = 64;

/// Writes, by the seeds of their content.
type Writes = BTreeSet<u64>;

/// A request that changes an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Put,
    Copy,
    Delete,
}

/// How a call has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// It has failed, and must have had no effect.
    Refused,
    /// It has failed, and may have had its effect.
    Unknown,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The first record of each write.
    records: BTreeMap<Vec<u8>, u64>,
    acknowledged: Writes,
    released: Writes,
    objects: BTreeMap<String, Writes>,
    /// The last request that took each write out of an object.
    last_removals: BTreeMap<u64, String>,
    nodes: [NodeAccount; NODES_MAX],
}

#[derive(Debug, Default)]
struct NodeAccount {
    /// The names that running calls replace (`true`) or remove.
    targets: Vec<(Name, bool)>,
    /// The running system call.
    call: Option<RunningCall>,
    /// The renames of directories that have failed, and that a restart may yet complete.
    unfinished: Vec<Call>,
    /// What the target of the running system call held when it began.
    doomed: Writes,
    files: BTreeMap<Fd, OpenFile>,
    /// What a name held at its check, if the check was the node's last request for the name.
    checks: BTreeMap<String, Writes>,
}

#[derive(Debug)]
struct RunningCall {
    call: Call,
    /// The calls that may take effect while it runs. Its inodes follow their renames.
    rivals: Vec<Call>,
    /// The names that its node has written or removed meanwhile.
    changed: BTreeSet<String>,
}

/// A descriptor that is open for writing.
#[derive(Debug, Default)]
struct OpenFile {
    /// The names that it may have by now, and whether its save replaces them.
    names: BTreeMap<String, bool>,
    unsaved: Writes,
    /// Whether a call on its node may have removed or replaced its name.
    is_unlinked: bool,
}

impl Ledger {
    /// Describes an acknowledged write that is lost.
    pub(crate) fn lost(&self) -> Option<String> {
        let is_stored = |write: &u64| self.objects.values().any(|it| it.contains(write));
        let lost = self.acknowledged.difference(&self.released).find(|write| !is_stored(write))?;
        let cause = self.last_removals.get(lost).map_or("it was never stored", String::as_str);
        Some(format!("the acknowledged Content(_, {lost}) is lost: {cause}"))
    }

    pub(crate) fn on_check(&mut self, node: NodeIndex, name: &str) {
        let seen = self.held_by(name);
        self.nodes[node].checks.insert(name.to_owned(), seen);
    }

    /// Records that `node` has made a request for `name` that is no check.
    pub(crate) fn on_request(&mut self, node: NodeIndex, name: &str) {
        self.nodes[node].checks.remove(name);
    }

    /// Records that a request of `node` has left `data` at `name`.
    pub(crate) fn on_change(
        &mut self,
        node: NodeIndex,
        change: Change,
        name: &str,
        data: &[u8],
        is_unguarded: bool,
    ) {
        let old = self.store(name, data);
        let account = &mut self.nodes[node];
        if let Some(running) = &mut account.call {
            running.changed.insert(name.to_owned());
        }
        let replaces = change != Change::Delete;
        let is_meant = account.targets.contains(&(name, replaces))
            || account.call.as_ref().is_some_and(|it| it.has_target(name, replaces))
            || (replaces && account.files.values().any(|it| it.names.get(name) == Some(&true)));
        let gone = &old - &self.objects[name];
        self.last_removals
            .extend(gone.iter().map(|it| (*it, format!("n{node} {change:?} {name}"))));
        if is_meant {
            self.released.extend(gone);
        } else if let Some(seen) = account.checks.get(name).filter(|_| is_unguarded) {
            self.released.extend(&gone - seen);
        }
    }

    /// Records that a writer outside the cluster has replaced or removed `name`.
    pub(crate) fn on_direct_change(&mut self, name: &str, content: Option<Content>) {
        self.acknowledged.extend(content.map(|it| it.seed));
        if let Some(content) = content {
            self.register(content);
        }
        let old = self.store(name, &content.map(Content::bytes).unwrap_or_default());
        self.released.extend(old);
    }

    /// Records that the client of `node` begins to replace or remove `name`.
    pub(crate) fn begin_request(&mut self, node: NodeIndex, name: Name, content: Option<Content>) {
        if let Some(content) = content {
            self.register(content);
        }
        self.nodes[node].targets.push((name, content.is_some()));
    }

    pub(crate) fn end_request(
        &mut self,
        node: NodeIndex,
        name: Name,
        content: Option<Content>,
        outcome: Outcome,
    ) {
        self.nodes[node].drop_target(name, content.is_some());
        self.acknowledged.extend(content.filter(|_| outcome == Outcome::Done).map(|it| it.seed));
    }

    /// Records that a program on `node` begins a system call.
    pub(crate) fn begin_call(&mut self, node: NodeIndex, call: Call) {
        if let Call::Write(_, _, content) = call {
            self.register(content);
        }
        let doomed = target_of(call).map(|(name, _)| self.held_by(name)).unwrap_or_default();
        let mut rivals = self.nodes[node].unfinished.clone();
        for other in self.nodes.iter_mut().flat_map(|it| &mut it.call) {
            other.rivals.push(call);
            rivals.push(other.call);
        }
        let account = &mut self.nodes[node];
        account.call = Some(RunningCall { call, rivals, changed: BTreeSet::new() });
        account.checks.clear();
        account.targets.extend(target_of(call));
        account.doomed = doomed;
    }

    pub(crate) fn end_call(&mut self, node: NodeIndex, call: Call, outcome: Outcome) {
        let account = &mut self.nodes[node];
        let ended = account.call.take().expect("only a call that has begun ends");
        if let Some((name, replaces)) = target_of(call) {
            account.drop_target(name, replaces);
        }
        if outcome != Outcome::Refused {
            self.released.append(&mut account.doomed);
            account.follow_target(call);
            for (at, account) in self.nodes.iter_mut().enumerate() {
                account.follow_rename(&ended, at == node);
            }
        }
        let account = &mut self.nodes[node];
        match (call, outcome) {
            (Call::Open(fd, name, flags), Outcome::Done) => {
                let names = ended.names_of(name).into_iter();
                let names = names.map(|it| (it, flags.contains(OFlags::TRUNC))).collect();
                account.files.insert(fd, OpenFile { names, ..OpenFile::default() });
                // An upload after a failure replaces the version that was opened.
                if flags.contains(OFlags::TRUNC) {
                    self.released.extend(self.held_by(name));
                }
            }
            (Call::Rename { from, .. }, Outcome::Unknown)
                if self.objects.keys().any(|it| is_below(it, from)) =>
            {
                account.unfinished.push(call);
            }
            (Call::Write(fd, _, content), Outcome::Done) => {
                account.files.entry(fd).or_default().unsaved.insert(content.seed);
            }
            (Call::Sync(fd) | Call::Close(fd), Outcome::Done) => {
                if let Some(file) = account.files.get_mut(&fd).filter(|it| !it.is_unlinked) {
                    self.acknowledged.append(&mut file.unsaved);
                }
            }
            _ => {}
        }
        if let Call::Close(fd) = call {
            self.nodes[node].files.remove(&fd);
        }
    }

    /// Records that the descriptors on `node` are gone with its mount.
    pub(crate) fn on_unmount(&mut self, node: NodeIndex) {
        self.nodes[node].files.clear();
    }

    fn register(&mut self, content: Content) {
        self.records.insert(Content::new(RECORD, content.seed).bytes(), content.seed);
    }

    fn held_by(&self, name: &str) -> Writes {
        self.objects.get(name).cloned().unwrap_or_default()
    }

    /// Returns what `name` held before.
    fn store(&mut self, name: &str, data: &[u8]) -> Writes {
        let writes = data.chunks(RECORD).filter_map(|it| self.records.get(it)).copied().collect();
        self.objects.insert(name.to_owned(), writes).unwrap_or_default()
    }
}

impl NodeAccount {
    fn drop_target(&mut self, name: Name, replaces: bool) {
        let at = self.targets.iter().position(|it| *it == (name, replaces));
        self.targets.remove(at.expect("only a call that has begun ends"));
    }

    /// Applies a call that replaces or removes a name to the open files of its node.
    fn follow_target(&mut self, call: Call) {
        for file in self.files.values_mut() {
            let is_target = target_of(call).is_some_and(|(name, _)| file.names.contains_key(name));
            match call {
                Call::Open(_, name, _) if is_target => {
                    file.unsaved.clear();
                    file.names.insert(name.to_owned(), true);
                }
                _ => file.is_unlinked |= is_target,
            }
        }
    }

    /// Applies a rename on any node to the open files. They keep their old names too, because a
    /// name may have led to another writer's file.
    fn follow_rename(&mut self, rename: &RunningCall, is_own: bool) {
        let Call::Rename { from, to, replaces, .. } = rename.call else { return };
        for file in self.files.values_mut() {
            for (name, is_replaced) in file.names.clone() {
                let Some(new) = renamed(&name, rename.call) else { continue };
                // Until the store has the file at its new name, only the rename's flag counts.
                let is_replaced = match name == from && is_own {
                    true => replaces || (is_replaced && rename.changed.contains(to)),
                    false => is_replaced,
                };
                for new in rename.names_of(&new) {
                    *file.names.entry(new).or_default() |= is_replaced;
                }
            }
        }
    }
}

impl RunningCall {
    /// Returns the names that the path `name` of this call may stand for by now.
    fn names_of(&self, name: &str) -> Vec<String> {
        let mut names = vec![name.to_owned()];
        for rival in &self.rivals {
            names.extend(names.clone().iter().filter_map(|it| renamed(it, *rival)));
        }
        names
    }

    /// Returns whether the call's target has become `name` by the rename of its directory.
    fn has_target(&self, name: &str, replaces: bool) -> bool {
        let Some((target, _)) =
            target_of(self.call).filter(|(_, is_replaced)| *is_replaced == replaces)
        else {
            return false;
        };
        let Some((directory, file)) = target.rsplit_once('/') else { return false };
        self.names_of(directory).iter().any(|it| format!("{it}/{file}") == name)
    }
}

/// Returns the new name that `call` gives to `name`, if it renames that or its directory.
fn renamed(name: &str, call: Call) -> Option<String> {
    let Call::Rename { from, to, .. } = call else { return None };
    (name == from || is_below(name, from)).then(|| format!("{to}{}", &name[from.len()..]))
}

/// Returns the name that `call` replaces (`true`) or removes.
fn target_of(call: Call) -> Option<(Name, bool)> {
    match call {
        Call::Open(_, name, flags) if flags.contains(OFlags::TRUNC) => Some((name, true)),
        Call::Rename { from, to, replaces: true, .. } if from != to => Some((to, true)),
        Call::Unlink(name) => Some((name, false)),
        _ => None,
    }
}
