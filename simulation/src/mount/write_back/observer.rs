// SPDX-License-Identifier: Apache-2.0
//! Compares each change of the store with the states that the mount has gone through.
//!
//! - Each name goes through those states in order, and may skip some. So no file is torn, and none
//!   that was removed or replaced returns.
//! - When data is discarded or a marker arrives, the store has the earlier changes of that node.
//!   With a marker, it also has those of the other node in the marker's directory.

use std::collections::BTreeMap;

use larder_client::directory_part;

use super::program::MARKERS;
use crate::{
    cluster::NodeIndex,
    run::{Checked, brief},
};

/// The content of each file.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

#[derive(Debug)]
pub(crate) struct Observer {
    /// The states of the mount, up to that of the action in progress.
    history: Vec<Files>,
    /// The node that has brought about each of them, or `None` for another client of the store.
    authors: Vec<Option<NodeIndex>>,
    /// The author of the action in progress.
    pub(crate) author: Option<NodeIndex>,
    stored: Files,
    /// For each name, the earliest state that the store's file may be from.
    reached: BTreeMap<String, usize>,
}

impl Observer {
    pub(crate) fn new() -> Self {
        Self {
            history: vec![Files::new()],
            authors: vec![None],
            author: None,
            stored: Files::new(),
            reached: BTreeMap::new(),
        }
    }

    pub(super) fn files(&self) -> &Files {
        self.history.last().expect("the history begins with a state")
    }

    /// Records a change that the program is about to make.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut Files)) {
        let mut files = self.files().clone();
        change(&mut files);
        self.history.push(files);
        self.authors.push(self.author);
    }

    /// Checks that the store may now have `data` at `name`.
    pub(crate) fn observe(&mut self, name: &str, data: Option<Vec<u8>>) -> Checked {
        let old = self.stored.remove(name);
        self.stored.extend(data.clone().map(|it| (name.to_owned(), it)));
        if old == data {
            return Ok(());
        }
        let Some(state) = self.find_stored(name, self.reached.get(name).copied().unwrap_or(0))
        else {
            return Err(format!("{name} is torn, or has gone back to {}", brief(&data)));
        };
        self.reached.insert(name.to_owned(), state);
        let is_removal = data.is_none();
        let is_marker = !is_removal && MARKERS.contains(&name);
        let is_ordered = data.is_none_or(|new| {
            new.is_empty() || is_marker || old.is_some_and(|it| !new.starts_with(&it))
        });
        if !is_ordered || self.authors[state].is_none() {
            return Ok(());
        }
        for earlier in 1..state {
            for other in self.changed_in(earlier) {
                let is_before = self.authors[earlier] == self.authors[state]
                    || (is_marker && other.starts_with(directory_part(name)));
                // Removals run in parallel.
                let may_wait = is_removal && !self.history[earlier].contains_key(other);
                if is_before && !may_wait && self.find_stored(other, earlier).is_none() {
                    return Err(format!("the change of {name} has overtaken that of {other}"));
                }
            }
        }
        Ok(())
    }

    /// Returns whether `name` has had `data` at some time.
    pub(super) fn has_had(&self, name: &str, data: Option<&Vec<u8>>) -> bool {
        self.history.iter().any(|files| files.get(name) == data)
    }

    /// Returns the names whose change has led to a state.
    fn changed_in(&self, state: usize) -> impl Iterator<Item = &String> {
        let before = &self.history[state - 1];
        let after = &self.history[state];
        before.keys().chain(after.keys()).filter(|it| before.get(*it) != after.get(*it))
    }

    /// Checks that the store has the present state of the names that begin with `prefix`.
    pub(super) fn check_stored(&self, prefix: &str) -> Checked {
        let mut names = self.files().keys().chain(self.stored.keys());
        match names
            .find(|it| it.starts_with(prefix) && self.files().get(*it) != self.stored.get(*it))
        {
            Some(name) => Err(format!("the store lacks the last change of {name}")),
            None => Ok(()),
        }
    }

    /// Returns the first state since `start` in which `name` has what the store has.
    fn find_stored(&self, name: &str, start: usize) -> Option<usize> {
        (start..self.history.len()).find(|at| self.history[*at].get(name) == self.stored.get(name))
    }
}
