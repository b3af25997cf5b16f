// SPDX-License-Identifier: Apache-2.0
//! The directories that a job goes through: of a mount, or of this machine.
//!
//! Both are listed in the order of their keys as their stores have them now, and read past the
//! cache: what is moved through a node is not what its readers want. Keys are relative to the
//! directory.

use std::sync::Arc;

use futures::{StreamExt, stream::BoxStream};
use larder_client::{
    Caller, Filesystem,
    message::{ListEntry, ListRequest, ListStart, StatRequest},
    write::{FetchRequest, Fetched, Precondition, WriteRequest},
};
use larder_core::{
    ByteRange, Error, ErrorKind, Key, MountName, Path, Result, Span, Status, Version,
};
use larder_ufs::{
    Condition, NewFile, Over, ReadOutcome,
    mount::{MountedStore, Seams, StoreConfig, open},
    priority::{Priority, Urgency},
};

/// Keys that one request lists.
const PAGE: u32 = 1_000;
/// How local directories are written.
pub(crate) const FILE: &str = "file://";

/// A directory, for somebody.
#[derive(Debug, Clone)]
pub(crate) enum Place {
    Mount {
        filesystem: Arc<Filesystem>,
        caller: Caller,
        /// Its key is empty or ends with a slash.
        directory: Path,
        /// The file of the same name belongs to it, under the empty key.
        with_file: bool,
        /// The store is asked in any case: files are changed by the answer.
        now: bool,
    },
    /// The store is the whole machine, so that links may lead anywhere.
    Local { store: MountedStore, prefix: String, with_file: bool },
}

/// A file in it.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    /// Relative to the directory.
    pub(crate) key: String,
    pub(crate) status: Status,
}

impl Entry {
    /// Whether it only stands for a directory.
    pub(crate) fn is_marker(&self) -> bool {
        self.status.length == 0 && (self.key.is_empty() || self.key.ends_with('/'))
    }
}

/// What a page of a listing has.
pub(crate) struct Page {
    pub(crate) entries: Vec<Entry>,
    pub(crate) next: Option<ListStart>,
}

/// Whether a job's place lies on the machine of the node that is asked.
pub(crate) fn is_local(place: &str) -> bool {
    place.starts_with(FILE)
}

impl Place {
    /// `/mount/directory/` or `file:///directory/`.
    pub(crate) fn open(
        place: &str,
        filesystem: &Arc<Filesystem>,
        caller: &Caller,
        seams: &Seams,
    ) -> Result<Self> {
        if is_local(place) {
            let config = StoreConfig { uri: format!("{FILE}/"), ..StoreConfig::default() };
            let store = open(&config, &MountName::new("local")?, seams.clone())?;
            let directory = place[FILE.len()..].trim_matches('/');
            let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
            return Ok(Self::Local { store, prefix, with_file: !place.ends_with('/') });
        }
        let mut directory: Path = place.parse()?;
        filesystem.mount(&directory.mount)?;
        let key = directory.key.as_str();
        let with_file = !key.is_empty() && !key.ends_with('/');
        if with_file {
            directory.key = Key::new(&format!("{key}/"))?;
        }
        let (filesystem, caller) = (Arc::clone(filesystem), caller.clone());
        Ok(Self::Mount { filesystem, caller, directory, with_file, now: true })
    }

    /// The same for who only reads: what is known will do while it is fresh.
    pub(crate) fn by_freshness(mut self) -> Self {
        if let Self::Mount { now, .. } = &mut self {
            *now = false;
        }
        self
    }

    /// A file's name for people, which also names it to Larder.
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

    /// Whether it is a whole mount.
    pub(crate) fn is_top(&self) -> bool {
        matches!(self, Self::Mount { directory, .. } if directory.key.is_root())
    }

    /// The page that follows the key `after`, in order. Ranges and comparisons rest on that order:
    /// without it files would be skipped, or taken for extra ones and removed.
    pub(crate) async fn list_after(&self, start: &ListStart, after: &str) -> Result<Page> {
        let mut page = self.list(start).await?;
        page.entries.sort_by(|one, other| one.key.cmp(&other.key));
        match page.entries.first() {
            Some(first) if !after.is_empty() && *first.key <= *after => {
                Err(Error::unsupported(format!(
                    "the store lists {} after {}; a job needs keys in the order of their bytes, \
                     or a list of them with --files-from",
                    self.name(&first.key),
                    self.name(after)
                )))
            }
            _ => Ok(page),
        }
    }

    /// Files behind a key, as the store lists them.
    pub(crate) async fn list(&self, start: &ListStart) -> Result<Page> {
        match self {
            Self::Mount { filesystem, caller, directory, with_file, now } => {
                let prefix = directory.key.as_str();
                let mut entries = Vec::new();
                if *with_file && *start == ListStart::Beginning {
                    let request = StatRequest { now: *now, ..StatRequest::of(self.path("")?) };
                    match filesystem.stat(caller, request).await {
                        Ok(found) => {
                            entries.push(Entry { key: String::new(), status: found.status })
                        }
                        Err(error) if error.kind() == ErrorKind::NotFound => {}
                        Err(error) => return Err(error),
                    }
                }
                let start = match start {
                    ListStart::After(key) => ListStart::After(format!("{prefix}{key}")),
                    start => start.clone(),
                };
                let request = ListRequest {
                    mount: directory.mount.clone(),
                    prefix: prefix.to_owned(),
                    delimiter: None,
                    start,
                    max: PAGE,
                    current: false,
                    now: *now,
                };
                let page = filesystem.list(caller, request).await?.page;
                let entry = |entry: &ListEntry| Entry {
                    key: entry.key.as_str()[prefix.len()..].to_owned(),
                    status: entry.status.clone(),
                };
                entries.extend(page.entries.iter().map(entry));
                Ok(Page { entries, next: page.next.clone().map(ListStart::Token) })
            }
            Self::Local { store, prefix, .. } => {
                let start = match start.clone() {
                    ListStart::Beginning => larder_ufs::ListStart::Beginning,
                    ListStart::After(key) => larder_ufs::ListStart::After(format!("{prefix}{key}")),
                    ListStart::Token(token) => larder_ufs::ListStart::Token(token),
                };
                let prefix = prefix.clone();
                let request = larder_ufs::ListRequest {
                    prefix: prefix.clone(),
                    delimiter: None,
                    start,
                    max: PAGE,
                };
                let page = bulk(store).list(&request).await?;
                let entry = |entry: larder_ufs::ListEntry| Entry {
                    key: entry.key.as_str()[prefix.len()..].to_owned(),
                    status: entry.status,
                };
                let entries = page.entries.into_iter().map(entry).collect();
                Ok(Page { entries, next: page.next.map(ListStart::Token) })
            }
        }
    }

    /// All files behind one key and up to another.
    pub(crate) fn entries(
        &self,
        after: &str,
        end: Option<String>,
    ) -> BoxStream<'static, Result<Entry>> {
        let start = match after {
            "" => ListStart::Beginning,
            after => ListStart::After(after.to_owned()),
        };
        let place = self.clone();
        let first = Some((start, after.to_owned()));
        let pages = futures::stream::try_unfold(first, move |start| {
            let (place, end) = (place.clone(), end.clone());
            async move {
                let Some((start, after)) = start else { return Ok(None) };
                let Page { mut entries, next } = place.list_after(&start, &after).await?;
                let mut next = next.zip(Some(entries.last().map_or(after, |it| it.key.clone())));
                if let Some(end) = end {
                    if entries.last().is_some_and(|last| last.key >= end) {
                        next = None;
                    }
                    entries.retain(|entry| entry.key <= end);
                }
                Ok::<_, Error>(Some((entries, next)))
            }
        });
        let entries = pages.map(|page| match page {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        });
        entries.flat_map(futures::stream::iter).boxed()
    }

    /// The bytes of a file as it was listed, or `Stale`.
    pub(crate) async fn read(&self, entry: &Entry) -> Result<Fetched> {
        self.read_span(entry, Span::All).await
    }

    /// The same for some of them.
    pub(crate) async fn read_part(&self, entry: &Entry, range: ByteRange) -> Result<Fetched> {
        self.read_span(entry, Span::Range(range)).await
    }

    async fn read_span(&self, entry: &Entry, span: Span) -> Result<Fetched> {
        let version = Some(entry.status.version.clone()).filter(|version| version.is_told());
        match self {
            Self::Mount { filesystem, caller, .. } => {
                let request = FetchRequest { path: self.path(&entry.key)?, version, span };
                filesystem.fetch(caller, request).await
            }
            Self::Local { store, .. } => {
                let condition = version.map_or(Condition::None, Condition::Match);
                let key = self.local_key(&entry.key)?;
                match bulk(store).read(&key, span, &condition).await? {
                    ReadOutcome::Content(content) => {
                        Ok(Fetched { status: content.status, body: content.body })
                    }
                    ReadOutcome::Unchanged { .. } | ReadOutcome::OutOfRange(_) => {
                        Err(Error::stale("it has other bytes than before"))
                    }
                }
            }
        }
    }

    /// Writes a file over what was listed there.
    pub(crate) async fn write(
        &self,
        key: &str,
        file: Fetched,
        over: Option<&Entry>,
    ) -> Result<Status> {
        let Fetched { status, body } = file;
        let attributes = status.attributes.map(|attributes| *attributes).unwrap_or_default();
        match self {
            Self::Mount { filesystem, caller, .. } => {
                let request = WriteRequest {
                    path: self.path(key)?,
                    length: status.length,
                    body,
                    attributes,
                    only_if: Some(seen(over)),
                    is_bulk: true,
                };
                filesystem.write(caller, request).await
            }
            Self::Local { store, .. } => {
                let over = over.map_or(Over::Nothing, |it| Over::Version(&it.status.version));
                let file = NewFile { length: status.length, body, attributes: &attributes, over };
                bulk(store).write(&self.local_key(key)?, file).await
            }
        }
    }

    /// Whether this is a marker, and files here lie in the directory that it stands for.
    pub(crate) async fn has_directory(&self, marker: &Entry) -> Result<bool> {
        if !marker.is_marker() {
            return Ok(false);
        }
        let next = self.entries(&marker.key, None).next().await.transpose()?;
        // An empty directory of this machine shows itself, and is what the job is about.
        let is_top = self.name(&marker.key).ends_with('/') && marker.key.is_empty();
        Ok(is_top || next.is_some_and(|next| next.key.starts_with(&marker.key)))
    }

    /// Whether both lie in one store, which then copies by itself.
    pub(crate) fn is_in_store_of(&self, other: &Self) -> bool {
        let record = |place: &Self| match place {
            Self::Mount { filesystem, directory, .. } => filesystem.mount(&directory.mount).ok(),
            Self::Local { .. } => None,
        };
        record(self).zip(record(other)).is_some_and(|(one, other)| {
            one.name == other.name
                || (one.is_at_s3() && other.is_at_s3() && one.endpoint == other.endpoint)
        })
    }

    /// Removes a file; where a version is named and the store can judge, only that.
    pub(crate) async fn remove(&self, key: &str, version: Option<Version>) -> Result<()> {
        // Links are followed, and what lies behind one has another name too.
        if let Some(link) = self.link_above(key).await {
            let link = link.display();
            return Err(Error::denied(format!(
                "nothing is removed behind the link {link}; remove the link, or exclude it"
            )));
        }
        match self {
            Self::Mount { filesystem, caller, .. } => {
                filesystem.bulk_remove(caller, self.path(key)?, version).await
            }
            Self::Local { store, .. } => bulk(store).delete(&self.local_key(key)?).await,
        }
    }

    /// Removes a file as it was listed; `Stale` where somebody wrote it since. That is also what a
    /// copy onto itself looks like.
    pub(crate) async fn remove_unchanged(&self, listed: &Entry) -> Result<()> {
        let Some(Entry { status: now, .. }) = self.look(&listed.key).await? else { return Ok(()) };
        let before = &listed.status;
        // Some answers of a store have whole seconds only.
        let [one, other] = [&now, before].map(|status| status.modified.0.div_euclid(1_000));
        if one != other || (before.version.is_told() && now.version != before.version) {
            return Err(Error::stale("it was written meanwhile; it was not removed"));
        }
        self.remove(&listed.key, Some(now.version)).await
    }

    /// The same file with its attributes, or `Stale`.
    pub(crate) async fn described(&self, listed: &Entry) -> Result<Status> {
        if listed.status.attributes.is_some() {
            return Ok(listed.status.clone());
        }
        let (now, version) = (self.look(&listed.key).await?, &listed.status.version);
        let now = now.filter(|now| now.status.version == *version || !version.is_told());
        let stale = || Error::stale(format!("{} was changed meanwhile", self.name(&listed.key)));
        // A listing's date is the more exact one.
        Ok(Status { modified: listed.status.modified, ..now.ok_or_else(stale)?.status })
    }

    fn local_key(&self, key: &str) -> Result<Key> {
        Key::new(&self.name(key)[FILE.len() + 1..])
    }

    /// A file of a mount.
    pub(crate) fn path(&self, key: &str) -> Result<Path> {
        self.name(key).parse()
    }
}

fn bulk(store: &MountedStore) -> Arc<dyn larder_ufs::UnderStorage> {
    store.with(&Priority::new(Urgency::Bulk))
}

/// What has to be where a file is written: what was listed there, so that nobody's later file is
/// replaced.
pub(crate) fn seen(over: Option<&Entry>) -> Precondition {
    match over {
        Some(entry) if entry.status.version.is_told() => {
            Precondition::Is(entry.status.version.clone())
        }
        _ => Precondition::Absent,
    }
}

impl Place {
    /// A file as its store has it now.
    pub(crate) async fn look(&self, key: &str) -> Result<Option<Entry>> {
        let found = match self {
            Self::Mount { filesystem, caller, now: true, .. } => {
                filesystem.bulk_stat(caller, self.path(key)?).await
            }
            // Who reads wants it kept.
            Self::Mount { filesystem, caller, .. } => {
                let request = StatRequest { now: true, ..StatRequest::of(self.path(key)?) };
                filesystem.stat(caller, request).await.map(|found| found.status)
            }
            Self::Local { store, .. } => bulk(store).stat(&self.local_key(key)?).await,
        };
        match found {
            Ok(status) => Ok(Some(Entry { key: key.to_owned(), status })),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}
