// SPDX-License-Identifier: Apache-2.0
//! Creates a snapshot. Manifest blocks are spooled to a local file, then compared with a second
//! listing to find files that changed in the meantime.

use std::{
    collections::BTreeSet,
    io::{self, SeekFrom},
};

use futures::{FutureExt, StreamExt, TryStreamExt, stream, stream::TryChunksError};
use larder_async_trait::async_trait;
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Key, MissingAttributes, Result, SnapshotName,
    StoreKind, UnixMillis, optional, path::SNAPSHOTS,
};
use larder_ufs::{ListEntry, NewFile, WritePrecondition, skipped::SkipSummary};
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt},
};
use tokio_util::io::ReaderStream;

use crate::{
    attributes::AttributeRecorder,
    compare::differences,
    history::History,
    keep::CopyKeeper,
    manifest::{BLOCK, Entries, ManifestEntry, ManifestIndex, key_of, pack, unpack},
    request::{Finding, SnapshotInfo},
    retention::{VersionRetention, would_lose_files},
    store::{CONCURRENCY, SnapshotStore},
};

/// Maximum number of changed files named in a manifest.
const NAMED_MAX: usize = 1_000;
/// Maximum number of changed files whose report is deferred until the second listing, to avoid
/// reporting them twice.
const WAITING_MAX: usize = 100_000;
/// Directories where file systems expose their native snapshots.
const NATIVE_SNAPSHOT_DIRECTORIES: [&str; 3] = [".snapshot", ".zfs/snapshot", ".snap"];

/// The parameters of one attempt to create a snapshot.
#[derive(Debug, Clone)]
pub struct NewSnapshot {
    /// The snapshot's name.
    pub name: SnapshotName,
    /// The directory to snapshot; empty or ending with a slash.
    pub path: String,
    /// What keeps the content of a file that changes later.
    pub protection: Protection,
    /// When the attempt started. The manifest records this as [`SnapshotInfo::created`].
    pub created: UnixMillis,
    /// See [`SnapshotInfo::at`].
    pub at: Option<UnixMillis>,
    /// Whether the versions of `at` may have expired, and no multipart upload took more than a day.
    pub trusts_history: bool,
}

/// What keeps the content of a snapshot's file after the file has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// A server-side copy of each file: `--keep`.
    Copies,
    /// The store's old versions or its native snapshot. The creation fails if a file has neither.
    StoreHistory,
    /// The store's history if it has one, and otherwise nothing: `--no-keep`.
    Optional,
}

/// Follows the creation of a snapshot, and can pause or cancel it.
#[async_trait]
pub trait CreationObserver: Sync {
    /// Called for each listed file. Waits while the creation is paused.
    ///
    /// # Errors
    /// Any error cancels the creation, which then releases what it holds in the store.
    async fn checkpoint(&self) -> Result<()>;

    /// The last checkpoint: all findings are reported, and the manifest is written next.
    async fn commit(&self) -> Result<()>;

    /// Returns what an earlier attempt passed to [`CreationObserver::set_owns_native_snapshot`].
    ///
    /// # Errors
    /// Any error cancels the creation.
    async fn owns_native_snapshot(&self) -> Result<bool>;

    /// Durably records whether the store's native snapshot of this name, if there is one, belongs
    /// to this creation. A native snapshot that a user made is never deleted.
    ///
    /// # Errors
    /// Any error cancels the creation.
    async fn set_owns_native_snapshot(&self, is_owner: bool) -> Result<()>;

    /// Completes when the creation is cancelled, so that it need not wait for requests in flight.
    async fn cancelled(&self) -> Error;

    /// Counts a file of `length` bytes that the snapshot will contain.
    fn on_file(&self, length: u64);

    /// Reports a file that changed during the creation, or that can't be listed.
    async fn on_finding(&self, finding: Finding);
}

pub(crate) struct SnapshotBuilder<'a> {
    pub(crate) snapshot_store: &'a SnapshotStore,
    pub(crate) kind: StoreKind,
    pub(crate) protection: Protection,
    pub(crate) retention: VersionRetention,
    pub(crate) trusts_history: bool,
    /// Returns a file's cached metadata, if any.
    pub(crate) cached_status: &'a (dyn Fn(&Key) -> Option<FileStatus> + Sync),
    pub(crate) observer: &'a dyn CreationObserver,
}

pub(crate) fn spool_error(error: io::Error) -> Error {
    Error::unavailable("failed to write the manifest to the state directory").with_source(error)
}

pub(crate) fn name_taken(name: &str) -> Error {
    Error::already_exists(format!(
        "snapshot {name} already exists or existed before; choose another name"
    ))
}

pub(crate) async fn ensure_name_unused(snapshot_store: &SnapshotStore, name: &str) -> Result<()> {
    optional(snapshot_store.store.stat(&key_of(name)?).await)?
        .map_or(Ok(()), |_| Err(name_taken(name)))
}

/// Returns the directory where a file system shows its native snapshot `name`, if it has one.
pub(crate) async fn find_native(snapshot_store: &SnapshotStore, name: &str) -> Option<String> {
    for root in NATIVE_SNAPSHOT_DIRECTORIES.iter().rev().map(|it| format!("{it}/{name}/")) {
        if let Ok(Some(_)) = snapshot_store.files(&root, "").try_next().await {
            return Some(root);
        }
    }
    None
}

impl SnapshotBuilder<'_> {
    pub(crate) async fn run(mut self, info: SnapshotInfo, file: File) -> Result<()> {
        let name = info.name.clone();
        ensure_name_unused(self.snapshot_store, &name).await?;
        let created_native = self.create_native(&name).await?;
        let mut index = ManifestIndex { info, created_native, blocks: Vec::new() };
        if self.kind != StoreKind::Objects
            && let Some(root) = find_native(self.snapshot_store, &name).await
        {
            (index.info.native_path, self.protection) = (root, Protection::StoreHistory);
        }
        let written = self.write(&mut index, file).await;
        // On failure, delete the native snapshot. Otherwise a later attempt with this name would
        // reuse its outdated content.
        if written.is_err()
            && index.created_native
            && ensure_name_unused(self.snapshot_store, &name).await.is_ok()
            && self.snapshot_store.mounted.set_native_snapshot(&name, false).await
        {
            self.observer.set_owns_native_snapshot(false).await?;
        }
        written
    }

    fn makes_copies(&self) -> bool {
        self.protection == Protection::Copies
    }

    /// Creates the store's native snapshot, replacing one that an interrupted attempt left behind.
    /// Returns `false` if the store has none, or if one with this name was made by someone else.
    async fn create_native(&self, name: &str) -> Result<bool> {
        let mounted = &self.snapshot_store.mounted;
        let root = format!(".snapshot/{name}/");
        if self.kind == StoreKind::Objects || mounted.is_directory() {
            return Ok(mounted.set_native_snapshot(name, true).await);
        }
        let was_owner = self.observer.owns_native_snapshot().await?;
        if was_owner {
            mounted.set_native_snapshot(name, false).await;
        }
        let first = optional(self.snapshot_store.files(&root, "").try_next().await);
        let is_absent = matches!(first, Ok(None | Some(None)));
        if was_owner && !is_absent {
            return Err(Error::unavailable(format!(
                "failed to remove {root}, which an interrupted attempt left in the store; resume \
                 the job to try again"
            )));
        }
        self.observer.set_owns_native_snapshot(is_absent).await?;
        let is_created = mounted.set_native_snapshot(name, true).await;
        if is_created != is_absent {
            self.observer.set_owns_native_snapshot(is_created).await?;
        }
        Ok(is_created)
    }

    async fn write(&self, index: &mut ManifestIndex, mut file: File) -> Result<()> {
        let store = &self.snapshot_store.store;
        let key = key_of(&index.info.name)?;
        let skipped = self.snapshot_store.mounted.skipped().report();
        tokio::select! {
            spooled = self.spool(index, &mut file).boxed() => spooled?,
            error = self.observer.cancelled() => return Err(error),
        }
        for reason in self.snapshot_store.mounted.skipped().report() {
            report_skipped(&reason, &skipped, &index.info.path, self.observer).await;
        }
        let end = index.encode();
        let length = index.end() + end.len() as u64;
        file.rewind().await.map_err(spool_error)?;
        let body = ReaderStream::with_capacity(file, 1 << 20)
            .map_err(spool_error)
            .chain(stream::iter([Ok(end.into())]))
            .boxed();
        self.observer.commit().await?;
        // Check again that the name is unused, because some stores do not support conditional
        // writes.
        ensure_name_unused(self.snapshot_store, &index.info.name).await?;
        let attributes = &Attributes::default();
        let file = NewFile { length, body, attributes, precondition: WritePrecondition::IfAbsent };
        store.write(&key, file).await.map(drop)
    }

    /// Writes the manifest blocks to `file`, and finds the files that changed meanwhile.
    async fn spool(&self, index: &mut ManifestIndex, file: &mut File) -> Result<()> {
        if index.info.at.is_some() {
            let store = &self.snapshot_store.mounted;
            index.info.history = Some(History::fetch(store, &index.info.path).await);
            if let Some(gap) = index.info.history_gap().filter(|_| !self.trusts_history) {
                return Err(Error::invalid(format!("{gap}; to accept that, add --trust-history")));
            }
        }
        let changed = self.write_blocks(index, file).await?;
        if index.info.files == 0 {
            return Err(Error::not_found("no files to snapshot; choose another directory or time"));
        }
        if index.info.at.is_some() { Ok(()) } else { self.list_again(index, file, changed).await }
    }

    /// Lists the files under `root` whose keys start with `path`, with a checkpoint before each.
    fn list(&self, root: &str, path: &str) -> Entries<'_> {
        let files = self.snapshot_store.files(root, path);
        files
            .and_then(move |file| async move { self.observer.checkpoint().await.map(|()| file) })
            .boxed()
    }

    /// Lists the versions that were current at `at`. Their keys name the version ids.
    fn list_at<'a>(&'a self, path: &'a str, at: UnixMillis) -> Entries<'a> {
        let versions = self.snapshot_store.mounted.versions_at(path, at);
        let entries = versions.try_filter_map(move |ListEntry { key, status, .. }| async move {
            self.observer.checkpoint().await?;
            Ok((!key.as_str().starts_with(SNAPSHOTS)).then_some(ManifestEntry {
                key,
                status,
                kept: None,
                checksum: None,
            }))
        });
        entries.boxed()
    }

    /// Writes the manifest blocks. Returns the files that changed after they were listed.
    async fn write_blocks(
        &self,
        index: &mut ManifestIndex,
        file: &mut File,
    ) -> Result<BTreeSet<Key>> {
        let own = index.info.native_path.clone();
        let path = &index.info.path.clone();
        let keeper =
            self.makes_copies().then(|| CopyKeeper::new(self.snapshot_store, path.clone()));
        let files =
            index.info.at.map_or_else(|| self.list(&own, path), |at| self.list_at(path, at));
        let has_modes = matches!(self.kind, StoreKind::Objects | StoreKind::Directory);
        let recorder = AttributeRecorder::new(
            &self.snapshot_store.mounted,
            &own,
            has_modes.then_some(path.as_str()),
            self.makes_copies(),
        );
        let entries = files.map_ok(|it| self.complete(it, &own, keeper.as_ref(), &recorder));
        let mut blocks = entries.try_buffered(CONCURRENCY).try_chunks(BLOCK).boxed();
        let mut changed = BTreeSet::new();
        let mut last = None;
        while let Some(block) = blocks.next().await {
            let mut entries = Vec::new();
            for (listed, entry) in block.map_err(|TryChunksError(_, error)| error)? {
                if last.replace(listed.key.clone()).is_some_and(|last| last >= listed.key) {
                    return Err(Error::unsupported("the store does not list keys in sorted order"));
                }
                if entry.as_ref().is_none_or(|it| self.has_changed(&listed, it)) {
                    if changed.len() < WAITING_MAX && index.info.at.is_none() {
                        changed.insert(listed.key);
                    } else {
                        self.report_changed(&mut index.info, "changed", &listed.key).await;
                    }
                }
                entries.extend(entry);
            }
            for it in &entries {
                let info = &mut index.info;
                let is_safe = it.kept.is_some()
                    || self.retention.keeps(it)
                    || it.status.length == 0
                    || !info.native_path.is_empty();
                if !is_safe && self.protection == Protection::StoreHistory {
                    let cause = format!("the store keeps no old version of {}", it.key);
                    return Err(would_lose_files(&cause));
                }
                info.files += 1;
                info.bytes += it.status.length;
                info.unprotected_files += u64::from(!is_safe);
                self.report_if_too_new(info, it).await;
            }
            let Some(first) = entries.first() else { continue };
            let (member, bytes) = pack(&entries, index.end());
            file.write_all(&bytes).await.map_err(spool_error)?;
            index.blocks.push((first.key.clone(), member));
        }
        file.flush().await.map_err(spool_error)?;
        Ok(changed)
    }

    /// Returns whether a file differed from its listed version when it was examined or copied. The
    /// second listing would miss a file that was changed back.
    fn has_changed(&self, listed: &ManifestEntry, entry: &ManifestEntry) -> bool {
        let listed = &listed.status.version;
        let status = &entry.status;
        (listed.is_known() && status.version != *listed)
            || (self.makes_copies() && status.length > 0 && entry.kept.is_none())
    }

    /// Returns a file listed under `root` together with its full entry (metadata, version id,
    /// checksums and copy), or `None` if the file is gone.
    async fn complete(
        &self,
        listed: ManifestEntry,
        root: &str,
        keeper: Option<&CopyKeeper<'_>>,
        recorder: &AttributeRecorder<'_>,
    ) -> Result<(ManifestEntry, Option<ManifestEntry>)> {
        let is_enough = |it: &FileStatus| {
            // Rewriting the same content creates a new version id, so compare the timestamp too.
            (&it.version, it.modified) == (&listed.status.version, listed.status.modified)
                && it.attributes.as_ref().is_some_and(|it| it.missing != MissingAttributes::All)
        };
        let status = match (self.cached_status)(&listed.key).filter(is_enough) {
            _ if self.kind == StoreKind::Directory => {
                match self
                    .snapshot_store
                    .store
                    .stat(&Key::new(&format!("{root}{}", listed.key))?)
                    .await
                {
                    // Without permission to open the file, fall back to the metadata from the
                    // listing.
                    Err(error) if error.kind() == ErrorKind::Denied => Some(listed.status.clone()),
                    status => optional(status)?,
                }
            }
            None if self.kind == StoreKind::Objects => {
                optional(self.snapshot_store.store.stat(&listed.key).await)?
            }
            known => known.or_else(|| Some(listed.status.clone())),
        };
        let mut entry = status.map(|status| ManifestEntry { status, ..listed.clone() });
        if let Some(entry) = &mut entry {
            Box::pin(recorder.complete(entry)).await?;
            entry.key = Key::new(entry.key.name())?;
        }
        if let Some((keeper, entry)) = keeper.zip(entry.as_mut().filter(|it| it.status.length > 0))
        {
            match Box::pin(keeper.keep(entry)).await {
                // The file changed before it could be copied. Leave the entry without a copy, so
                // that it is reported as changed.
                Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => {}
                kept => kept?,
            }
        }
        entry
            .iter_mut()
            .flat_map(|it| &mut it.status.attributes)
            .for_each(|it| it.missing = MissingAttributes::Nothing);
        entry.iter().for_each(|it| self.observer.on_file(it.status.length));
        Ok((listed, entry))
    }

    async fn list_again(
        &self,
        index: &mut ManifestIndex,
        file: &mut File,
        mut changed: BTreeSet<Key>,
    ) -> Result<()> {
        let ManifestIndex { info, blocks, .. } = index;
        let written = stream::try_unfold((file, &blocks[..]), |(file, blocks)| async move {
            let [(_, block), rest @ ..] = blocks else { return Ok(None) };
            let mut bytes = vec![0; block.range.length() as usize];
            file.seek(SeekFrom::Start(block.range.start)).await?;
            file.read_exact(&mut bytes).await?;
            Ok(Some((
                stream::iter(unpack(&bytes).ok_or(io::ErrorKind::InvalidData)?).map(Ok),
                (file, rest),
            )))
        });
        let written = written.map_err(spool_error).try_flatten().boxed();
        let mut all = differences(written, self.list(&info.native_path, &info.path)).fuse();
        while let Some((what, key)) = all
            .try_next()
            .await?
            .map(|(what, it)| (what, it.key))
            .or_else(|| Some(("changed", changed.first()?.clone())))
        {
            changed.remove(&key);
            self.report_changed(info, what, &key).await;
        }
        Ok(())
    }

    /// Reports a file that may have appeared only after the past time of the snapshot.
    async fn report_if_too_new(&self, info: &mut SnapshotInfo, file: &ManifestEntry) {
        if let Some((history, at)) = info.history.as_mut().zip(info.at)
            && !self.snapshot_store.mounted.dates_uploads_by_completion()
            && let Some(finding) = history.record_if_recent_upload(file, at, self.trusts_history)
        {
            self.observer.on_finding(finding).await;
        }
    }

    async fn report_changed(&self, info: &mut SnapshotInfo, what: &str, key: &Key) {
        let why = "while the snapshot was being created".to_owned();
        self.observer.on_finding(Finding::new(what, key.as_str(), why)).await;
        info.changed_files += 1;
        if info.changed.len() < NAMED_MAX {
            info.changed.push(key.to_string());
        }
    }
}

/// Reports the names under `path` that listings have skipped since `before`.
async fn report_skipped(
    reason: &SkipSummary,
    before: &[SkipSummary],
    path: &str,
    observer: &dyn CreationObserver,
) {
    let former = before.iter().find(|it| it.reason == reason.reason).map_or(0, |it| it.occurrences);
    let count = usize::try_from(reason.occurrences.saturating_sub(former)).unwrap_or(usize::MAX);
    // Search for `path` anywhere in the name, because the store may prepend its own prefix to the
    // key.
    let names: BTreeSet<_> =
        reason.latest.iter().take(count).filter(|it| it.contains(path)).collect();
    let why = format!("names that {} are left out", reason.reason.as_str());
    for name in names {
        observer.on_finding(Finding::new("unreadable", name, why.clone())).await;
    }
    if count > reason.latest.len() {
        observer
            .on_finding(Finding::new("unreadable", path, format!("{why}: too many files to show")))
            .await;
    }
}
