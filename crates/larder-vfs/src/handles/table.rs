// SPDX-License-Identifier: Apache-2.0
//! Tables of open files and directories, indexed by handle number.
//!
//! Locking: one read-write lock guards each table, and is held only for a single lookup or update.

use std::{collections::HashMap, sync::Arc};

use larder_core::{Error, Result};
use larder_staging::mount_journal::Slot;
use parking_lot::{Mutex, RwLock};

/// Open files or directories by handle number. A handle has the number of the request that opened
/// it, so numbers are never reused.
#[derive(Debug)]
pub(crate) struct OpenTable<T> {
    open: RwLock<HashMap<u64, Arc<T>>>,
}

impl<T> Default for OpenTable<T> {
    fn default() -> Self {
        Self { open: RwLock::default() }
    }
}

impl<T> OpenTable<T> {
    pub(crate) fn insert(&self, number: u64, value: impl Into<Arc<T>>) {
        self.open.write().insert(number, value.into());
    }

    /// Returns the value with this handle number.
    ///
    /// Fails with `Invalid` if no open handle has this number, which indicates a bug in Larder or
    /// the kernel.
    pub(crate) fn get(&self, number: u64) -> Result<Arc<T>> {
        let open = self.open.read();
        open.get(&number).cloned().ok_or_else(|| Error::invalid("no such open file"))
    }

    /// Returns all values that match `predicate`.
    pub(crate) fn find(&self, predicate: impl Fn(&T) -> bool) -> Vec<Arc<T>> {
        self.open.read().values().filter(|value| predicate(value)).cloned().collect()
    }

    /// Removes and returns a value. Other references to it may still exist.
    pub(crate) fn remove(&self, number: u64) -> Option<Arc<T>> {
        self.open.write().remove(&number)
    }
}

/// The journal record of a handle. It exists from just before the open is answered until the
/// release, although tasks may refer to the handle for longer.
#[derive(Debug, Default)]
pub(crate) struct HandleSlot(Mutex<Option<Slot>>);

impl HandleSlot {
    pub(super) fn create(&self, write: impl FnOnce() -> Slot) {
        let mut slot = self.0.lock();
        *slot = Some(write());
    }

    /// Replaces the record, if there is one.
    pub(super) fn update(&self, write: impl FnOnce() -> Slot) {
        if let Some(slot) = &mut *self.0.lock() {
            *slot = write();
        }
    }

    pub(crate) fn remove(&self) {
        *self.0.lock() = None;
    }
}

impl From<Slot> for HandleSlot {
    fn from(slot: Slot) -> Self {
        Self(Mutex::new(Some(slot)))
    }
}
