// SPDX-License-Identifier: Apache-2.0
//! In-memory changes that are not yet on disk. Readers check the overlay before the database.
//!
//! The overlay has two generations: `pending` accepts new changes, and `writing` is the batch that
//! the writer is committing. A change leaves the overlay only after its transaction commits. A
//! reader that checks the overlay before opening its transaction therefore always finds the change,
//! either in the overlay or in the database.

use std::{
    collections::BTreeMap,
    iter::Peekable,
    ops::{Bound, ControlFlow},
    sync::Arc,
    vec,
};

/// Which tree a record belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MetaTable {
    Statuses,
    Residency,
}

/// A pending change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PendingChange {
    Put(Vec<u8>),
    Remove,
}

/// One generation of changes.
#[derive(Debug, Default)]
pub(crate) struct OverlayGeneration {
    statuses: BTreeMap<Vec<u8>, PendingChange>,
    residency: BTreeMap<Vec<u8>, PendingChange>,
    bytes: usize,
}

/// Memory overhead of one change besides its key and record: a tree node and two vectors.
const CHANGE_BYTES: usize = 96;

impl OverlayGeneration {
    pub(crate) fn table(&self, table: MetaTable) -> &BTreeMap<Vec<u8>, PendingChange> {
        match table {
            MetaTable::Statuses => &self.statuses,
            MetaTable::Residency => &self.residency,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.statuses.len() + self.residency.len()
    }

    fn insert(&mut self, table: MetaTable, key: Vec<u8>, change: PendingChange) {
        let tree = match table {
            MetaTable::Statuses => &mut self.statuses,
            MetaTable::Residency => &mut self.residency,
        };
        let key_bytes = key.len();
        self.bytes += change.bytes();
        match tree.insert(key, change) {
            Some(replaced) => self.bytes -= replaced.bytes(),
            None => self.bytes += key_bytes + CHANGE_BYTES,
        }
    }
}

impl PendingChange {
    fn bytes(&self) -> usize {
        match self {
            Self::Put(record) => record.len(),
            Self::Remove => 0,
        }
    }
}

/// Merges a [window](Overlay::window) of changes into the first records of a scan.
pub(crate) struct ScanMerge {
    changes: Peekable<vec::IntoIter<(Vec<u8>, PendingChange)>>,
    found: Vec<(Vec<u8>, Vec<u8>)>,
    limit: usize,
}

impl ScanMerge {
    pub(crate) fn new(window: Vec<(Vec<u8>, PendingChange)>, limit: usize) -> Self {
        Self { changes: window.into_iter().peekable(), found: Vec::new(), limit }
    }

    /// Adds the database's next record, unless there are enough.
    pub(crate) fn push(&mut self, key: &[u8], record: &[u8]) -> ControlFlow<()> {
        if self.found.len() >= self.limit {
            return ControlFlow::Break(());
        }
        let mut is_changed = false;
        while let Some((changed, change)) = self.changes.next_if(|(changed, _)| **changed <= *key) {
            is_changed = changed == key;
            self.found.extend(record_of(changed, change));
        }
        if !is_changed {
            self.found.push((key.to_vec(), record.to_vec()));
        }
        ControlFlow::Continue(())
    }

    pub(crate) fn finish(mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.found.extend(self.changes.filter_map(|(key, change)| record_of(key, change)));
        self.found.truncate(self.limit);
        self.found
    }
}

fn record_of(key: Vec<u8>, change: PendingChange) -> Option<(Vec<u8>, Vec<u8>)> {
    match change {
        PendingChange::Put(record) => Some((key, record)),
        PendingChange::Remove => None,
    }
}

/// The two generations of uncommitted changes.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    pending: OverlayGeneration,
    writing: Arc<OverlayGeneration>,
}

impl Overlay {
    /// Returns the newest uncommitted change to `key`. On `None`, the caller must read the
    /// database.
    pub(crate) fn get(&self, table: MetaTable, key: &[u8]) -> Option<&PendingChange> {
        let newest = self.pending.table(table).get(key);
        newest.or_else(|| self.writing.table(table).get(key))
    }

    pub(crate) fn insert(&mut self, table: MetaTable, key: Vec<u8>, change: PendingChange) {
        self.pending.insert(table, key, change);
    }

    /// Returns the number of changes waiting for the writer.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the number of changes not known to be on disk, in both generations.
    pub(crate) fn len(&self) -> usize {
        self.pending.len() + self.writing.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.pending.bytes + self.writing.bytes
    }

    /// Moves all pending changes into the `writing` batch and returns that batch.
    pub(crate) fn take(&mut self) -> Arc<OverlayGeneration> {
        self.writing = Arc::new(std::mem::take(&mut self.pending));
        Arc::clone(&self.writing)
    }

    /// Drops the `writing` batch, once it has been committed or abandoned.
    pub(crate) fn finish_batch(&mut self) {
        self.writing = Arc::default();
    }

    /// Returns how much the uncommitted changes alter the number of metadata entries. This is an
    /// estimate, because a put that replaces an existing record also counts as a new entry.
    pub(crate) fn status_count_delta(&self) -> i64 {
        let batches = [&self.pending, &*self.writing];
        let changes = batches.iter().flat_map(|batch| batch.statuses.values());
        changes.map(|change| if *change == PendingChange::Remove { -1 } else { 1 }).sum()
    }

    /// Returns the changes whose keys begin with `prefix`, in key order from `start`. Stops once it
    /// has collected `puts` insertions, because changes to later keys cannot affect the first
    /// `puts` records of a scan.
    pub(crate) fn window(
        &self,
        table: MetaTable,
        start: Bound<&[u8]>,
        prefix: &[u8],
        puts: usize,
    ) -> Vec<(Vec<u8>, PendingChange)> {
        let range = (start, Bound::Unbounded);
        let mut newer = self.pending.table(table).range::<[u8], _>(range).peekable();
        let mut older = self.writing.table(table).range::<[u8], _>(range).peekable();
        let mut window = Vec::new();
        let mut found = 0;
        while found < puts {
            let from_older = match (newer.peek(), older.peek()) {
                (None, None) => break,
                (Some((new, _)), Some((old, _))) if new == old => {
                    older.next();
                    false
                }
                (Some((new, _)), Some((old, _))) => old < new,
                (newest, _) => newest.is_none(),
            };
            let next = if from_older { older.next() } else { newer.next() };
            let Some((key, change)) = next.filter(|(key, _)| key.starts_with(prefix)) else {
                break;
            };
            found += usize::from(*change != PendingChange::Remove);
            window.push((key.clone(), change.clone()));
        }
        window
    }
}
