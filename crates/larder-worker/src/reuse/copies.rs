// SPDX-License-Identifier: Apache-2.0
//! Lets a server-side copy use the cached pages of its source.
//!
//! Object stores rename by copying and deleting, and a copy does not say whether a delete will
//! follow. So a copy only records a *link* to its source, in memory. While the source exists, a
//! miss on the copy is fetched from the source's pages. When the source is removed or replaced, its
//! pages pass to the copy by a rename of their backing file. They are copied instead if the file is
//! small or the copy falls under another rule, whose quota must admit them.
//!
//! A link that is lost, by a restart or because the table is full, only costs a fetch.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt};
use larder_core::{
    ByteRange, Clock, ContentId, FileContent, Path, SEGMENT_SIZE, page::SMALL_FILE_MAX,
};
use larder_pages::PageStore;
use larder_protocol::wire::write::ByteStream;
use parking_lot::Mutex;
use tokio::sync::RwLock;

use super::{
    pieces::{Piece, read_cached},
    sink::{PageSink, PageSinks},
};
use crate::{resources::Resources, rules::RuleEngine};

/// Maximum number of links. The oldest is dropped first.
const LINKS_MAX: usize = 65_536;
/// How long a fetch waits for a backing file that is being renamed.
const RENAME_WAIT_MAX: Duration = Duration::from_secs(2);

/// A version of the file at a path.
#[derive(Debug, Clone)]
pub(crate) struct CachedFile {
    pub(crate) path: Path,
    pub(crate) content: FileContent,
}

/// The copies whose bytes are cached under the content id of their source.
#[derive(Debug)]
pub(crate) struct Copies {
    table: Mutex<LinkTable>,
    pages: Arc<PageStore>,
    clock: Clock,
    rules: Arc<RuleEngine>,
    sinks: Arc<PageSinks>,
}

#[derive(Debug, Clone)]
struct Link {
    copy: CachedFile,
    /// The content that has the pages. Once they have passed to the copy, the copy itself.
    source: ContentId,
    /// Locked for writing while the pages are renamed. Shared by all links to one source.
    renaming: Arc<RwLock<()>>,
}

#[derive(Debug, Default)]
struct LinkTable {
    /// The links by serial number, oldest first.
    links: BTreeMap<u64, Link>,
    by_copy: BTreeMap<ContentId, u64>,
    by_source: BTreeMap<(ContentId, u64), ContentId>,
    serial: u64,
}

impl Copies {
    pub(crate) fn new(
        resources: &Resources,
        rules: &Arc<RuleEngine>,
        sinks: &Arc<PageSinks>,
    ) -> Arc<Self> {
        let Resources { pages, clock, .. } = resources.clone();
        let table = Mutex::default();
        let rules = Arc::clone(rules);
        let sinks = Arc::clone(sinks);
        Arc::new(Self { table, pages, clock, rules, sinks })
    }

    /// Returns the content that has the most of `content`'s pages: itself, or the source that it
    /// was copied from. Returns `None` if neither has any.
    pub(crate) fn holder(&self, content: FileContent) -> Option<FileContent> {
        let link = self
            .table
            .lock()
            .get(content.id)
            .map(|it| (it.source, it.renaming.try_read().is_err()));
        let source = link.map(|(id, _)| FileContent { id, ..content });
        // While the pages are being renamed, neither content lists them.
        if link.is_some_and(|(_, is_renaming)| is_renaming) {
            return source;
        }
        let cached = source.into_iter().chain([content]).map(|it| (it, self.pages.presence(it)));
        let (holder, presence) = cached.max_by_key(|(_, presence)| presence.bytes)?;
        (presence.pages > 0).then_some(holder)
    }

    /// Returns the source whose pages a miss on `copy` is fetched from.
    pub(crate) fn source_of(&self, copy: ContentId) -> Option<ContentId> {
        self.table.lock().get(copy).map(|link| link.source).filter(|source| *source != copy)
    }

    /// Records that `copy` has exactly the bytes of `source`. The caller must have proof.
    pub(crate) fn link(&self, source: FileContent, copy: CachedFile) {
        if self.rules.bypasses_cache(&copy.path) || source.length != copy.content.length {
            return;
        }
        let Some(source) = self.holder(source).filter(|it| it.id != copy.content.id) else {
            return;
        };
        let mut table = self.table.lock();
        let sibling = table.links_to(source.id).next();
        let renaming = sibling.map(|link| Arc::clone(&link.renaming)).unwrap_or_default();
        table.insert(Link { copy, source: source.id, renaming });
    }

    /// Forgets the link of `copy`, if it has one.
    pub(crate) fn unlink(&self, copy: ContentId) {
        self.table.lock().remove(copy);
    }

    /// Forgets the links of all copies that `path` covers.
    pub(crate) fn unlink_below(&self, path: &Path) {
        let mut table = self.table.lock();
        let covered = table.links.values().filter(|link| path.covers(&link.copy.path));
        let covered: Vec<ContentId> = covered.map(|link| link.copy.content.id).collect();
        covered.into_iter().for_each(|copy| table.remove(copy));
    }

    /// Streams a prefix of `range` of a copy from cached pages, and returns where it ends. A failed
    /// read removes the link, so that the fetch resumes elsewhere.
    pub(crate) async fn read(
        self: &Arc<Self>,
        copy: FileContent,
        range: ByteRange,
    ) -> Option<(ByteStream, u64)> {
        let link = self.table.lock().get(copy.id).cloned()?;
        let _stable = self.clock.timeout(RENAME_WAIT_MAX, link.renaming.read()).await?;
        let range = ByteRange::new(range.start, range.end.min(range.start + SEGMENT_SIZE));
        let source = self.table.lock().get(copy.id)?.source;
        let read = |id| read_cached(&self.pages, FileContent { id, ..copy }, range);
        let (bytes, end) = read(source).or_else(|| read(copy.id))?;
        let this = Arc::clone(self);
        Some((bytes.inspect_err(move |_| this.unlink(copy.id)).boxed(), end))
    }

    /// Passes the pages of a removed or replaced version to its latest copy, if it has one. The
    /// caller removes whatever pages remain.
    pub(crate) async fn hand_over(&self, source: &CachedFile) {
        // The version may itself be a copy whose pages are just arriving.
        let own = self.table.lock().get(source.content.id).map(|link| Arc::clone(&link.renaming));
        if let Some(renaming) = own {
            drop(renaming.read().await);
        }
        self.unlink(source.content.id);
        let from = source.content;
        let heir = self.heir(source.content.id);
        let Some((Link { copy, renaming, .. }, sink)) = heir else { return };
        let rules = self.rules.current();
        if rules.cache_decision(&source.path, None) == rules.cache_decision(&copy.path, None) {
            let _renaming = renaming.write().await;
            if self.rename(&sink, from, copy.content).await {
                return self.table.lock().redirect(from.id, copy.content.id);
            }
        }
        sink.copy(&[Piece::whole(from)], copy.content).await;
        self.table.lock().redirect(from.id, copy.content.id);
    }

    /// Returns the latest link to `source`, and a sink for its copy. The sink is created under the
    /// table's lock, so that a purge either finds its fence or has removed the link.
    fn heir(&self, source: ContentId) -> Option<(Link, PageSink)> {
        let table = self.table.lock();
        table
            .links_to(source)
            .rev()
            .find_map(|link| Some((link.clone(), self.sinks.sink(&link.copy.path)?)))
    }

    /// Renames the pages of `from`, unless `to` already has at least half as many, so that copying
    /// the rest is cheap and its readers are not disturbed.
    async fn rename(&self, sink: &PageSink, from: FileContent, to: FileContent) -> bool {
        let [have, get] = [to, from].map(|content| self.pages.presence(content).bytes);
        if from.length <= SMALL_FILE_MAX || 2 * have >= get {
            return false;
        }
        if have > 0 {
            let pages = Arc::clone(&self.pages);
            // If the removal fails, the rename of the pages fails too.
            let _ = tokio::task::spawn_blocking(move || pages.remove(to.id)).await;
        }
        sink.take_over(from.id, vec![ByteRange::new(0, from.length)], to).await
    }
}

impl LinkTable {
    fn get(&self, copy: ContentId) -> Option<&Link> {
        self.links.get(self.by_copy.get(&copy)?)
    }

    /// Returns the links to `source`, oldest first.
    fn links_to(&self, source: ContentId) -> impl DoubleEndedIterator<Item = &Link> {
        self.by_source.range((source, 0)..=(source, u64::MAX)).filter_map(|(_, it)| self.get(*it))
    }

    fn insert(&mut self, link: Link) {
        let copy = link.copy.content.id;
        self.remove(copy);
        if self.links.len() >= LINKS_MAX
            && let Some(oldest) = self.links.values().next()
        {
            self.remove(oldest.copy.content.id);
        }
        self.serial += 1;
        self.by_copy.insert(copy, self.serial);
        self.by_source.insert((link.source, self.serial), copy);
        self.links.insert(self.serial, link);
    }

    fn remove(&mut self, copy: ContentId) {
        let Some(serial) = self.by_copy.remove(&copy) else { return };
        if let Some(link) = self.links.remove(&serial) {
            self.by_source.remove(&(link.source, serial));
        }
    }

    /// Points the links to `from` at `to`, which has its pages. The link of `to` itself is kept for
    /// readers that saw a miss before the pages arrived.
    fn redirect(&mut self, from: ContentId, to: ContentId) {
        let links: Vec<Link> = self.links_to(from).cloned().collect();
        links.into_iter().for_each(|link| self.insert(Link { source: to, ..link }));
    }
}
