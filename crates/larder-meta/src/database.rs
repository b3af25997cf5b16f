// SPDX-License-Identifier: Apache-2.0
//! The on-disk B-trees: file metadata, residency records, and a header tree (`about`) that
//! describes the database file itself.
//!
//! Read transactions are confined to one function and never span a caller's code, because an open
//! transaction prevents LMDB from reusing freed pages. Writes are serialized.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fs::OpenOptions,
    ops::{Bound, ControlFlow},
    path::Path,
};

use heed::{CommitOrAbort, Env, MdbError, RoTxn, RwTxn, types::Bytes};
use larder_core::{Error, MountName};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use crate::{
    crash_marker::CrashMarker,
    directory::MetaDirectory,
    environment::{self, ReadAhead},
    overlay::{MetaTable, PendingChange},
    runs::{self, RunHistory},
};

/// The format version of the database file. Files of any other version are not read.
const FORMAT: u32 = 1;
/// `1 / RESERVE_DIVISOR` of the memory map is reserved for deletes, which also need free pages.
const RESERVE_DIVISOR: u64 = 8;
const FORMAT_KEY: &[u8] = b"format";
const CLEAN_KEY: &[u8] = b"clean";

pub(crate) type Tree = heed::Database<'static, Bytes, Bytes>;

/// An LMDB environment and its trees.
#[derive(Debug)]
pub(crate) struct LmdbTrees {
    pub(crate) env: Env,
    pub(crate) statuses: Tree,
    pub(crate) residency: Tree,
    pub(crate) about: Tree,
}

impl LmdbTrees {
    /// Opens the trees of `env`, and creates those that are missing, if `check` accepts the
    /// format of a file that is in use.
    pub(crate) fn create<E: From<heed::Error>>(
        env: Env,
        check: impl FnOnce(Option<&[u8]>) -> Result<(), E>,
    ) -> Result<Self, E> {
        let created = env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
            let about = opener.create_database::<Bytes, Bytes>(txn, Some("about"))?;
            if !about.is_empty(txn)? {
                check(about.get(txn, FORMAT_KEY)?)?;
            }
            let statuses = opener.create_database(txn, Some("statuses"))?;
            let residency = opener.create_database(txn, Some("residency"))?;
            Ok::<_, E>(CommitOrAbort::<_, Infallible>::Commit([about, statuses, residency]))
        });
        let CommitOrAbort::Commit([about, statuses, residency]) = created?;
        Ok(Self { env, statuses, residency, about })
    }
}

/// The keys modified while the file is being rewritten.
pub(crate) type DirtyKeys = BTreeSet<(MetaTable, Vec<u8>)>;

/// The open database. Lock order: `writing`, then `trees`.
#[derive(Debug)]
pub(crate) struct Database {
    /// The open trees, which a rewrite replaces.
    pub(crate) trees: RwLock<LmdbTrees>,
    /// The write lock. During a rewrite, it also holds the keys modified since the rewrite started.
    pub(crate) writing: Mutex<Option<DirtyKeys>>,
    /// Tracks which records of earlier runs need revalidation.
    pub(crate) runs: RunHistory,
    pub(crate) crash_marker: CrashMarker,
}

/// The reason a database file could not be opened.
#[derive(Debug)]
pub(crate) enum OpenError {
    /// The file was written by a newer Larder, in this format version.
    Newer(u32),
    /// The file is corrupt or is not a database.
    Damaged(heed::Error),
    /// The file has an old format that is no longer supported.
    Outdated,
    /// Any other failure, such as an I/O error.
    Failed(heed::Error),
}

/// Whether the previous run closed the store cleanly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastRun {
    Closed,
    Crashed,
}

impl Database {
    /// Opens or creates the trees and marks them as in use.
    pub(crate) fn open(
        directory: &MetaDirectory,
        map_bytes: usize,
    ) -> Result<(Self, LastRun), OpenError> {
        let mark = CrashMarker::new(&directory.corruption_marker()).map_err(heed::Error::Io)?;
        let guard = mark.enter();
        let ahead = read_ahead(directory.data_bytes());
        let env = environment::open(directory.path(), map_bytes, ahead)?;
        extend_if_truncated(&env, &directory.data())?;
        env.clear_stale_readers()?;
        let LmdbTrees { env, statuses, residency, about } = LmdbTrees::create(env, check_format)?;
        let mut txn = env.write_txn()?;
        let fresh = about.is_empty(&txn)?;
        for tree in [statuses, residency] {
            // Read the first and last record of each tree, to detect corruption near the root at
            // startup.
            tree.first(&txn)?;
            tree.last(&txn)?;
        }
        let clean = fresh || about.get(&txn, CLEAN_KEY)? == Some(&[1]);
        about.put(&mut txn, FORMAT_KEY, &FORMAT.to_le_bytes())?;
        about.put(&mut txn, CLEAN_KEY, &[0])?;
        let last_run = if clean { LastRun::Closed } else { LastRun::Crashed };
        let past = RunHistory::begin(&about, &mut txn, last_run)?;
        txn.commit()?;
        drop(guard);
        let trees = RwLock::new(LmdbTrees { env, statuses, residency, about });
        Ok((Self { trees, writing: Mutex::default(), runs: past, crash_marker: mark }, last_run))
    }

    pub(crate) fn trees(&self) -> RwLockReadGuard<'_, LmdbTrees> {
        self.trees.read()
    }

    /// Calls `read` with the record under `key`, inside a read transaction.
    pub(crate) fn get<R>(
        &self,
        table: MetaTable,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> R,
    ) -> heed::Result<Option<R>> {
        let _guard = self.crash_marker.enter();
        let trees = self.trees();
        let txn = trees.env.read_txn()?;
        Ok(trees.tree(table).get(&txn, key)?.map(read))
    }

    /// Calls `visit` with each record from `start` on, in key order, until it returns
    /// `Break`.
    pub(crate) fn scan(
        &self,
        table: MetaTable,
        start: Bound<&[u8]>,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> heed::Result<()> {
        let _guard = self.crash_marker.enter();
        let trees = self.trees();
        let txn = trees.env.read_txn()?;
        for entry in trees.tree(table).range(&txn, &(start, Bound::Unbounded))? {
            let (key, record) = entry?;
            if visit(key, record).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of committed records in `table`.
    pub(crate) fn len(&self, table: MetaTable) -> heed::Result<u64> {
        let _guard = self.crash_marker.enter();
        let trees = self.trees();
        let txn = trees.env.read_txn()?;
        trees.tree(table).len(&txn)
    }

    /// Returns the bytes used by records and the size of the map.
    pub(crate) fn usage(&self) -> heed::Result<(u64, u64)> {
        let _guard = self.crash_marker.enter();
        let trees = self.trees();
        let txn = trees.env.read_txn()?;
        trees.usage_in(&txn)
    }

    /// Applies `changes` in synced transactions of at most `step` changes each. Puts that would use
    /// the reserved part of the map fail with `MapFull`, because deletes need free space too.
    pub(crate) fn apply(
        &self,
        table: MetaTable,
        changes: &BTreeMap<Vec<u8>, PendingChange>,
        step: usize,
    ) -> heed::Result<()> {
        let make =
            |tree: &Tree, txn: &mut RwTxn<'_>, key: &[u8], change: &PendingChange| match change {
                PendingChange::Put(record) => tree.put(txn, key, record),
                PendingChange::Remove => tree.delete(txn, key).map(drop),
            };
        let mut puts = changes.values().filter(|change| matches!(change, PendingChange::Put(_)));
        let may_grow = puts.next().is_some();
        self.write_in_chunks(table, changes, step, make, |trees, txn| {
            let (used, total) = trees.usage_in(txn)?;
            let fits = !may_grow || used <= total - total / RESERVE_DIVISOR;
            if fits { Ok(()) } else { Err(MdbError::MapFull.into()) }
        })
    }

    /// Deletes every key in `changes`. This is the fallback when a batch cannot be written, so that
    /// the older values of its keys are not served.
    pub(crate) fn delete_keys(
        &self,
        table: MetaTable,
        changes: &BTreeMap<Vec<u8>, PendingChange>,
        step: usize,
    ) -> heed::Result<()> {
        let make = |tree: &Tree, txn: &mut RwTxn<'_>, key: &[u8], _: &PendingChange| {
            tree.delete(txn, key).map(drop)
        };
        self.write_in_chunks(table, changes, step, make, |_, _| Ok(()))
    }

    /// Records on disk that this process run modifies files of `mount`, so that its entries are
    /// revalidated after a crash.
    pub(crate) fn record_mount_change(&self, mount: &MountName) -> heed::Result<()> {
        let _guard = self.crash_marker.enter();
        let _writing = self.writing.lock();
        let trees = self.trees();
        let mut txn = trees.env.write_txn()?;
        runs::record_mount_change(&trees.about, &mut txn, mount)?;
        txn.commit()
    }

    /// Returns the store location that was recorded for `mount`.
    pub(crate) fn location(&self, mount: &MountName) -> heed::Result<Option<Vec<u8>>> {
        let _guard = self.crash_marker.enter();
        let trees = self.trees();
        let txn = trees.env.read_txn()?;
        Ok(trees.about.get(&txn, &location_key(mount))?.map(<[u8]>::to_vec))
    }

    /// Records the store location of each mount, in one transaction.
    pub(crate) fn record_locations(&self, mounts: &[&(MountName, String)]) -> heed::Result<()> {
        let _guard = self.crash_marker.enter();
        let _writing = self.writing.lock();
        let trees = self.trees();
        let mut txn = trees.env.write_txn()?;
        for (mount, location) in mounts {
            trees.about.put(&mut txn, &location_key(mount), location.as_bytes())?;
        }
        txn.commit()
    }

    /// Records a clean shutdown, unless a failed write has left stale records on disk.
    pub(crate) fn mark_clean(&self) -> heed::Result<()> {
        if self.runs.distrusts_all() {
            return Ok(());
        }
        let _guard = self.crash_marker.enter();
        let _writing = self.writing.lock();
        let trees = self.trees();
        let mut txn = trees.env.write_txn()?;
        self.runs.write(&trees.about, &mut txn)?;
        trees.about.put(&mut txn, CLEAN_KEY, &[1])?;
        txn.commit()
    }

    fn write_in_chunks(
        &self,
        table: MetaTable,
        changes: &BTreeMap<Vec<u8>, PendingChange>,
        step: usize,
        mut make: impl FnMut(&Tree, &mut RwTxn<'_>, &[u8], &PendingChange) -> heed::Result<()>,
        validate: impl Fn(&LmdbTrees, &RoTxn<'_>) -> heed::Result<()>,
    ) -> heed::Result<()> {
        let _guard = self.crash_marker.enter();
        let mut writing = self.writing.lock();
        let trees = self.trees();
        if let Some(dirty) = &mut *writing {
            dirty.extend(changes.keys().map(|key| (table, key.clone())));
        }
        let mut left = changes.iter().peekable();
        while left.peek().is_some() {
            let mut txn = trees.env.write_txn()?;
            for (key, change) in left.by_ref().take(step.max(1)) {
                make(trees.tree(table), &mut txn, key, change)?;
            }
            validate(&trees, &txn)?;
            txn.commit()?;
        }
        Ok(())
    }
}

impl LmdbTrees {
    fn usage_in(&self, txn: &RoTxn<'_>) -> heed::Result<(u64, u64)> {
        let mut used = 0;
        for tree in [self.statuses, self.residency] {
            let stat = tree.stat(txn)?;
            let pages = stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
            used += pages as u64 * u64::from(stat.page_size);
        }
        Ok((used, self.env.info().map_size as u64))
    }

    pub(crate) fn tree(&self, table: MetaTable) -> &Tree {
        match table {
            MetaTable::Statuses => &self.statuses,
            MetaTable::Residency => &self.residency,
        }
    }
}

/// Converts an LMDB error into an `Error` that names the failed operation.
pub(crate) fn convert_error(operation: &str, error: heed::Error) -> Error {
    let make = if is_corruption(&error) { Error::corrupt } else { Error::unavailable };
    make(format!("{operation} failed")).with_source(error)
}

/// Returns whether the error indicates a corrupt database file.
pub(crate) fn is_corruption(error: &heed::Error) -> bool {
    use MdbError::{Corrupted, Incompatible, Invalid, PageNotFound, Panic, VersionMismatch};
    match error {
        heed::Error::Mdb(
            Corrupted | Incompatible | Invalid | PageNotFound | Panic | VersionMismatch,
        ) => true,
        heed::Error::Mdb(_)
        | heed::Error::Io(_)
        | heed::Error::Encoding(_)
        | heed::Error::Decoding(_)
        | heed::Error::EnvAlreadyOpened => false,
    }
}

impl From<heed::Error> for OpenError {
    fn from(error: heed::Error) -> Self {
        if is_corruption(&error) { Self::Damaged(error) } else { Self::Failed(error) }
    }
}

fn check_format(record: Option<&[u8]>) -> Result<(), OpenError> {
    let number = record.and_then(|bytes| bytes.try_into().ok()).map(u32::from_le_bytes);
    match number {
        Some(FORMAT) => Ok(()),
        Some(newer) if newer > FORMAT => Err(OpenError::Newer(newer)),
        _ => Err(OpenError::Outdated),
    }
}

/// Extends a truncated data file with zeros up to its last page. Accessing a mapped page past the
/// end of the file would crash the process, whereas LMDB safely reports a zeroed page as
/// corruption.
fn extend_if_truncated(env: &Env, data: &Path) -> heed::Result<()> {
    let pages = env.info().last_page_number as u64 + 1;
    let needed = pages * u64::from(env.unnamed_database_stat().page_size);
    let file = OpenOptions::new().write(true).open(data)?;
    if file.metadata()?.len() < needed {
        file.set_len(needed)?;
    }
    Ok(())
}

/// Returns the key in `about` of the store location that the entries of `mount` describe.
fn location_key(mount: &MountName) -> Vec<u8> {
    [b"location\0", mount.as_str().as_bytes()].concat()
}

pub(crate) fn read_ahead(data_bytes: u64) -> ReadAhead {
    let memory = rustix::system::sysinfo();
    let total = memory.totalram.saturating_mul(u64::from(memory.mem_unit));
    if data_bytes > total / 2 { ReadAhead::Off } else { ReadAhead::Kernel }
}
