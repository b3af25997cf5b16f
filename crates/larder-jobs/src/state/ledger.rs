// SPDX-License-Identifier: Apache-2.0
//! The ledger of earlier copies, which lets a job skip files that are already up to date. For each
//! file, it records the source and destination versions when they were last identical. While both
//! versions are unchanged, the file is skipped regardless of timestamps and ETags.
//!
//! The ledger is only a cache: a lost entry causes one extra copy or comparison.

use std::{
    collections::{HashMap, HashSet},
    convert::Infallible,
    fs::{self, DirBuilder},
    io,
    ops::Bound,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use heed::{CommitOrAbort, Database, Env, EnvOpenOptions, PutFlags, WithoutTls, types::Bytes};
use larder_core::{Error, FileStatus, Result, Version};
use parking_lot::RwLock;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// Size of the LMDB map, enough for several hundred million files. The file grows only as needed.
const MAP_BYTES: usize = 64 << 30;

/// Maximum entries returned per lookup. The limit is needed because millions of obsolete ledger
/// keys may sort between two existing files.
pub(crate) const BATCH_MAX: usize = 2_000;

/// Entries per transaction when copying the ledger to a new file.
const COPIED_MAX: usize = 65_536;

/// Hash of a source and a destination location.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct LocationPair(u64);

/// Hash of a file's source and destination versions.
pub(crate) type VersionDigest = [u8; 16];

/// Persistent record of files that were identical at source and destination.
#[derive(Debug)]
pub(crate) struct SyncLedger {
    directory: PathBuf,
    /// Closed and reopened by [`SyncLedger::retain`].
    opened: RwLock<OnceLock<Option<LedgerDatabase>>>,
}

#[derive(Debug)]
struct LedgerDatabase {
    env: Env<WithoutTls>,
    files: Database<'static, Bytes, Bytes>,
}

impl LocationPair {
    pub(crate) fn of(from: &str, to: &str) -> Self {
        Self(xxh3_64(format!("{from}\0{to}").as_bytes()))
    }

    fn key(self, key: &str) -> Vec<u8> {
        [&self.0.to_be_bytes(), key.as_bytes()].concat()
    }
}

/// Hashes two versions. Returns `None` if either store reports no version.
pub(crate) fn version_digest(from: &Version, to: &Version) -> Option<VersionDigest> {
    let are_known = from.is_known() && to.is_known();
    are_known.then(|| xxh3_128(format!("{from}\0{to}").as_bytes()).to_be_bytes())
}

/// Like [`version_digest`], but includes the source's modification time, which changes when an
/// object gets new metadata.
pub(crate) fn dated_digest(from: &FileStatus, to: &Version) -> Option<VersionDigest> {
    let dated = Version::new(format!("{}\0{}", from.version, from.modified.0));
    version_digest(&dated, to).filter(|_| from.version.is_known())
}

/// Like [`dated_digest`], for files that were only presumed identical.
pub(crate) fn presumed_digest(from: &FileStatus, to: &Version) -> Option<VersionDigest> {
    dated_digest(from, to).map(|digest| xxh3_128(&digest).to_be_bytes())
}

/// Returns whether the ledger digest `known` matches these two files. A digest without a
/// modification time also matches, since uploads and earlier releases record none.
pub(crate) fn confirms(known: Option<VersionDigest>, from: &FileStatus, to: &FileStatus) -> bool {
    known.is_some()
        && (known == dated_digest(from, &to.version)
            || known == version_digest(&from.version, &to.version))
}

impl SyncLedger {
    /// Creates a ledger that is opened on first use.
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, opened: RwLock::default() }
    }

    /// Returns the first [`BATCH_MAX`] entries with keys from `after` to `end`, inclusive.
    pub(crate) fn read_batch(
        &self,
        pair: LocationPair,
        after: &str,
        end: Option<&str>,
    ) -> HashMap<String, VersionDigest> {
        let read = |opened: &LedgerDatabase| {
            let first = pair.key(after);
            let last = pair.key(end.unwrap_or_default());
            let behind = LocationPair(pair.0.wrapping_add(1)).key("");
            let last = match end {
                Some(_) => Bound::Included(last.as_slice()),
                None => Bound::Excluded(behind.as_slice()),
            };
            let reading = opened.env.read_txn()?;
            let mut known = HashMap::new();
            let all = opened.files.range(&reading, &(Bound::Included(first.as_slice()), last))?;
            for found in all.take(BATCH_MAX) {
                let (key, digest) = found?;
                if let (Ok(key), Ok(digest)) = (std::str::from_utf8(&key[8..]), digest.try_into()) {
                    known.insert(key.to_owned(), digest);
                }
            }
            Ok(known)
        };
        self.with(read).unwrap_or_default()
    }

    /// Records files that are now identical.
    pub(crate) fn record(&self, pair: LocationPair, files: &[(String, VersionDigest)]) {
        let write = |opened: &LedgerDatabase| {
            let mut writing = opened.env.write_txn()?;
            for (key, digest) in files {
                opened.files.put(&mut writing, &pair.key(key), digest)?;
            }
            writing.commit()
        };
        if !files.is_empty() {
            self.with(write);
        }
    }

    /// Removes entries in `(after, end]` that are not in `present`, the source's current keys in
    /// that range. Otherwise a schedule's ledger would grow with every name it ever saw.
    pub(crate) fn prune(
        &self,
        pair: LocationPair,
        after: &str,
        end: Option<&str>,
        present: &HashSet<String>,
    ) {
        let mut first = if after.is_empty() { String::new() } else { format!("{after}\0") };
        loop {
            let known = self.read_batch(pair, &first, end);
            let gone: Vec<_> = known.keys().filter(|key| !present.contains(*key)).collect();
            let remove = |opened: &LedgerDatabase| {
                let mut writing = opened.env.write_txn()?;
                for key in &gone {
                    opened.files.delete(&mut writing, &pair.key(key))?;
                }
                writing.commit()
            };
            if !gone.is_empty() {
                self.with(remove);
            }
            let Some(last) = known.keys().max().filter(|_| known.len() == BATCH_MAX) else {
                return;
            };
            first = format!("{last}\0");
        }
    }

    /// Keeps only the entries selected by `keeps`. Rewrites the database, because LMDB leaves
    /// deleted keys in the old file. If the rewrite fails, all entries are dropped.
    pub(crate) fn retain(&self, keeps: impl Fn(LocationPair, &str) -> bool) -> Result<()> {
        let mut opened = self.opened.write();
        opened.take();
        let draft = self.directory.with_extension("new");
        let replace = || {
            remove_directory(&draft)?;
            let is_copied = self.directory.exists()
                && ok_or_warn(copy(&self.directory, &draft, &keeps)).is_some();
            remove_directory(&self.directory)?;
            if is_copied { fs::rename(&draft, &self.directory) } else { remove_directory(&draft) }
        };
        replace().map_err(|error| {
            let directory = self.directory.display();
            Error::unavailable(format!("failed to rewrite {directory}")).with_source(error)
        })
    }

    fn with<T>(&self, work: impl FnOnce(&LedgerDatabase) -> heed::Result<T>) -> Option<T> {
        let opened = self.opened.read();
        ok_or_warn(work(opened.get_or_init(|| ok_or_warn(open(&self.directory))).as_ref()?))
    }
}

fn copy(from: &Path, to: &Path, keeps: impl Fn(LocationPair, &str) -> bool) -> heed::Result<()> {
    let old = open(from)?;
    let new = open(to)?;
    let reading = old.env.read_txn()?;
    let mut entries = old.files.iter(&reading)?.peekable();
    while entries.peek().is_some() {
        let mut writing = new.env.write_txn()?;
        for entry in entries.by_ref().take(COPIED_MAX) {
            let (key, digest) = entry?;
            let Some((pair, name)) = key.split_first_chunk() else { continue };
            if keeps(LocationPair(u64::from_be_bytes(*pair)), &String::from_utf8_lossy(name)) {
                new.files.put_with_flags(&mut writing, PutFlags::APPEND, key, digest)?;
            }
        }
        writing.commit()?;
    }
    Ok(())
}

fn remove_directory(path: &Path) -> io::Result<()> {
    if path.exists() { fs::remove_dir_all(path) } else { Ok(()) }
}

#[expect(
    unsafe_code,
    reason = "a memory map is only sound while no other process modifies the file"
)]
fn open(directory: &Path) -> heed::Result<LedgerDatabase> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    // Disable thread-local reader slots. Otherwise every thread that ever read the ledger would
    // keep one of LMDB's 126 slots.
    let mut options = EnvOpenOptions::new().read_txn_without_tls();
    options.map_size(MAP_BYTES);
    // SAFETY: The file is in the state directory, which one process at a time locks exclusively,
    // and that process opens it only once.
    let env = unsafe { options.open(directory) }?;
    let CommitOrAbort::Commit(files) =
        env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
            opener
                .create_database::<Bytes, Bytes>(txn, None)
                .map(CommitOrAbort::<_, Infallible>::Commit)
        })?;
    Ok(LedgerDatabase { env, files })
}

/// Logs and discards a ledger error. Without the ledger more files are copied, but nothing fails.
fn ok_or_warn<T>(result: heed::Result<T>) -> Option<T> {
    result
        .inspect_err(|error| {
            tracing::warn!(
                %error,
                "failed to access the copy ledger; unchanged files may be copied again"
            )
        })
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prune_only_removes_missing_keys_in_range() {
        let directory = tempfile::tempdir().expect("a scratch directory");
        let ledger = SyncLedger::new(directory.path().join("ledger"));
        let one = LocationPair::of("/a/", "/b/");
        let other = LocationPair::of("/b/", "/a/");
        let many = (0..2 * BATCH_MAX).map(|at| format!("l{at}"));
        let keys = ["k", "m", "n"].map(str::to_owned).into_iter().chain(many);
        let files: Vec<_> = keys.map(|key| (key, VersionDigest::default())).collect();
        ledger.record(one, &files);
        ledger.record(other, &files[..3]);
        ledger.prune(one, "k", Some("m"), &HashSet::from(["l7".to_owned()]));
        let mut keys: Vec<String> = ledger.read_batch(one, "", None).into_keys().collect();
        keys.sort();
        assert_eq!(keys, ["k", "l7", "n"]);
        assert_eq!(ledger.read_batch(other, "", None).len(), 3);
    }

    #[test]
    fn each_location_pair_has_its_own_sorted_entries() {
        let directory = tempfile::tempdir().expect("a scratch directory");
        let ledger = SyncLedger::new(directory.path().join("ledger"));
        let one = LocationPair::of("/a/", "/b/");
        let other = LocationPair::of("/b/", "/a/");
        let digest = |text: &str| {
            let version = Version::new(format!("v{text}"));
            super::version_digest(&version, &version).expect("both versions are known")
        };
        assert_eq!(super::version_digest(&Version::unknown(), &Version::new("x")), None);
        let files = ["", "k", "l", "m/n"].map(|key| (key.to_owned(), digest(key)));
        ledger.record(one, &files);
        ledger.record(other, &[("k".to_owned(), digest("another"))]);
        let mut keys: Vec<String> = ledger.read_batch(one, "k", Some("m")).into_keys().collect();
        keys.sort();
        assert_eq!(keys, ["k", "l"]);
        assert_eq!(ledger.read_batch(one, "", None).len(), 4);
        assert_eq!(ledger.read_batch(other, "", None)["k"], digest("another"));
        let many: Vec<_> = (0..BATCH_MAX + 5).map(|at| (format!("n{at:05}"), digest(""))).collect();
        ledger.record(one, &many);
        assert_eq!(ledger.read_batch(one, "n", None).len(), BATCH_MAX);
        assert_eq!(ledger.read_batch(one, &many[BATCH_MAX].0, None).len(), 5);
    }
}
