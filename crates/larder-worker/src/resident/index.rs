// SPDX-License-Identifier: Apache-2.0
//! Persists the page store's index in the metadata store. Each segment record of the page store is
//! saved as a residency record.

use std::sync::Arc;

use larder_core::Result;
use larder_meta::MetaStore;
use larder_pages::{IndexKey, RecordIndex};

/// The page store's index, backed by the metadata store.
#[derive(Debug)]
pub struct ResidencyIndex(Arc<MetaStore>);

impl ResidencyIndex {
    /// Creates an index that stores segment records in `meta`.
    pub fn new(meta: Arc<MetaStore>) -> Self {
        Self(meta)
    }
}

impl RecordIndex for ResidencyIndex {
    fn get(&self, key: &IndexKey) -> Result<Option<Vec<u8>>> {
        self.0.residency(&key.to_bytes())
    }

    fn put(&self, key: IndexKey, record: Vec<u8>) -> Result<()> {
        self.0.put_residency(key.to_bytes(), record)
    }

    fn remove(&self, key: &IndexKey) -> Result<()> {
        self.0.remove_residency(&key.to_bytes())
    }

    fn for_each(&self, visit: &mut dyn FnMut(IndexKey, &[u8]) -> Result<()>) -> Result<()> {
        self.0.for_each_residency(&mut |key, record| visit(IndexKey::from_bytes(key), record))
    }

    fn flush(&self) -> Result<()> {
        self.0.flush()
    }
}
