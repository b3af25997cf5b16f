// SPDX-License-Identifier: Apache-2.0
//! Tables of open files and directories, indexed by FUSE file handle.
//!
//! Locking: one read-write lock guards each table, and is held only for a single lookup or update.

use std::{
    collections::HashMap,
    sync::{Arc, PoisonError, RwLock},
};

use larder_core::{Error, Result};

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
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        open.insert(number, value.into());
    }

    /// Returns the value with this handle number.
    ///
    /// # Errors
    /// `Invalid` if no open handle has this number, which indicates a bug in Larder or the kernel.
    pub(crate) fn get(&self, number: u64) -> Result<Arc<T>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.get(&number).cloned().ok_or_else(|| Error::invalid("no such open file"))
    }

    /// Returns all values that match `predicate`.
    pub(crate) fn find(&self, predicate: impl Fn(&T) -> bool) -> Vec<Arc<T>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.values().filter(|value| predicate(value)).cloned().collect()
    }

    /// Removes and returns a value. Other references to it may still exist.
    pub(crate) fn remove(&self, number: u64) -> Option<Arc<T>> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        open.remove(&number)
    }
}
