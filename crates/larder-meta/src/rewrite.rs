// SPDX-License-Identifier: Apache-2.0
//! Rewrites the LMDB file so that no trace of deleted records remains.
//!
//! LMDB leaves deleted data in free pages, in gaps within live pages, in branch page keys and in
//! reused page buffers. Even LMDB's compacting copy retains some of that data, so this module
//! inserts the records one by one into a new file.
//!
//! Reads and writes continue during the copy. Writes block only at the end, while the keys modified
//! in the meantime are copied again. A crash leaves either the old file or the new one.

use std::{
    fs::{self, File},
    ops::Bound,
    path::Path,
};

use heed::PutFlags;

use crate::{
    database::{Database, DirtyKeys, LmdbTrees, read_ahead},
    directory::{DATA, MetaDirectory},
    environment,
    overlay::MetaTable,
};

/// Number of records copied per transaction.
const STEP: usize = 65_536;

impl Database {
    /// Rewrites the database file. Must not be called concurrently.
    pub(crate) fn rewrite(&self, directory: &MetaDirectory) -> heed::Result<()> {
        let _guard = self.crash_marker.enter();
        directory.remove_quarantined()?;
        let temporary = directory.create_rewrite_directory()?;
        *self.writing.lock() = Some(DirtyKeys::new());
        let replaced = self.replace_from(&temporary, directory);
        *self.writing.lock() = None;
        directory.remove_rewrite_directories();
        replaced
    }

    fn replace_from(&self, temporary: &Path, directory: &MetaDirectory) -> heed::Result<()> {
        let map_bytes = self.trees().env.info().map_size;
        let env = environment::open(temporary, map_bytes, read_ahead(directory.data_bytes()))?;
        let mut new = LmdbTrees::create::<heed::Error>(env, |_| Ok(()))?;
        for table in [MetaTable::Statuses, MetaTable::Residency] {
            let mut start = Some(Bound::Unbounded);
            while let Some(from) = start {
                start = copy_step(&self.trees(), &new, table, &from)?.map(Bound::Excluded);
            }
        }
        let mut writing = self.writing.lock();
        copy_changes(&self.trees(), &new, writing.take().unwrap_or_default())?;
        fs::rename(temporary.join(DATA), directory.data())?;
        std::mem::swap(&mut *self.trees.write(), &mut new);
        Ok(File::open(directory.path())?.sync_all()?)
    }
}

/// Copies the next chunk of `table`. Returns its last key, or `None` at the end of the table.
fn copy_step(
    old: &LmdbTrees,
    new: &LmdbTrees,
    table: MetaTable,
    start: &Bound<Vec<u8>>,
) -> heed::Result<Option<Vec<u8>>> {
    let reading = old.env.read_txn()?;
    let mut writing = new.env.write_txn()?;
    let range = (start.as_ref().map(Vec::as_slice), Bound::Unbounded);
    let mut last = None;
    for (count, entry) in (1..=STEP).zip(old.tree(table).range(&reading, &range)?) {
        let (key, record) = entry?;
        new.tree(table).put_with_flags(&mut writing, PutFlags::APPEND, key, record)?;
        last = (count == STEP).then(|| key.to_vec());
    }
    writing.commit()?;
    Ok(last)
}

/// Copies the keys that were modified during the rewrite, and the header tree.
fn copy_changes(old: &LmdbTrees, new: &LmdbTrees, dirty: DirtyKeys) -> heed::Result<()> {
    let reading = old.env.read_txn()?;
    let mut writing = new.env.write_txn()?;
    for (table, key) in dirty {
        match old.tree(table).get(&reading, &key)? {
            Some(record) => new.tree(table).put(&mut writing, &key, record)?,
            None => _ = new.tree(table).delete(&mut writing, &key)?,
        }
    }
    for entry in old.about.iter(&reading)? {
        let (key, value) = entry?;
        new.about.put(&mut writing, key, value)?;
    }
    writing.commit()
}
