// SPDX-License-Identifier: Apache-2.0
//! A snapshot as a store. Names and statuses come from its manifest. Bytes come from where that
//! version is: in its place, among the store's former versions, or in a copy.

use std::sync::Arc;

use async_trait::async_trait;
use futures::TryStreamExt;
use larder_core::{
    Attributes, ByteRange, Error, ErrorKind, Key, Posix, Result, Span, Status, Version,
};
use larder_ufs::{
    Condition, Content, ListEntry, ListPage, ListRequest, ListStart, NewFile, Over, PartInfo,
    ReadOutcome, UnderStorage,
};
use tokio::sync::OnceCell;

use crate::{
    manifest::{Entry, Manifest},
    met::Met,
};

/// Classes of objects that have a status and can't be read.
const ARCHIVES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

#[derive(Debug, Clone)]
pub(crate) struct View {
    pub(crate) store: Arc<dyn UnderStorage>,
    pub(crate) name: String,
    /// What was there before versions were switched on is the version `null`.
    pub(crate) speaks_s3: bool,
    pub(crate) is_directory: bool,
    pub(crate) met: Option<Met>,
    pub(crate) manifest: Arc<OnceCell<Manifest>>,
}

impl View {
    pub(crate) async fn manifest(&self) -> Result<&Manifest> {
        let open = || async {
            let manifest = Manifest::open(&*self.store, &self.name).await?;
            if let Some(met) = &self.met {
                met.agree(&self.name, &manifest.index.about.id).await?;
            }
            Ok(manifest)
        };
        self.manifest.get_or_try_init(open).await
    }

    async fn entry(&self, key: &Key) -> Result<Entry> {
        let entry = self.manifest().await?.get(&*self.store, key).await?;
        let mut entry = entry
            .ok_or_else(|| Error::not_found(format!("the snapshot {} has no {key}", self.name)))?;
        entry.status.attributes.get_or_insert_default();
        Ok(entry)
    }

    /// Whether an entry could be read; `Denied` where not.
    pub(crate) async fn confirm(&self, entry: &Entry) -> Result<()> {
        let ask = |key: Key, version: Version| async move {
            if !self.is_directory {
                let there = self.store.stat(&key).await?;
                let class = there.attributes.and_then(|it| it.storage_class).unwrap_or_default();
                if there.version != version {
                    return Err(Error::stale("it is another one"));
                } else if !ARCHIVES.contains(&class.as_str()) {
                    return Ok(());
                }
            }
            self.read_at(entry, key, version, Span::Range(ByteRange::new(0, 1))).await.map(drop)
        };
        self.find(entry, ask).await
    }

    /// Bytes of an entry from one of its places.
    async fn read_at(
        &self,
        entry: &Entry,
        key: Key,
        version: Version,
        span: Span,
    ) -> Result<Content> {
        // A directory matches by date and length, which a file may get back when it is rewritten.
        // Nobody rewrites copies, so those stay good after a `chown`.
        let is_exact = self.is_directory && key == entry.key;
        let condition = if is_exact { Condition::None } else { Condition::Match(version.clone()) };
        match self.store.read(&key, span, &condition).await? {
            ReadOutcome::Content(content)
                if content.status.length == entry.status.length
                    && (!is_exact || content.status.version == version) =>
            {
                Ok(content)
            }
            _ => Err(Error::stale("it is another one")),
        }
    }

    /// What `ask` gives at the first place that has the version of an entry.
    async fn find<T, F: Future<Output = Result<T>>>(
        &self,
        entry: &Entry,
        ask: impl Fn(Key, Version) -> F,
    ) -> Result<T> {
        let (name, key, version) = (&self.name, &entry.key, &entry.status.version);
        let own = Key::new(&format!("{}{key}", self.manifest().await?.index.about.own))?;
        let id = entry.version_id().or(self.speaks_s3.then_some("null"));
        let places = [
            Some((own, version.clone())),
            entry.copy().ok().zip(entry.kept.clone()),
            id.and_then(|id| key.of_version(id).ok()).zip(Some(version.clone())),
        ];
        let mut refusal = None;
        for (place, version) in places.into_iter().flatten() {
            let is_former = place.version_id().is_some();
            match ask(place, version).await {
                // What lies there now may be locked or archived while another place is not.
                Err(error) if error.kind() == ErrorKind::Denied => {
                    refusal.get_or_insert(match is_former {
                        true => format!(
                            "{key} has changed since the snapshot {name}; let the mount's \
                             credentials read former versions (s3:GetObjectVersion); the store \
                             says: {error}"
                        ),
                        false => format!("the store refuses {key} of the snapshot {name}: {error}"),
                    });
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Stale
                            | ErrorKind::NotFound
                            | ErrorKind::Invalid
                            | ErrorKind::Unsupported
                    ) => {}
                found => return found,
            }
        }
        // As for an archived object: it has a name, and asking again does not help.
        Err(Error::denied(refusal.unwrap_or_else(|| {
            format!("the store no longer has {key} as it was in the snapshot {name}")
        })))
    }
}

/// A directory's listing tells only who may run a file, and a restore needs its mode. The file or
/// its copy, `found`, tells that where it is not the usual one.
fn give_mode(status: &mut Status, found: &Status) {
    let runs: u16 =
        (0..3).map(|who| u16::from((status.execute_bits >> who) & 1) << (3 * who)).sum();
    let attributes = status.attributes.get_or_insert_default();
    if **attributes == Attributes::default() {
        *attributes = found.attributes.clone().unwrap_or_default();
    }
    if runs > 0 && Posix::of(attributes).permissions.is_none() {
        Posix { permissions: Some(0o644 | runs), modified: None }.put_into(attributes);
    }
}

fn read_only<T>() -> Result<T> {
    Err(Error::denied("a snapshot can only be read"))
}

#[async_trait]
impl UnderStorage for View {
    async fn stat(&self, key: &Key) -> Result<Status> {
        Ok(self.entry(key).await?.status)
    }

    async fn read(&self, key: &Key, span: Span, condition: &Condition) -> Result<ReadOutcome> {
        let entry = self.entry(key).await?;
        let mut status = entry.status.clone();
        match condition {
            Condition::Match(it) if *it != status.version => {
                return Err(Error::stale(format!("{key} is another version")));
            }
            Condition::NoneMatch(it) if *it == status.version => {
                return Ok(ReadOutcome::Unchanged { modified: Some(status.modified) });
            }
            _ => {}
        }
        match span.resolve(status.length) {
            None => return Ok(ReadOutcome::OutOfRange(status)),
            Some(range) if range.is_empty() => {
                return Ok(ReadOutcome::Content(Content {
                    status,
                    range,
                    body: Box::pin(futures::stream::empty()),
                }));
            }
            _ => {}
        }
        let ask = |key, version| self.read_at(&entry, key, version, span);
        let content = self.find(&entry, ask).await?;
        if self.is_directory {
            give_mode(&mut status, &content.status);
        }
        Ok(ReadOutcome::Content(Content { status, ..content }))
    }

    async fn part(&self, key: &Key, _: u32) -> Result<Option<(Status, PartInfo)>> {
        self.entry(key).await.map(|_| None)
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        let (manifest, prefix, mut page) =
            (self.manifest().await?, &request.prefix, ListPage::default());
        let mut after = match &request.start {
            ListStart::Beginning => String::new(),
            ListStart::After(key) | ListStart::Token(key) => key.clone(),
        };
        loop {
            let start = format!("{after}\0").max(prefix.clone());
            let next = manifest.from(&*self.store, &start).try_next().await?;
            let Some(Entry { key, status, .. }) =
                next.filter(|it| it.key.as_str().starts_with(prefix))
            else {
                return Ok(page);
            };
            if page.entries.len() + page.prefixes.len() >= request.max.max(1) as usize {
                return Ok(ListPage { next: Some(after), ..page });
            }
            after = key.to_string();
            match request
                .delimiter
                .as_ref()
                .filter(|it| !it.is_empty())
                .and_then(|it| Some(after[prefix.len()..].find(it)? + it.len()))
            {
                Some(end) => {
                    after.truncate(prefix.len() + end);
                    page.prefixes.push(after.clone());
                    after.push(char::MAX);
                }
                None => page.entries.push(ListEntry { key, status, storage_class: None }),
            }
        }
    }

    async fn write(&self, _: &Key, _: NewFile<'_>) -> Result<Status> {
        read_only()
    }

    async fn delete(&self, _: &Key) -> Result<()> {
        read_only()
    }

    async fn copy(&self, _: &Key, _: &Key, _: Option<&Attributes>, _: Over<'_>) -> Result<Status> {
        read_only()
    }

    fn uri(&self, key: &Key) -> String {
        self.store.uri(key)
    }
}
