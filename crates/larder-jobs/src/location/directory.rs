// SPDX-License-Identifier: Apache-2.0
//! The directories that a job operates on, in a mount or on the local machine.
//!
//! Jobs bypass the cache for both kinds of directory, so that data in transit does not displace the
//! data that the node's readers need. Keys are relative to the directory.

use std::sync::Arc;

use futures::StreamExt;
use larder_client::{
    Filesystem, Grant, MountRecord,
    message::StatRequest,
    write::{FetchReply, FetchRequest, Precondition, Removal, WriteRequest},
};
use larder_core::{
    Attributes, ByteRange, Error, ErrorKind, FileStatus, Key, MountName, Path, RangeSpec,
    RemovalCondition, Result, StoreKind, UnixMillis, Version, optional, tree::Symlinks,
};
use larder_ufs::{
    Condition, Fingerprint, NewFile, ReadOutcome, WritePrecondition,
    mount::{MountedStore, StoreConfig, StoreContext, open},
    priority::{Priority, Urgency},
};

use crate::{
    location::{hard_links::HardLinks, local::LocalEntryKind},
    select::filter::Filter,
};

/// URI prefix of local directories.
pub(crate) const FILE: &str = "file://";

/// A job's source or destination directory, accessed on behalf of a caller.
#[derive(Debug, Clone)]
pub(crate) enum Location {
    Mount {
        filesystem: Arc<Filesystem>,
        caller: Grant,
        /// The directory's path. Its key is empty or ends with a slash.
        directory: Path,
        /// Whether a file with the directory's name is included, under the empty key.
        with_file: bool,
        /// Whether to bypass cached metadata and always query the store. Set when the metadata
        /// decides which files are modified.
        revalidate: bool,
        view: LocationView,
    },
    /// A local directory. Its store is rooted at `/`, so that links may point anywhere.
    Local { store: MountedStore, prefix: String, with_file: bool, view: LocationView },
}

/// Job-specific settings for listing and reading a location.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocationView {
    /// Whether the symbolic links of a local directory are followed.
    pub(crate) symlinks: Symlinks,
    /// Local directories excluded by this filter are not traversed.
    pub(crate) filter: Option<Arc<Filter>>,
    /// When the job started.
    pub(crate) began: UnixMillis,
    /// Hard links modified by the job, shared by all its locations.
    pub(crate) hard_links: Arc<HardLinks>,
}

/// A file in a location.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    /// The key, relative to the location's directory.
    pub(crate) key: String,
    pub(crate) status: FileStatus,
}

impl Entry {
    /// Returns the entry of a file that has not been looked up, and may not exist.
    pub(crate) fn unknown(key: String) -> Self {
        let version = Version::unknown();
        let modified = UnixMillis(0);
        let status = FileStatus { length: 0, version, modified, attributes: None, execute_bits: 0 };
        Self { key, status }
    }

    /// Returns whether the entry is a directory marker.
    pub(crate) fn is_marker(&self) -> bool {
        self.status.length == 0 && (self.key.is_empty() || self.key.ends_with('/'))
    }
}

/// Returns whether a location is on the local machine of the node that received the job.
pub(crate) fn is_local(location: &str) -> bool {
    location.starts_with(FILE)
}

impl Location {
    /// Opens `/mount/directory/` or `file:///directory/`.
    pub(crate) fn open(
        location: &str,
        filesystem: &Arc<Filesystem>,
        caller: &Grant,
        seams: &StoreContext,
    ) -> Result<Self> {
        if is_local(location) {
            let config = StoreConfig { uri: format!("{FILE}/"), ..StoreConfig::default() };
            let store = open(&config, &MountName::new("local")?, seams.clone())?;
            let directory = location[FILE.len()..].trim_matches('/');
            let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
            let with_file = !location.ends_with('/');
            let view = LocationView::default();
            return Ok(Self::Local { store, prefix, with_file, view });
        }
        let mut directory = filesystem.resolve(location)?;
        filesystem.mount(&directory.mount)?;
        let key = directory.key.as_str();
        let with_file = !key.is_empty() && !key.ends_with('/');
        if with_file {
            directory.key = Key::new(&format!("{key}/"))?;
        }
        let filesystem = Arc::clone(filesystem);
        let caller = caller.clone();
        Ok(Self::Mount {
            filesystem,
            caller,
            directory,
            with_file,
            revalidate: true,
            view: LocationView::default(),
        })
    }

    /// Returns this location with a different view.
    pub(crate) fn with_view(mut self, new: LocationView) -> Self {
        let (Self::Mount { view, .. } | Self::Local { view, .. }) = &mut self;
        *view = new;
        self
    }

    pub(crate) fn view(&self) -> &LocationView {
        let (Self::Mount { view, .. } | Self::Local { view, .. }) = self;
        view
    }

    /// Returns this location with symbolic links treated as files instead of followed.
    pub(crate) fn keeping_links(&self) -> Self {
        self.clone().with_view(LocationView { symlinks: Symlinks::Keep, ..self.view().clone() })
    }

    /// Returns this location for read-only use: cached metadata is used while it is fresh.
    pub(crate) fn with_cached_metadata(mut self) -> Self {
        if let Self::Mount { revalidate: now, .. } = &mut self {
            *now = false;
        }
        self
    }

    /// Returns a file's display name, which Larder also accepts as a path.
    pub(crate) fn name(&self, key: &str) -> String {
        match self {
            Self::Mount { directory, with_file: true, .. } if key.is_empty() => {
                directory.to_string().trim_end_matches('/').to_owned()
            }
            Self::Mount { directory, .. } => format!("{directory}{key}"),
            Self::Local { prefix, with_file: true, .. } if key.is_empty() => {
                format!("{FILE}/{}", prefix.trim_end_matches('/'))
            }
            Self::Local { prefix, .. } => format!("{FILE}/{prefix}{key}"),
        }
    }

    /// Returns whether the location is the root of a mount.
    pub(crate) fn is_mount_root(&self) -> bool {
        matches!(self, Self::Mount { directory, .. } if directory.key.is_root())
    }

    /// Returns the mount that contains the location.
    pub(crate) fn mount(&self) -> Option<&MountName> {
        match self {
            Self::Mount { directory, .. } => Some(&directory.mount),
            Self::Local { .. } => None,
        }
    }

    pub(crate) fn kind(&self) -> StoreKind {
        match self {
            Self::Mount { filesystem, directory, .. } => filesystem.kind(&directory.mount),
            Self::Local { .. } => StoreKind::Directory,
        }
    }

    /// Returns whether the location is a local directory, mounted or not.
    pub(crate) fn is_directory(&self) -> bool {
        self.kind() == StoreKind::Directory
    }

    /// Returns the location's key prefix in its store.
    pub(crate) fn prefix(&self) -> &str {
        match self {
            Self::Mount { directory, .. } => directory.key.as_str(),
            Self::Local { prefix, .. } => prefix,
        }
    }

    /// Returns the location's URI without the store's address; ends with a slash.
    pub(crate) fn uri(&self) -> String {
        match self {
            Self::Mount { filesystem, directory, .. } => {
                let uri = |record: MountRecord| record.store_uri(&directory.key);
                filesystem.mount(&directory.mount).map_or_else(|_| directory.to_string(), uri)
            }
            Self::Local { prefix, .. } => format!("{FILE}/{prefix}"),
        }
    }

    /// Returns the parent directory and the location's name in it.
    pub(crate) fn parent(&self) -> Result<(Self, String)> {
        let path = self.prefix().strip_suffix('/').unwrap_or_default();
        let (above, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        let mut parent = self.clone();
        match &mut parent {
            Self::Mount { directory, with_file, .. } => {
                (directory.key, *with_file) = (Key::new(above)?, false);
            }
            Self::Local { prefix, with_file, .. } => (*prefix, *with_file) = (above.into(), false),
        }
        Ok((parent, name.to_owned()))
    }

    /// Reads the listed version of a file.
    ///
    /// Fails with `Stale` if it has changed.
    pub(crate) async fn read(&self, entry: &Entry) -> Result<FetchReply> {
        self.read_for(None, entry).await
    }

    /// Like [`Location::read`], for an upload to `to`.
    pub(crate) async fn read_for(&self, to: Option<&Self>, entry: &Entry) -> Result<FetchReply> {
        if entry.status.is_link() && self.is_directory() {
            return Box::pin(self.read_link(entry)).await;
        }
        self.read_span(entry, RangeSpec::All, to).await
    }

    /// Reads a byte range of the listed version of a file.
    pub(crate) async fn read_part(&self, entry: &Entry, range: ByteRange) -> Result<FetchReply> {
        self.read_span(entry, RangeSpec::Range(range), None).await
    }

    async fn read_span(
        &self,
        entry: &Entry,
        span: RangeSpec,
        to: Option<&Self>,
    ) -> Result<FetchReply> {
        let version = Some(entry.status.version.clone()).filter(|version| version.is_known());
        match self {
            Self::Mount { filesystem, caller, .. } => {
                let feeds_upload = to.is_some_and(|to| to.mount() == self.mount());
                let request =
                    FetchRequest { path: self.path(&entry.key)?, version, span, feeds_upload };
                filesystem.fetch(caller, request).await
            }
            Self::Local { store, .. } => {
                let condition = version.map_or(Condition::None, Condition::Match);
                let key = self.store_key(&entry.key)?;
                match bulk(store).read(&key, span, &condition).await? {
                    ReadOutcome::Content(content) => {
                        Ok(FetchReply { status: content.status, body: content.body })
                    }
                    ReadOutcome::Unchanged { .. } | ReadOutcome::OutOfRange(_) => {
                        Err(Error::stale("file has changed since it was listed"))
                    }
                }
            }
        }
    }

    /// Writes a file, provided that the destination still matches the listed entry `over`.
    pub(crate) async fn write(
        &self,
        key: &str,
        file: FetchReply,
        over: Option<&Entry>,
    ) -> Result<FileStatus> {
        let FetchReply { status, body } = file;
        let attributes = status.attributes.map(|attributes| *attributes).unwrap_or_default();
        match self {
            Self::Mount { filesystem, caller, .. } => {
                let request = WriteRequest {
                    path: self.path(key)?,
                    length: status.length,
                    body,
                    attributes,
                    only_if: Some(unchanged_precondition(over)),
                    is_bulk: true,
                };
                filesystem.write(caller, request).await
            }
            Self::Local { store, .. } => {
                let over = over.map_or(WritePrecondition::IfAbsent, |it| {
                    WritePrecondition::IfVersion(&it.status.version)
                });
                let file = NewFile {
                    length: status.length,
                    body,
                    attributes: &attributes,
                    precondition: over,
                };
                bulk(store).write(&self.store_key(key)?, file).await
            }
        }
    }

    /// Creates the local directory for a marker, or marks it to be kept when empty.
    pub(crate) async fn make_directory(&self, marker: &Entry) -> Result<()> {
        let body = futures::stream::empty().boxed();
        let attributes = Attributes::default();
        match self {
            Self::Mount { filesystem, caller, .. } => {
                let path = self.path(&marker.key)?;
                let only_if = None;
                let request =
                    WriteRequest { path, length: 0, body, attributes, only_if, is_bulk: true };
                filesystem.write(caller, request).await.map(drop)
            }
            Self::Local { store, .. } => {
                let file = NewFile::new(0, body, &attributes);
                bulk(store).write(&self.store_key(&marker.key)?, file).await.map(drop)
            }
        }
    }

    /// Returns whether both locations are in the same store, which allows server-side copies.
    pub(crate) fn is_in_store_of(&self, other: &Self) -> bool {
        let record = |location: &Self| match location {
            Self::Mount { filesystem, directory, .. } => filesystem.mount(&directory.mount).ok(),
            Self::Local { .. } => None,
        };
        record(self).zip(record(other)).is_some_and(|(one, other)| {
            one.name == other.name
                || (one.is_s3() && other.is_s3() && one.endpoint == other.endpoint)
        })
    }

    /// Removes a file or link.
    pub(crate) async fn remove(&self, file: &Entry, only_if: RemovalCondition) -> Result<()> {
        match self.inspect(&file.key).await {
            LocalEntryKind::LinkAbove(link) => Err(Error::denied(format!(
                "refusing to remove files behind the symbolic link {}; remove the link, or \
                 exclude it",
                self.name(&link)
            ))),
            LocalEntryKind::Link => Box::pin(self.remove_link(&file.key)).await,
            // The job's own removals change these versions, so the caller's check must do.
            _ if self.is_directory()
                && (file.is_marker() || self.view().hard_links.contains(&file.status)) =>
            {
                self.delete(&file.key, RemovalCondition::None).await
            }
            _ => self.delete(&file.key, only_if).await,
        }
    }

    /// Deletes a key in the store.
    pub(crate) async fn delete(&self, key: &str, only_if: RemovalCondition) -> Result<()> {
        let removed = match self {
            Self::Mount { filesystem, caller, .. } => {
                let removal = Removal { only_if, is_bulk: true };
                filesystem.writer().remove(caller, self.path(key)?, removal).await
            }
            Self::Local { store, .. } => {
                store.remove(&self.store_key(key)?, &only_if, Urgency::Bulk).await
            }
        };
        removed.map_err(|error| if error.kind() == ErrorKind::Stale { modified() } else { error })
    }

    /// Removes a listed file.
    ///
    /// Fails with `Stale` if it was modified since.
    pub(crate) async fn remove_unchanged(&self, listed: &Entry) -> Result<()> {
        let Some(now) = self.stat_unchanged(listed).await? else { return Ok(()) };
        self.remove(&now, RemovalCondition::JustSeen(now.status.version.clone())).await
    }

    /// Stats a listed file that is about to be removed.
    ///
    /// Fails with `Stale` if it was modified.
    pub(crate) async fn stat_unchanged(&self, listed: &Entry) -> Result<Option<Entry>> {
        let Some(now) = self.stat(&listed.key).await? else { return Ok(None) };
        // The time of a directory proves nothing. The job's own removals change it, and a mount
        // stores it some time after the change of an entry.
        let is_directory = listed.is_marker() && now.is_marker();
        if !is_directory && !self.is_unchanged(&listed.status, &now.status) {
            return Err(modified());
        }
        Ok(Some(now))
    }

    /// Returns whether a file is unchanged between two stats, apart from this job's own changes.
    pub(crate) fn is_unchanged(&self, before: &FileStatus, now: &FileStatus) -> bool {
        // Compare whole seconds, because some store responses have only one-second resolution.
        let [one, other] = [now, before].map(|status| status.modified.0.div_euclid(1_000));
        let is_relinked = || self.view().hard_links.contains(now) && has_same_content(before, now);
        one == other
            && (!before.version.is_known() || now.version == before.version || is_relinked())
    }

    /// Returns a listed file's metadata including its attributes.
    ///
    /// Fails with `Stale` if it has changed.
    pub(crate) async fn full_status(&self, listed: &Entry) -> Result<FileStatus> {
        if listed.status.attributes.is_some() {
            return Ok(listed.status.clone());
        }
        let now = self.stat(&listed.key).await?;
        let version = &listed.status.version;
        let now = now.filter(|Entry { status, .. }| {
            status.version == *version
                || !version.is_known()
                || has_same_content(&listed.status, status)
        });
        let stale =
            || Error::stale(format!("{} has changed since it was listed", self.name(&listed.key)));
        // The listing's timestamp is more precise.
        Ok(FileStatus { modified: listed.status.modified, ..now.ok_or_else(stale)?.status })
    }

    /// Returns a file's full key in its store.
    pub(crate) fn store_key(&self, key: &str) -> Result<Key> {
        match self {
            Self::Mount { .. } => Ok(self.path(key)?.key),
            Self::Local { .. } => Key::new(&self.name(key)[FILE.len() + 1..]),
        }
    }

    /// Returns a file's path in its mount.
    pub(crate) fn path(&self, key: &str) -> Result<Path> {
        let name = self.name(key);
        let Some(mount) = self.mount() else { return name.parse() };
        Ok(Path::new(mount.clone(), Key::new(name.get(mount.directory().len()..).unwrap_or(""))?))
    }
}

fn modified() -> Error {
    Error::stale("file was modified during the job and was not removed")
}

/// Returns whether two versions of a local file differ at most in their ctime.
fn has_same_content(before: &FileStatus, now: &FileStatus) -> bool {
    let fingerprints = Fingerprint::parse(&before.version).zip(Fingerprint::parse(&now.version));
    fingerprints.is_some_and(|(before, now)| now.is_continuation_of(&before))
}

fn bulk(store: &MountedStore) -> Arc<dyn larder_ufs::UnderStorage> {
    store.with_priority(&Priority::new(Urgency::Bulk))
}

/// Returns a write precondition that holds only if the destination has not changed since it was
/// listed. This keeps a job from overwriting a concurrent write.
pub(crate) fn unchanged_precondition(over: Option<&Entry>) -> Precondition {
    match over {
        Some(entry) if entry.status.version.is_known() => {
            Precondition::Matches(entry.status.version.clone())
        }
        _ => Precondition::Absent,
    }
}

impl Location {
    /// Fetches a file's current metadata from its store.
    pub(crate) async fn stat(&self, key: &str) -> Result<Option<Entry>> {
        if self.view().symlinks == Symlinks::Keep
            && self.is_directory()
            && !self.name(key).ends_with('/')
            && let Some(link) = Box::pin(self.link(key)).await?
        {
            return Ok(Some(Entry { key: key.to_owned(), status: link.status }));
        }
        let found = match self {
            Self::Mount { filesystem, caller, revalidate: true, .. } => {
                filesystem.bulk_stat(caller, self.path(key)?).await
            }
            // A read-only job uses a regular stat, so that the metadata is cached.
            Self::Mount { filesystem, caller, .. } => {
                let request = StatRequest { now: true, ..StatRequest::new(self.path(key)?) };
                filesystem.stat(caller, request).await.map(|found| found.status)
            }
            Self::Local { store, .. } => bulk(store).stat(&self.store_key(key)?).await,
        };
        Ok(optional(found)?.map(|status| Entry { key: key.to_owned(), status }))
    }
}

/// Returns the error for a file that is left alone because it was written during the job.
pub(crate) fn concurrent_write_error(location: &Location, key: &str) -> Error {
    let name = location.name(key);
    Error::stale(format!("{name} was written during the job; leaving it until the next run"))
}
