// SPDX-License-Identifier: Apache-2.0
//! An index that is kept only in memory.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use larder_core::Result;

use super::{IndexKey, RecordIndex};

#[derive(Debug, Default)]
pub(crate) struct MemoryIndex(Mutex<BTreeMap<IndexKey, Vec<u8>>>);

impl MemoryIndex {
    /// Creates an empty index.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    fn map(&self) -> std::sync::MutexGuard<'_, BTreeMap<IndexKey, Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RecordIndex for MemoryIndex {
    fn get(&self, key: &IndexKey) -> Result<Option<Vec<u8>>> {
        Ok(self.map().get(key).cloned())
    }

    fn put(&self, key: IndexKey, record: Vec<u8>) -> Result<()> {
        self.map().insert(key, record);
        Ok(())
    }

    fn remove(&self, key: &IndexKey) -> Result<()> {
        self.map().remove(key);
        Ok(())
    }

    fn for_each(&self, visit: &mut dyn FnMut(IndexKey, &[u8]) -> Result<()>) -> Result<()> {
        for (key, record) in self.map().iter() {
            visit(*key, record)?;
        }
        Ok(())
    }

    fn flush(&self) -> Result<()> {
        Ok(())
    }
}
