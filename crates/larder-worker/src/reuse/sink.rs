// SPDX-License-Identifier: Apache-2.0
//! Stores the pages of a file that do not come from a fetch. The rules of the file's path apply,
//! and a purge of the path stops the sink.

use std::{any::Any, convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use larder_core::{
    ByteRange, Clock, ContentId, FileContent, MemoryBudget, MemoryLease, PAGE_SIZE, PageIndex,
    Path, page,
};
use larder_pages::{ContentClass, NewPage, Ownership, PageBytes, PageStore};
use tokio::sync::mpsc;

use super::{
    fence::{Fence, Fences},
    pieces::Piece,
};
use crate::{
    resources::Resources,
    rules::{CacheDecision, RuleEngine},
};

/// Bytes that a local copy reads and writes at once.
const WINDOW_SIZE: u64 = 2 << 20;
/// How long a local copy waits for memory or for the disk before it gives up.
const STALL_MAX: Duration = Duration::from_secs(10);

/// Creates sinks.
#[derive(Debug)]
pub(crate) struct PageSinks {
    pages: Arc<PageStore>,
    budget: MemoryBudget,
    clock: Clock,
    rules: Arc<RuleEngine>,
    pub(crate) fences: Fences,
}

/// Stores pages on behalf of one path.
#[derive(Clone)]
pub(crate) struct PageSink {
    pub(crate) pages: Arc<PageStore>,
    pub(crate) budget: MemoryBudget,
    pub(crate) clock: Clock,
    class: ContentClass,
    fence: Arc<Fence>,
}

/// Tracks queued pages. Each holds a sender, so the channel closes when all are written.
pub(crate) struct PendingWrites(mpsc::Sender<Infallible>, mpsc::Receiver<Infallible>);

impl PageSinks {
    pub(crate) fn new(resources: &Resources, rules: &Arc<RuleEngine>) -> Arc<Self> {
        let Resources { pages, budget, clock, .. } = resources.clone();
        Arc::new(Self { pages, budget, clock, rules: Arc::clone(rules), fences: Fences::default() })
    }

    /// Returns a sink for `path`, or `None` if a rule excludes it from the cache.
    pub(crate) fn sink(&self, path: &Path) -> Option<PageSink> {
        let CacheDecision::Cache(class) = self.rules.cache_decision(path) else { return None };
        Some(PageSink {
            pages: Arc::clone(&self.pages),
            budget: self.budget.clone(),
            clock: self.clock.clone(),
            class,
            fence: self.fences.add(path),
        })
    }
}

impl PageSink {
    /// Queues a page. `hold` is dropped once the page is written or rejected.
    pub(crate) fn put(
        &self,
        content: FileContent,
        index: PageIndex,
        bytes: PageBytes,
        hold: impl Any + Send,
        writes: &PendingWrites,
    ) {
        let Some(queued) = self.fence.admit() else { return };
        let page = NewPage {
            content: content.id,
            length: content.length,
            index,
            checksum: bytes.checksum(),
            class: self.class,
            ownership: Ownership::Owned,
            bytes,
            hold: Some(Box::new(hold)),
        };
        let writing = writes.0.clone();
        self.pages.put(page, move |_| drop((writing, queued)));
    }

    /// Moves the pages of `from` that lie within `keep` to `to`, without copying them, and drops
    /// the others. `keep` is sorted. Returns whether the pages were moved; if not, those in `keep`
    /// may still be in `from`.
    pub(crate) async fn take_over(
        &self,
        from: ContentId,
        keep: Vec<ByteRange>,
        to: FileContent,
    ) -> bool {
        let queued = self.fence.admit().filter(|_| to.length > page::SMALL_FILE_MAX);
        let Some(queued) = queued else { return false };
        let pages = Arc::clone(&self.pages);
        let moving = tokio::task::spawn_blocking(move || {
            let _queued = queued;
            pages.retain(from, &keep).and_then(|()| pages.rename(from, to))
        });
        // A panic in the task has already been reported.
        moving.await.unwrap_or(Ok(false)).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to move cached pages to a new file version");
            false
        })
    }

    /// Stores every page of `to` whose bytes are all cached in `pieces`, at the disk's pace. The
    /// pieces are sorted by offset and do not overlap.
    pub(crate) async fn copy(&self, mut pieces: &[Piece], to: FileContent) {
        let mut position = 0;
        while let Some(first) = pieces.iter().position(|piece| piece.end() > position) {
            pieces = &pieces[first..];
            let start = position.max(PageIndex::at(pieces[0].offset).start());
            let window = ByteRange::new(start, to.length.min(start + WINDOW_SIZE));
            let within: Vec<Piece> = pieces.iter().map_while(|it| it.within(window)).collect();
            let Some(last) = within.last().filter(|_| self.fence.admit().is_some()) else { return };
            let window = page::align(ByteRange::new(start, last.end()), to.length);
            position = window.end;
            let is_cached = self.pages.cached_prefix(to, window).cached >= window.length();
            let copy = self.clock.timeout(STALL_MAX, self.copy_window(within, to, window));
            if !is_cached && copy.await.is_none() {
                return;
            }
        }
    }

    async fn copy_window(&self, pieces: Vec<Piece>, to: FileContent, window: ByteRange) {
        let lease: Arc<MemoryLease> =
            Arc::new(self.budget.acquire_for_fetch(window.length()).await);
        let pages = Arc::clone(&self.pages);
        let reading = tokio::task::spawn_blocking(move || assemble(&pages, &pieces, to));
        let writes = PendingWrites::new();
        // A panic in the task has already been reported.
        for (index, bytes) in reading.await.unwrap_or_default() {
            self.put(to, index, bytes, Arc::clone(&lease), &writes);
        }
        writes.wait().await;
    }
}

impl PendingWrites {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(1);
        Self(sender, receiver)
    }

    /// Waits until all queued pages are written or rejected.
    pub(crate) async fn wait(self) {
        let Self(sender, mut receiver) = self;
        drop(sender);
        let _ = receiver.recv().await;
    }
}

/// Reads `pieces` and returns the pages of `to` that they fill completely. Blocks on the disk.
fn assemble(pages: &PageStore, pieces: &[Piece], to: FileContent) -> Vec<(PageIndex, PageBytes)> {
    let mut assembled: Vec<(PageIndex, PageBytes)> = Vec::new();
    for (mut offset, mut bytes) in pieces.iter().flat_map(|piece| piece.read(pages)) {
        while !bytes.is_empty() {
            let index = PageIndex::at(offset);
            let room = (PAGE_SIZE - offset % PAGE_SIZE) as usize;
            let slice: Bytes = bytes.split_to(room.min(bytes.len()));
            offset += slice.len() as u64;
            match assembled.last_mut().filter(|(last, _)| *last == index) {
                Some((_, page)) => page.push(slice),
                None => assembled.push((index, slice.into())),
            }
        }
    }
    assembled.retain(|(index, page)| page.length() == index.range(to.length).length());
    assembled
}
