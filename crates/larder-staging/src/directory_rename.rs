// SPDX-License-Identifier: Apache-2.0
//! Renames directories in stores that can only copy file by file: copies all files, then removes
//! the originals. After a crash, the next process uses the journal to finish or roll back.
//!
//! Either way a file is removed only if its counterpart is listed, and a receipt names its version.
//! A copy whose receipt was lost, or never written by an earlier release, must have the same bytes
//! as its original, or one of the two must have a lineage that begins with the other.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use larder_client::{
    Change, Grant,
    message::{ListRequest, ListStart},
    write::{CopyRequest, Precondition, Receipt},
};
use larder_core::{
    ErrorKind, FileStatus, Key, Path, Result, RetryPolicy, TaskKind, Validator, background::standby,
};

use crate::{
    Cancellation,
    journal::{DirectoryRename, RenameJournal},
    lineage::{Lineage, Succession},
    queue::BACKGROUND_BACKOFF,
    staging::Staging,
};

/// Maximum concurrent copies or removals.
const CONCURRENCY: usize = 16;
/// The most files that one rename copies. Their receipts are held in memory, and this many take
/// almost the ten minutes for which the changes below the directory wait.
pub const RENAME_FILES_MAX: usize = 100_000;
/// Keys per list request.
const PAGE: u32 = 1_000;
/// Maximum directory nesting depth.
const DEPTH_MAX: usize = 512;
/// Maximum copy passes over a directory whose files keep changing.
const ROUNDS_MAX: usize = 4;
/// A file without a receipt that is this much younger than the rename's last recorded activity is
/// not a copy made by the rename.
const COPIED_WITHIN: Duration = Duration::from_secs(60);
/// Retries of a conditional copy, which the store layer can't repeat after a lost response.
const COPY_RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(100), Duration::from_secs(1))
        .with_retries_max(2);

/// The files below a directory, by the rest of their keys.
type Listing = BTreeMap<String, FileStatus>;

/// The first half of a rename.
#[derive(Debug)]
pub struct DirectoryCopy<'a> {
    /// Where its receipts go.
    pub journal: &'a RenameJournal,
    /// The two names.
    pub rename: &'a DirectoryRename,
    /// The files that need no further copy, by their old keys.
    pub copied: HashMap<Key, Receipt>,
}

/// A file that both directories have.
struct Pair {
    name: String,
    source: FileStatus,
    copy: FileStatus,
    /// Whether `source` is the version that was copied.
    is_copied: bool,
    /// Whether `copy` is the version that the rename created.
    is_own_copy: bool,
}

impl DirectoryRename {
    /// Maps a path below the old directory to its new path.
    ///
    /// Fails if the new key would be too long.
    pub fn new_path(&self, path: &Path) -> Result<Path> {
        below(&self.to, &path.key.as_str()[self.from.key.as_str().len()..])
    }
}

impl Staging {
    /// Copies all files, and repeats the copy for files modified in the meantime. Returns the
    /// receipts, indexed by the old keys, or `None` if there are too many files to begin. `check`
    /// can refuse files before they are copied.
    ///
    /// Fails if the store fails, or another writer has created one of the new names. Some files may
    /// have been copied already.
    pub async fn copy_all<F: Future<Output = Result<()>>>(
        &self,
        caller: &Grant,
        DirectoryCopy { journal, rename, mut copied }: DirectoryCopy<'_>,
        cancellation: &Cancellation,
        check: impl Fn(Vec<Path>) -> F,
    ) -> Result<Option<HashMap<Key, Receipt>>> {
        copied.iter().for_each(|(key, receipt)| journal.add_receipt(key, receipt, self.now()));
        for _ in 0..ROUNDS_MAX {
            let max = if copied.is_empty() { RENAME_FILES_MAX } else { usize::MAX };
            let files = self.list_beyond(caller, &rename.from, max).await?;
            if files.len() > max {
                journal.remove();
                return Ok(None);
            }
            let mut new = Vec::new();
            for (name, status) in files {
                let from = below(&rename.from, &name)?;
                let earlier = copied.get(&from.key);
                let state = |it: &FileStatus| (it.version.clone(), it.modified);
                if earlier.is_none_or(|it| state(&it.source) != state(&status)) {
                    new.push((from, status, earlier.cloned()));
                }
            }
            if new.is_empty() {
                break;
            }
            check(new.iter().map(|(from, ..)| from.clone()).collect()).await?;
            // After a failure, wait for the copies in flight: a rollback must find them.
            let mut failure = None;
            let mut new = new.into_iter();
            let mut copies = stream::FuturesUnordered::new();
            loop {
                failure = failure.or_else(|| cancellation.run(|| Ok(())).err());
                let room = if failure.is_none() { CONCURRENCY - copies.len() } else { 0 };
                copies.extend(new.by_ref().take(room).map(|(from, status, earlier)| async move {
                    let copy =
                        self.copy_one(caller, journal, rename, &from, status, earlier.as_ref());
                    let copied = copy.await;
                    (from.key, copied)
                }));
                match copies.next().await {
                    Some((key, Ok(receipt))) => copied.extend(receipt.map(|it| (key, it))),
                    Some((_, Err(error))) => _ = failure.get_or_insert(error),
                    None => break,
                }
            }
            failure.map_or(Ok(()), Err)?;
        }
        Ok(Some(copied))
    }

    /// Copies one file of a rename, and journals the receipt. The copy replaces only an `earlier`
    /// one. Returns `None` if the file is gone.
    pub async fn copy_one(
        &self,
        caller: &Grant,
        journal: &RenameJournal,
        rename: &DirectoryRename,
        from: &Path,
        listed: FileStatus,
        earlier: Option<&Receipt>,
    ) -> Result<Option<Receipt>> {
        let only_if = match earlier {
            _ if is_marker(from.key.as_str(), &listed) => None,
            Some(earlier) => Some(Precondition::Matches(earlier.copy.version.clone())),
            None => Some(Precondition::Unique),
        };
        let mut request = CopyRequest {
            only_if,
            source: Some(listed.clone()),
            ..CopyRequest::new(from.clone(), rename.new_path(from)?)
        };
        let filesystem = &self.filesystem;
        let mut backoff = COPY_RETRIES.backoff();
        let mut receipt = loop {
            let error = match filesystem.copy(caller, request.clone()).await {
                Ok(receipt) => break receipt,
                Err(error) => error,
            };
            journal.touch(self.now());
            let Some(source) = self.current_status(caller, from).await? else { return Ok(None) };
            if (error.is_transient() || error.kind() == ErrorKind::AlreadyExists)
                && let Some(copy) = self.current_status(caller, &request.to).await?
                && self.are_equal(caller, from, &source, &request.to, &copy).await?
            {
                break Receipt { source, copy, dropped: Vec::new() };
            }
            let has_changed = error.kind() == ErrorKind::Stale && request.source.take().is_some();
            if !has_changed && !backoff.wait(&error, filesystem.clock()).await {
                return Err(error);
            }
        };
        // The next listing is compared with this one, and a stat may round times differently.
        if receipt.source.version == listed.version {
            receipt.source.modified = listed.modified;
        }
        receipt.source.attributes = None;
        journal.add_receipt(&from.key, &receipt, self.now());
        Ok(Some(receipt))
    }

    /// Returns what [`Staging::copy_all`] returned to a previous process, for the files that are
    /// unchanged under both names.
    pub async fn find_copies(
        &self,
        caller: &Grant,
        journal: &RenameJournal,
        rename: &DirectoryRename,
    ) -> Result<HashMap<Key, Receipt>> {
        let pairs = self.list_pairs(caller, journal, rename).await?.into_iter();
        let receipt = |Pair { name, source, copy, .. }| {
            Ok((below(&rename.from, &name)?.key, Receipt { source, copy, dropped: Vec::new() }))
        };
        pairs.filter(|it| it.is_copied && it.is_own_copy).map(receipt).collect()
    }

    /// Returns receipts for the originals whose copies another writer has replaced since.
    pub async fn find_replaced_copies(
        &self,
        caller: &Grant,
        journal: &RenameJournal,
        rename: &DirectoryRename,
    ) -> Result<HashMap<Key, Receipt>> {
        let pairs = self.list_pairs(caller, journal, rename).await?.into_iter();
        // A receipt must not name the other writer's version, which a rollback would remove.
        let receipt = |Pair { name, source, .. }| {
            let receipt = Receipt { copy: source.clone(), source, dropped: Vec::new() };
            Ok((below(&rename.from, &name)?.key, receipt))
        };
        pairs.filter(|it| it.is_copied && !it.is_own_copy).map(receipt).collect()
    }

    /// Returns the first of the `copied` files that the old directory no longer has.
    pub async fn find_missing_original(
        &self,
        caller: &Grant,
        rename: &DirectoryRename,
        copied: &HashMap<Key, Receipt>,
    ) -> Result<Option<Path>> {
        let originals = self.files_below(caller, &rename.from).await?;
        let names = copied.keys().map(|key| &key.as_str()[rename.from.key.as_str().len()..]);
        let missing = names.filter(|name| !originals.contains_key(*name)).min();
        missing.map(|name| below(&rename.from, name)).transpose()
    }

    /// Finishes a rename by removing the originals or, if copying did not complete, rolls it back
    /// by removing the copies. Files that other writers have changed or added stay.
    ///
    /// Fails if the store fails. The journal then stays, for [`Staging::finish_rename_later`] or
    /// the next start.
    pub async fn finish_rename(
        &self,
        caller: &Grant,
        journal: &RenameJournal,
        rename: &DirectoryRename,
    ) -> Result<()> {
        let sources = self.files_below(caller, &rename.from).await?;
        let copies = self.files_below(caller, &rename.to).await?;
        let pairs = self.pairs(caller, journal, rename, &sources, &copies).await?;
        let (removed, kept) =
            if rename.is_copied { (&rename.from, &copies) } else { (&rename.to, &sources) };
        let files = pairs.into_iter().filter_map(|pair| match rename.is_copied {
            true => pair.is_copied.then_some((pair.name, pair.source)),
            false => pair.is_own_copy.then_some((pair.name, pair.copy)),
        });
        let removals = stream::iter(files).map(|(name, status)| async move {
            let path = below(removed, &name)?;
            let listed = Validator::of(&status);
            match self.filesystem.remove_unchanged(caller, path, listed).await {
                Err(error) if error.kind() == ErrorKind::Stale => Ok(()),
                removal => removal,
            }
        });
        removals.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        self.remove_markers(caller, removed, kept).await?;
        journal.complete()
    }

    /// Like [`Staging::finish_rename`], under a claim of its own and with Larder's rights.
    pub(crate) async fn claim_and_finish_rename(
        &self,
        journal: &RenameJournal,
        rename: &DirectoryRename,
    ) -> Result<()> {
        let DirectoryRename { from, to, .. } = rename;
        let claim = self.filesystem.claim(Change::MoveDirectory { from, to }).await?;
        claim.scope(self.finish_rename(&Grant::internal(), journal, rename)).await?;
        let result = if rename.is_copied { "completed" } else { "undone" };
        tracing::info!(%from, %to, result, "recovered an interrupted directory rename");
        Ok(())
    }

    /// Finishes a rename that an outage has interrupted, as soon as the store is back.
    pub fn finish_rename_later(self: &Arc<Self>, journal: RenameJournal, rename: DirectoryRename) {
        let staging = Arc::clone(self);
        TaskKind::Recovery.spawn_on(&self.runtime, async move {
            let DirectoryRename { from, to, location, .. } = &rename;
            for failures in 0.. {
                let delay = BACKGROUND_BACKOFF.base_delay(failures);
                standby(staging.filesystem.clock().sleep(delay)).await;
                let is_relocated = location.is_some() && *location != staging.location_of(from);
                if is_relocated || journal.touched().is_none() {
                    return;
                }
                let Err(error) = staging.claim_and_finish_rename(&journal, &rename).await else {
                    return;
                };
                tracing::warn!(%from, %to, %error, "a renamed directory still has both names");
                if !error.is_transient() {
                    return;
                }
            }
        });
    }

    /// Removes the markers below `directory` of the directories that `kept` has too. A store with
    /// real directories lists one only once it is empty, so each level may need its own pass.
    async fn remove_markers(&self, caller: &Grant, directory: &Path, kept: &Listing) -> Result<()> {
        let is_kept = |name: &String| {
            kept.range(name.clone()..).next().is_some_and(|(first, _)| first.starts_with(name))
        };
        let mut last = Vec::new();
        for _ in 0..DEPTH_MAX {
            let files = self.files_below(caller, directory).await?.into_iter();
            let markers = files.filter(|(name, status)| is_marker(name, status) && is_kept(name));
            let markers: Vec<Path> =
                markers.map(|(name, _)| below(directory, &name)).collect::<Result<_>>()?;
            if markers.is_empty() || markers == last {
                break;
            }
            let removals =
                stream::iter(markers.clone()).map(|it| self.filesystem.remove(caller, it));
            removals.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
            last = markers;
        }
        Ok(())
    }

    async fn list_pairs(
        &self,
        caller: &Grant,
        journal: &RenameJournal,
        rename: &DirectoryRename,
    ) -> Result<Vec<Pair>> {
        let sources = self.files_below(caller, &rename.from).await?;
        let copies = self.files_below(caller, &rename.to).await?;
        self.pairs(caller, journal, rename, &sources, &copies).await
    }

    /// Returns the files that both directories have, with what the receipts prove about them.
    async fn pairs(
        &self,
        caller: &Grant,
        journal: &RenameJournal,
        rename: &DirectoryRename,
        sources: &Listing,
        copies: &Listing,
    ) -> Result<Vec<Pair>> {
        let receipts = journal.receipts();
        let mut pairs = Vec::new();
        let last = journal.touched().unwrap_or_else(|| self.now()) + COPIED_WITHIN;
        for (name, source) in sources.iter().filter(|(name, status)| !is_marker(name, status)) {
            let Some(copy) = copies.get(name) else { continue };
            let from = below(&rename.from, name)?;
            let to = below(&rename.to, name)?;
            let (is_copied, is_own_copy) = match receipts.get(&from.key) {
                Some(receipt) => (receipt.source.matches(source), receipt.copy.matches(copy)),
                None => {
                    let is_in_time = copy.modified.to_system_time() <= last;
                    let is_equal = source.modified <= copy.modified
                        && is_in_time
                        && self.are_equal(caller, &from, source, &to, copy).await?;
                    let is_copied =
                        is_equal || self.descends_from(caller, &to, &from, source).await?;
                    let is_outdated = !is_copied
                        && is_in_time
                        && self.descends_from(caller, &from, &to, copy).await?;
                    (is_copied, is_equal || is_outdated)
                }
            };
            let name = name.clone();
            let source = source.clone();
            let copy = copy.clone();
            pairs.push(Pair { name, source, copy, is_copied, is_own_copy });
        }
        Ok(pairs)
    }

    /// Returns whether the file at `path` is a later version of the `listed` content of `other`,
    /// according to its lineage.
    async fn descends_from(
        &self,
        caller: &Grant,
        path: &Path,
        other: &Path,
        listed: &FileStatus,
    ) -> Result<bool> {
        // A listing has neither ids nor lineages.
        let original = self.current_status(caller, other).await?;
        let original = original.filter(|it| it.version == listed.version);
        let Some((original, changed)) = original.zip(self.current_status(caller, path).await?)
        else {
            return Ok(false);
        };
        let uri = self.filesystem.mount(&path.mount)?.store_uri(&path.key);
        Ok(changed.version != original.version
            && Lineage::succession(&uri, &original, &changed) != Succession::Replaced)
    }

    /// Returns whether two versions have the same bytes.
    pub async fn are_equal(
        &self,
        caller: &Grant,
        path: &Path,
        status: &FileStatus,
        other_path: &Path,
        other: &FileStatus,
    ) -> Result<bool> {
        if status.length != other.length {
            return Ok(false);
        }
        let filesystem = Arc::clone(&self.filesystem);
        let one = filesystem.reopen(caller, path, status.clone())?;
        let other = filesystem.reopen(caller, other_path, other.clone())?;
        match self.has_bytes_of(move |into, at| filesystem.read_at(&one, at, into), other).await {
            Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => {
                Ok(false)
            }
            compared => compared,
        }
    }

    async fn files_below(&self, caller: &Grant, directory: &Path) -> Result<Listing> {
        self.list_beyond(caller, directory, usize::MAX).await
    }

    /// Lists the files below `directory` until there are more than `max`.
    async fn list_beyond(&self, caller: &Grant, directory: &Path, max: usize) -> Result<Listing> {
        let mut files = Listing::new();
        let mut start = ListStart::Beginning;
        loop {
            let all = ListRequest::for_directory(directory, start);
            let request =
                ListRequest { delimiter: None, max: PAGE, current: true, now: true, ..all };
            let page = self.filesystem.list(caller, request).await?.page;
            files.extend(page.entries.iter().map(|it| {
                (it.key.as_str()[directory.key.as_str().len()..].to_owned(), it.status.clone())
            }));
            match page.next.as_ref().filter(|_| files.len() <= max) {
                Some(token) => start = ListStart::Token(token.clone()),
                None => return Ok(files),
            }
        }
    }
}

fn below(directory: &Path, name: &str) -> Result<Path> {
    Ok(Path::new(directory.mount.clone(), Key::new(&format!("{}{name}", directory.key))?))
}

fn is_marker(name: &str, status: &FileStatus) -> bool {
    status.length == 0 && (name.is_empty() || name.ends_with('/'))
}
