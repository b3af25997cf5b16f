// SPDX-License-Identifier: Apache-2.0
//! Caches the pages of a file while it is uploaded, so that its first read is a hit.
//!
//! A file's version is known only once the upload completes. Until then, pages are stored under a
//! temporary content id, which is renamed afterwards. A caching failure never fails the write: data
//! that was not cached is fetched on the next read.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use larder_core::{
    ByteRange, Clock, ContentId, FileContent, FileId, PAGE_SIZE, TaskKind, Version,
    page::SMALL_FILE_MAX,
};
use larder_protocol::wire::write::ByteStream;
use parking_lot::Mutex;

use crate::{
    miss::{CompletePage, PageAssembler, ReceivedChunk},
    reuse::{PageSink, PendingWrites, Piece},
};

/// How long a writer waits for its pages to be cached: a base time, plus the time that a slow disk
/// needs for the bytes that may be left to write, up to a limit. After that, caching continues in
/// the background.
const DISK_WAIT_MIN: Duration = Duration::from_millis(250);
const DISK_WAIT_MAX: Duration = Duration::from_secs(20);
const SLOW_DISK_BYTES_PER_MILLISECOND: u64 = 32 << 10;
/// The most bytes of one file that are assumed to be in the page store's queue.
const QUEUED_BYTES_MAX: u64 = 256 << 20;

static PADDING: [u8; PAGE_SIZE as usize] = [0; PAGE_SIZE as usize];

/// Pages of a file whose version is not known yet. Those that were not renamed are removed on drop.
pub(super) struct ProvisionalPages {
    pub(super) sink: PageSink,
    file: FileId,
    /// The temporary contents that may have pages.
    used: Mutex<Vec<ContentId>>,
}

/// Caches the pages of one request body while it is uploaded to the store.
pub(super) struct BodyCacher {
    provisional: Arc<ProvisionalPages>,
    /// Where the body is stored. Each piece starts at a page boundary of a temporary content.
    pieces: Vec<Piece>,
    state: Mutex<CacherState>,
}

#[derive(Default)]
struct CacherState {
    /// The number of bytes that have passed.
    position: u64,
    /// Assembles the pages of the piece at `position`.
    pages: Option<PageAssembler>,
    /// Pages that only the final content can take: a short last page, and those of a small file.
    waiting: Vec<CompletePage>,
    /// Memory ran out or the body exceeded its declared length, so the rest is not cached.
    has_gap: bool,
    /// `None` once the cacher is sealed.
    writes: Option<PendingWrites>,
}

/// Releases the memory of an incomplete page when its body is dropped.
struct BodyGuard(Arc<BodyCacher>);

impl ProvisionalPages {
    pub(super) fn new(sink: PageSink, file: FileId) -> Arc<Self> {
        Arc::new(Self { sink, file, used: Mutex::default() })
    }

    /// Returns the content of the file's `version`.
    pub(super) fn content(&self, version: &Version, length: u64) -> FileContent {
        FileContent { id: ContentId::new(self.file, version), length }
    }

    /// Caches `pieces` as `content`. Those that `main` holds at their final offsets are renamed,
    /// provided that it holds no others; the rest are copied. All cachers must be sealed.
    pub(super) async fn assign(&self, main: ContentId, pieces: &[Piece], content: FileContent) {
        let (in_main, others): (Vec<Piece>, Vec<Piece>) =
            pieces.iter().partition(|piece| piece.from.id == main);
        let keep = in_main.iter().map(|piece| piece.range).collect();
        let is_renamed = is_renamable(main, pieces)
            && self.used.lock().contains(&main)
            && self.sink.take_over(main, keep, content).await;
        if is_renamed {
            self.used.lock().retain(|used| *used != main);
        }
        self.sink.copy(if is_renamed { &others } else { pieces }, content).await;
    }
}

impl Drop for ProvisionalPages {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        for temporary in std::mem::take(&mut *self.used.lock()) {
            let pages = Arc::clone(&self.sink.pages);
            runtime.spawn_blocking(
                TaskKind::Maintenance.track_blocking(move || pages.remove(temporary)),
            );
        }
    }
}

impl BodyCacher {
    /// Wraps `body` so that it is cached in `pieces` as it is read. Their offsets count from the
    /// start of the body.
    pub(super) fn new(
        provisional: Arc<ProvisionalPages>,
        pieces: Vec<Piece>,
        body: ByteStream,
    ) -> (Arc<Self>, ByteStream) {
        let state = CacherState { writes: Some(PendingWrites::new()), ..CacherState::default() };
        let cacher = Arc::new(Self { provisional, pieces, state: Mutex::new(state) });
        let guard = BodyGuard(Arc::clone(&cacher));
        let body = body.inspect(move |chunk| {
            if let Ok(chunk) = chunk {
                guard.add_chunk(chunk.clone());
            }
        });
        (cacher, body.boxed())
    }

    /// Commits the pages as `version`, for a file that was uploaded entirely in this body. Returns
    /// when readers can find them, or after a timeout if the disk is slow.
    pub(super) async fn commit(self: Arc<Self>, version: &Version) {
        let Some(&whole) = self.pieces.first() else { return };
        let content = self.provisional.content(version, whole.end());
        let clock = self.provisional.sink.clock.clone();
        wait_for_commit(&clock, content.length, 0, async move {
            self.seal().await;
            let provisional = &self.provisional;
            let writes = PendingWrites::new();
            if content.length > SMALL_FILE_MAX {
                provisional.assign(whole.from.id, &[whole], content).await;
            }
            let waiting = std::mem::take(&mut self.state.lock().waiting);
            for CompletePage { index, bytes, leases } in waiting {
                provisional.sink.put(content, index, bytes, leases, &writes);
            }
            writes.wait().await;
        })
        .await;
    }

    /// Returns where the body is stored, or nothing if it has not passed completely.
    pub(super) fn pieces(&self) -> &[Piece] {
        let length = self.pieces.last().map_or(0, Piece::end);
        if self.state.lock().position == length { &self.pieces } else { &[] }
    }

    /// Stops caching the body, and waits until its queued pages are written.
    pub(super) async fn seal(&self) {
        let writes = self.state.lock().writes.take();
        if let Some(writes) = writes {
            writes.wait().await;
        }
    }

    /// Stores a page of the temporary content `content`, or holds it until the commit.
    fn keep(&self, state: &mut CacherState, content: FileContent, mut page: CompletePage) {
        let length = page.index.range(content.length).length();
        if content.length <= SMALL_FILE_MAX || length < PAGE_SIZE {
            return state.waiting.push(page);
        }
        let Some(writes) = &state.writes else { return };
        let missing = (length - page.bytes.length()) as usize;
        if missing > 0 {
            page.bytes.push(Bytes::from_static(&PADDING[..missing]));
        }
        let mut used = self.provisional.used.lock();
        if !used.contains(&content.id) {
            used.push(content.id);
        }
        drop(used);
        self.provisional.sink.put(content, page.index, page.bytes, page.leases, writes);
    }
}

impl BodyGuard {
    fn add_chunk(&self, mut chunk: Bytes) {
        let cacher = &self.0;
        let length = chunk.len() as u64;
        let mut state = cacher.state.lock();
        let mut position = state.position;
        state.position += length;
        let is_declared = state.position <= cacher.pieces.last().map_or(0, Piece::end);
        let lease = cacher.provisional.sink.budget.try_acquire_for_fetch(length);
        let Some(lease) = lease.filter(|_| is_declared && !state.has_gap).map(Arc::new) else {
            state.has_gap = true;
            return;
        };
        for piece in &cacher.pieces {
            if chunk.is_empty() || position >= piece.end() {
                continue;
            }
            let ByteRange { start, end } = piece.range;
            if position == piece.offset {
                state.pages = Some(PageAssembler::new(start, end));
            }
            let bytes = chunk.split_to((piece.end() - position).min(chunk.len() as u64) as usize);
            let start = start + (position - piece.offset);
            position += bytes.len() as u64;
            let mut received = ReceivedChunk { start, bytes, lease: Arc::clone(&lease) };
            while !received.bytes.is_empty()
                && let Some(page) = state.pages.as_mut().and_then(|it| it.add(&mut received))
            {
                cacher.keep(&mut state, piece.from, page);
            }
        }
    }
}

impl Drop for BodyGuard {
    fn drop(&mut self) {
        self.0.state.lock().pages = None;
    }
}

/// Returns whether all pieces in `main` are at their final offsets.
pub(super) fn is_renamable(main: ContentId, pieces: &[Piece]) -> bool {
    pieces.iter().all(|piece| piece.from.id != main || piece.range.start == piece.offset)
}

/// Runs the commit of a file of `length` bytes in its own task, and waits for it for a bounded
/// time. `copied` is the number of bytes that the commit copies.
pub(super) async fn wait_for_commit(
    clock: &Clock,
    length: u64,
    copied: u64,
    commit: impl Future<Output = ()> + Send + 'static,
) {
    let bytes = length.min(QUEUED_BYTES_MAX) + copied;
    let wait = DISK_WAIT_MIN + Duration::from_millis(bytes / SLOW_DISK_BYTES_PER_MILLISECOND);
    clock.timeout(wait.min(DISK_WAIT_MAX), TaskKind::CacheFill.spawn(commit)).await;
}
