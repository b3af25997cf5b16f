// SPDX-License-Identifier: Apache-2.0
//! Caches the parts of a multipart upload, which arrive concurrently, in any order, with any
//! lengths, and possibly more than once.
//!
//! Each attempt to send a part is cached apart from all others (`layout`). Only the completion
//! says which attempts make up the file, and so at which offsets. The file is not cached if one of
//! its parts went through another node, because the offsets are then unknown. Nor is it if the
//! store may have used another attempt than the completion names: not every store checks the ETags.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use larder_core::{FileContent, Path, Version};
use larder_protocol::wire::write::ByteStream;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::layout::{LENGTH_MAX, PartLayout, predict_offset};
use crate::{
    mount::Mount,
    reuse::{CachedFile, Copies, Piece},
    write::{
        WriteCache,
        provisional_pages::{BodyCacher, ProvisionalPages, is_renamable, wait_for_commit},
    },
};

/// How long a part waits for an earlier one, whose length its offset is predicted from. Clients
/// send the first parts at about the same time.
const EARLIER_WAIT_MAX: Duration = Duration::from_millis(100);
/// Maximum number of attempts in one upload: S3's limit of parts, each sent twice.
const ATTEMPTS_MAX: usize = 20_000;

/// The cached parts of one upload. They are dropped with it, unless it was completed.
pub(crate) struct CachedUpload {
    pub(super) path: Path,
    provisional: Arc<ProvisionalPages>,
    copies: Arc<Copies>,
    /// The length of each part that has begun, by number.
    lengths: watch::Sender<BTreeMap<u32, u64>>,
    state: Mutex<UploadState>,
}

struct UploadState {
    layout: PartLayout,
    /// Every attempt, oldest first.
    attempts: Vec<Arc<BodyCacher>>,
    /// Each part that the store has accepted, by number and ETag.
    accepted: HashMap<(u32, String), AcceptedPart>,
    /// Which attempt the store holds, by part number.
    stored: HashMap<u32, StoredAttempt>,
    /// The upload is being committed, or has too many attempts. No more are recorded.
    is_closed: bool,
}

/// A part that the store has accepted.
struct AcceptedPart {
    length: u64,
    /// The cached pieces, with offsets from the start of the part.
    pieces: Vec<Piece>,
}

/// What is known about the attempt that the store holds for a part number.
enum StoredAttempt {
    /// An attempt has begun, and the store has not accepted it.
    Pending,
    /// The attempt with this ETag began after all others were accepted.
    Accepted(String),
    /// Attempts overlapped or failed, so any of them may have arrived last.
    Unknown,
}

/// A part that is being uploaded.
pub(crate) struct PendingPart {
    upload: Arc<CachedUpload>,
    cacher: Arc<BodyCacher>,
    number: u32,
    length: u64,
}

impl PendingPart {
    /// Records the ETag with which the store accepted the part.
    pub(crate) fn set_etag(self, etag: &str) {
        self.upload.accept(self.number, etag, self.length, self.cacher.pieces().to_vec());
    }
}

impl CachedUpload {
    /// Returns `None` if the rules exclude the file from the cache.
    pub(super) fn begin(cache: &WriteCache, mount: &Mount, path: &Path) -> Option<Arc<Self>> {
        let provisional = cache.provisional_pages(mount, path)?;
        let temporary = || provisional.content(&cache.temporary_version(), LENGTH_MAX);
        let layout = PartLayout::new(temporary(), temporary());
        let (attempts, accepted, stored, lengths) = Default::default();
        let state =
            Mutex::new(UploadState { layout, attempts, accepted, stored, is_closed: false });
        let path = path.clone();
        let copies = Arc::clone(&cache.copies);
        Some(Arc::new(Self { path, provisional, copies, lengths, state }))
    }

    /// Records that part `number` is about to be sent or copied, whether or not it is cached.
    pub(crate) fn announce(&self, number: u32) {
        let mut state = self.state.lock();
        state.is_closed |= state.stored.len() >= ATTEMPTS_MAX;
        if !state.is_closed {
            let next = match state.stored.get(&number) {
                None | Some(StoredAttempt::Accepted(_)) => StoredAttempt::Pending,
                Some(StoredAttempt::Pending | StoredAttempt::Unknown) => StoredAttempt::Unknown,
            };
            state.stored.insert(number, next);
        }
    }

    /// Wraps the body of part `number` so that it is cached at its predicted offset.
    pub(crate) async fn cache_part(
        self: Arc<Self>,
        number: u32,
        length: u64,
        body: ByteStream,
    ) -> (Option<PendingPart>, ByteStream) {
        self.record_length(number, length);
        let mut lengths = self.lengths.subscribe();
        let mut offset = None;
        let predicted = lengths.wait_for(|lengths| {
            offset = predict_offset(lengths, number);
            offset.is_some()
        });
        self.provisional
            .sink
            .clock
            .timeout(EARLIER_WAIT_MAX, async { drop(predicted.await) })
            .await;
        self.cache_part_at(number, offset, length, body)
    }

    /// Like [`Self::cache_part`], for a part that is expected at `offset` in the file.
    pub(super) fn cache_part_at(
        self: Arc<Self>,
        number: u32,
        offset: Option<u64>,
        length: u64,
        body: ByteStream,
    ) -> (Option<PendingPart>, ByteStream) {
        let mut state = self.state.lock();
        state.is_closed |= state.attempts.len() >= ATTEMPTS_MAX;
        if state.is_closed {
            return (None, body);
        }
        let pieces = state.layout.allocate(offset, length);
        let (cacher, body) = BodyCacher::new(Arc::clone(&self.provisional), pieces, body);
        state.attempts.push(Arc::clone(&cacher));
        drop(state);
        (Some(PendingPart { upload: self, cacher, number, length }), body)
    }

    /// Records a part that the store has accepted with `etag`. The offsets of the `pieces` in
    /// which it is cached count from the start of the part.
    pub(crate) fn accept(&self, number: u32, etag: &str, length: u64, pieces: Vec<Piece>) {
        self.record_length(number, length);
        let mut state = self.state.lock();
        state.is_closed |= state.accepted.len() >= ATTEMPTS_MAX;
        if !state.is_closed {
            let etag = unquoted(etag).to_owned();
            if let Some(stored @ StoredAttempt::Pending) = state.stored.get_mut(&number) {
                *stored = StoredAttempt::Accepted(etag.clone());
            }
            state.accepted.insert((number, etag), AcceptedPart { length, pieces });
        }
    }

    /// Caches the file that consists of the parts in `manifest` as `version`, and returns its
    /// length, if all of them went through this node. `is_confirmed` says that the store has used
    /// exactly the attempts that the manifest names.
    pub(super) async fn complete(
        self: Arc<Self>,
        manifest: &[(u32, String)],
        version: &Version,
        is_confirmed: bool,
    ) -> Option<u64> {
        let (pieces, length) = self.resolve(manifest, is_confirmed)?;
        let content = self.provisional.content(version, length);
        match copied_content(&pieces, length) {
            Some(from) => self.copies.link(from, CachedFile { path: self.path.clone(), content }),
            None => self.commit(pieces, content).await,
        }
        Some(length)
    }

    /// Closes the upload, and returns the pieces and the length of the file.
    fn resolve(&self, manifest: &[(u32, String)], is_confirmed: bool) -> Option<(Vec<Piece>, u64)> {
        let mut state = self.state.lock();
        // An upload that was closed already may lack attempts.
        if std::mem::replace(&mut state.is_closed, true) {
            return None;
        }
        // Stores differ in what they make of a part that is listed twice or out of order.
        if !manifest.is_sorted_by(|(number, _), (next, _)| number < next) {
            return None;
        }
        let mut pieces = Vec::new();
        let mut end = 0_u64;
        for (number, etag) in manifest {
            let is_stored = match state.stored.get(number)? {
                StoredAttempt::Accepted(last) => last == unquoted(etag),
                StoredAttempt::Pending | StoredAttempt::Unknown => is_confirmed,
            };
            let part = state.accepted.get(&(*number, unquoted(etag).to_owned()));
            let AcceptedPart { length, pieces: part } = part.filter(|_| is_stored)?;
            pieces.extend(part.iter().map(|piece| Piece { offset: end + piece.offset, ..*piece }));
            end = end.checked_add(*length)?;
        }
        Some((pieces, end))
    }

    /// Returns when readers can find `content`, or after a timeout if the disk is slow.
    async fn commit(self: Arc<Self>, pieces: Vec<Piece>, content: FileContent) {
        let main = self.state.lock().layout.main.id;
        let clock = self.provisional.sink.clock.clone();
        let is_renamable = is_renamable(main, &pieces);
        let copied = pieces.iter().filter(|piece| !is_renamable || piece.from.id != main);
        let copied = copied.map(|piece| piece.range.length()).sum();
        wait_for_commit(&clock, content.length, copied, async move {
            // Seal the unused attempts too: one that is still running could add a page to `main`.
            let attempts = std::mem::take(&mut self.state.lock().attempts);
            for cacher in attempts {
                cacher.seal().await;
            }
            self.provisional.assign(main, &pieces, content).await;
        })
        .await;
    }

    fn record_length(&self, number: u32, length: u64) {
        self.lengths.send_modify(|lengths| {
            if lengths.len() < ATTEMPTS_MAX {
                lengths.insert(number, length);
            }
        });
    }
}

/// Returns the content that `pieces` reproduce exactly, as those of a multipart copy do.
fn copied_content(pieces: &[Piece], length: u64) -> Option<FileContent> {
    let source = pieces.first()?.from;
    let is_copy = pieces.iter().all(|it| it.from.id == source.id && it.range.start == it.offset);
    let covered: u64 = pieces.iter().map(|piece| piece.range.length()).sum();
    (is_copy && source.length == length && covered == length).then_some(source)
}

fn unquoted(etag: &str) -> &str {
    etag.trim_matches('"')
}
