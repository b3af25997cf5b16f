// SPDX-License-Identifier: Apache-2.0
//! The `load` request: brings a file or range into the cache. Data that is already cached is not
//! read.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use larder_core::{
    ByteRange, Clock, ErrorKind, FileContent, FileStatus, MachineSize, MissingAttributes, Path,
    Predictor, RangeSpec, Result, SEGMENT_SIZE, TransferProgress, UnixMillis,
};
use larder_meta::PathState;
use larder_pages::{LoadKind, PageStore, RangePart};
use larder_protocol::wire::{
    message::{LoadPart, LoadReply, LoadRequest},
    peer::{PIECE_SIZE, Peers, Piece},
};
use larder_ufs::priority::Urgency;

use crate::{
    foundation::Foundation,
    invalidation::Invalidator,
    metadata::MetadataCache,
    miss::Fetcher,
    mount::{FileVersion, Mount, WorkerMounts},
    open::{OpenIntent, Opener, ResolvedFile, no_such_file},
    peers::{FileToLoad, LoadRole, PeerRouter, pieces},
    read::{ContentReader, CursorPurpose},
    resources::Resources,
    rules::RuleEngine,
};

/// How long a load waits for its fetched pages to be written to disk.
const SETTLE_WAIT_MAX: Duration = Duration::from_secs(30);

/// How often a long load asks the owners how much of the file they have cached.
const PEER_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Smaller files are loaded by the hundred, and are slow only under overload.
const PEER_PROGRESS_LENGTH_MIN: u64 = 1 << 20;

/// A request that an owner drops as it dies, one that finds it gone, and one to its successor.
pub(super) const OWNER_ATTEMPTS: usize = 3;
/// Number of pieces of one file that are loaded concurrently, on a small machine.
pub(super) const CONCURRENT_PIECES: usize = 4;

/// The intent of a load that needs only a file's metadata.
pub(super) const METADATA: OpenIntent = OpenIntent { urgency: Urgency::Bulk, ..OpenIntent::STAT };

/// Loads files into the cache, either on this node or on the nodes that own them.
#[derive(Debug)]
pub(crate) struct Loader {
    pub(super) mounts: Arc<WorkerMounts>,
    pub(super) pages: Arc<PageStore>,
    pub(super) clock: Clock,
    pub(super) metadata: Arc<MetadataCache>,
    pub(super) invalidator: Arc<Invalidator>,
    pub(super) router: Arc<PeerRouter>,
    pub(super) rules: Arc<RuleEngine>,
    fetcher: Arc<Fetcher>,
    pub(super) opener: Arc<Opener>,
    pub(super) contents: Arc<ContentReader>,
}

impl Loader {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        fetcher: &Arc<Fetcher>,
        opener: &Arc<Opener>,
        contents: &Arc<ContentReader>,
    ) -> Arc<Self> {
        Arc::new(Self {
            mounts: Arc::clone(&resources.mounts),
            pages: Arc::clone(&resources.pages),
            clock: resources.clock.clone(),
            metadata: Arc::clone(&foundation.metadata),
            invalidator: Arc::clone(&foundation.invalidator),
            router: Arc::clone(&foundation.router),
            rules: Arc::clone(&foundation.rules),
            fetcher: Arc::clone(fetcher),
            opener: Arc::clone(opener),
            contents: Arc::clone(contents),
        })
    }

    pub(crate) async fn handle_load(&self, request: LoadRequest) -> Result<LoadReply> {
        match request.is_everywhere {
            true => Box::pin(self.load_everywhere(request)).await,
            false => self.load_one_copy(request).await,
        }
    }

    pub(super) async fn load_one_copy(&self, mut request: LoadRequest) -> Result<LoadReply> {
        let mount = self.mounts.get(&request.path.mount)?;
        let complete = OpenIntent { attributes: Some(MissingAttributes::Checksums), ..METADATA };
        request.revalidates = request.revalidates
            && !self.opener.knows_write_once(&mount, &request.path, complete).await;
        if let Some(zone) = &request.zone {
            return Box::pin(self.in_zone(zone, &mount, &request.path)?.load(&request)).await;
        }
        match self.router.peers(&mount).filter(|_| request.at_owners) {
            Some(peers) if request.revalidates => self.load_current(&mount, peers, request).await,
            Some(peers) => self.load_at_owners(&mount, peers, request).await,
            None => self.load_locally(request, false).await,
        }
    }

    /// Loads on this node only. `for_peer` is set if a peer sent the request to this node as the
    /// owner.
    pub(crate) async fn load_locally(
        &self,
        request: LoadRequest,
        for_peer: bool,
    ) -> Result<LoadReply> {
        let mount = self.mounts.get(&request.path.mount)?;
        let reads_ahead = request.predictor.is_some() && request.part.is_some();
        let is_unwanted = request.predictor == Some(Predictor::Siblings)
            && self.rules.prefetch_setting(&request.path) == Some(false);
        if is_unwanted || reads_ahead && self.metadata.is_recently_purged(&mount, &request.path) {
            return Ok(LoadReply::default());
        }
        if request.predictor == Some(Predictor::Siblings) {
            self.opener.wait_for_open(&mount, &request.path).await;
        }
        let from_store = for_peer || request.revalidates;
        let opened = match &request.part {
            Some(part) => self.opener.open_pinned(&request.path, &part.status),
            None => {
                let attributes = request.attributes.then_some(MissingAttributes::Checksums);
                let predictor = request.predictor;
                let intent = OpenIntent { attributes, from_store, predictor, ..METADATA };
                self.open(&mount, &request.path, intent).await?
            }
        };
        self.load_opened(&mount, request, opened, for_peer).await
    }

    /// Loads the first `part` of a file of a tree that is being read. It is opened as its reader
    /// would open it, so that the two share a request.
    pub(crate) async fn load_predicted(
        &self,
        mount: &Arc<Mount>,
        path: Path,
        part: ByteRange,
    ) -> Result<LoadReply> {
        let attributes = Some(MissingAttributes::Checksums);
        let predictor = Some(Predictor::Siblings);
        let span = if part.end < PIECE_SIZE / 2 { RangeSpec::All } else { RangeSpec::Range(part) };
        let intent = OpenIntent { attributes, span: Some(span), predictor, ..METADATA };
        let opened = self.opener.open_file(mount, &path, intent).await?;
        let part = Some(LoadPart { status: opened.status.clone(), range: part });
        let request = LoadRequest { predictor, part, ..LoadRequest::whole(path) };
        self.load_opened(mount, request, opened, false).await
    }

    /// Loads the first piece of a file's current version on this node, which owns it. Returns that
    /// version, or `None` if the file does not exist.
    pub(crate) async fn load_first_locally(
        &self,
        mount: &Arc<Mount>,
        path: Path,
    ) -> Result<(Option<FileStatus>, LoadReply)> {
        let opened =
            match self.open(mount, &path, OpenIntent { from_store: true, ..METADATA }).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    return Ok((None, LoadReply::default()));
                }
                opened => opened?,
            };
        let status = opened.status.clone();
        let range = ByteRange::new(0, Piece::at(0, status.length).end);
        let part = Some(LoadPart { status: status.clone(), range });
        let request = LoadRequest { part, ..LoadRequest::whole(path) };
        Ok((Some(status), self.load_opened(mount, request, opened, true).await?))
    }

    /// Opens a file with a request that also returns its data, if that can be cached.
    async fn open(
        &self,
        mount: &Arc<Mount>,
        path: &Path,
        intent: OpenIntent,
    ) -> Result<ResolvedFile> {
        let span = (!self.rules.bypasses_cache(path)).then_some(RangeSpec::All);
        self.opener.open_file(mount, path, OpenIntent { span, ..intent }).await
    }

    async fn load_opened(
        &self,
        mount: &Arc<Mount>,
        request: LoadRequest,
        opened: ResolvedFile,
        for_peer: bool,
    ) -> Result<LoadReply> {
        let all = ByteRange::new(0, opened.status.length);
        let reads_ahead = request.predictor.is_some() && request.part.is_some();
        let range = request.part.map_or(Some(all), |part| part.range.overlap(all));
        let Some(range) = range else { return Ok(LoadReply::default()) };
        let length = range.length();
        if self.rules.bypasses_cache(&request.path) {
            return Ok(LoadReply { length, fetched_bytes: 0, not_kept_bytes: length });
        }
        // Read whole pages, so that the last one has arrived when the cached bytes are counted.
        let pages = larder_core::page::align(range, opened.status.length);
        let mut cursor =
            self.contents.cursor(mount, &request.path, &opened.status, opened.checked, pages);
        cursor.purpose = request.predictor.map_or(CursorPurpose::Load, CursorPurpose::Prefetch);
        cursor.for_peer = for_peer;
        cursor.set_initial_fetch(opened.fetch);
        let is_requested = request.predictor.is_none() && !request.is_handover;
        let _load =
            is_requested.then(|| self.pages.begin_load(cursor.content.id, LoadKind::Requested));
        let progress = TransferProgress::current();
        while cursor.next_chunk().await?.is_some() {
            progress.record_read(range.start..cursor.position().clamp(range.start, range.end));
            // Nobody has asked for these bytes, so they must not return after a purge.
            if reads_ahead && self.metadata.is_recently_purged(mount, &request.path) {
                return Ok(LoadReply {
                    length,
                    fetched_bytes: cursor.from_store,
                    not_kept_bytes: length,
                });
            }
        }
        let content = cursor.content;
        let fetched_bytes = cursor.from_store;
        drop(cursor);
        if is_requested {
            mount.counters.load_requests.inc_by(fetched_bytes.div_ceil(SEGMENT_SIZE));
        }
        if self.resident_bytes(content, range) < length {
            // Bound the wait, since other readers can keep the fetch running indefinitely.
            self.clock
                .timeout(SETTLE_WAIT_MAX, self.fetcher.fetches.wait_settled(content.id, range))
                .await;
        }
        let not_kept_bytes = length.saturating_sub(self.resident_bytes(content, range));
        Ok(LoadReply { length, fetched_bytes, not_kept_bytes })
    }

    /// Returns the number of cached bytes in `range`.
    pub(crate) fn resident_bytes(&self, content: FileContent, range: ByteRange) -> u64 {
        if range.length() == content.length {
            return self.pages.presence(content).bytes;
        }
        let segments = range.start / SEGMENT_SIZE..range.end.div_ceil(SEGMENT_SIZE);
        let ranges = segments.filter_map(|segment| {
            range.overlap(ByteRange::new(segment * SEGMENT_SIZE, (segment + 1) * SEGMENT_SIZE))
        });
        let stretches = ranges.flat_map(|range| self.pages.peek(content, range));
        let resident = stretches.map(|stretch| match stretch {
            RangePart::Resident { part, .. } => part.length(),
            RangePart::Gap(_) => 0,
        });
        resident.sum()
    }

    /// Loads the version that the store has now. The owner of the first piece finds it out with the
    /// request for that piece, so a small file costs one request.
    async fn load_current(
        &self,
        mount: &Arc<Mount>,
        peers: &Arc<dyn Peers>,
        request: LoadRequest,
    ) -> Result<LoadReply> {
        let path = request.path.clone();
        let requested_at = self.clock.timestamp();
        let share = self.rules.share_of(&path);
        let slot = Piece::at(0, 0).slot(mount.file_id(&path.key));
        let (status, first) = match peers.settled_owner(slot).await {
            None => self.load_first_locally(mount, path.clone()).await?,
            Some(owner) => match self.router.load_first_on_peer(mount, owner, &path, share).await {
                Ok(loaded) => loaded,
                Err(_) => return self.load_at_owners(mount, peers, request).await,
            },
        };
        let state = status.clone().map_or(PathState::Absent, PathState::Present);
        self.invalidator.hold_and_cache(mount, &path, state, requested_at).await;
        let status = status.ok_or_else(|| no_such_file(&path))?;
        let range = ByteRange::new(first.length, status.length);
        if range.is_empty() {
            return Ok(first);
        }
        let request = LoadRequest { part: Some(LoadPart { status, range }), ..request };
        Ok(add(first, self.load_at_owners(mount, peers, request).await?))
    }

    /// Loads each piece of a file or range on its owner. Pieces whose owner fails are loaded
    /// locally.
    async fn load_at_owners(
        &self,
        mount: &Arc<Mount>,
        peers: &Arc<dyn Peers>,
        request: LoadRequest,
    ) -> Result<LoadReply> {
        let LoadRequest { path, part, revalidates, .. } = request;
        let intent = OpenIntent { from_store: revalidates, ..METADATA };
        let ResolvedFile { status, checked, .. } = match &part {
            Some(part) => self.opener.open_pinned(&path, &part.status),
            None => self.opener.open_file(mount, &path, intent).await?,
        };
        let path = &path;
        let status = &status;
        let checked = self.checked_for_peers(mount, path, status, checked);
        let share = self.rules.share_of(path);
        let file =
            FileToLoad { path, status, checked, role: LoadRole::Owner, share: share.as_deref() };
        let wanted = part.map_or(ByteRange::new(0, status.length), |part| part.range);
        let pieces = pieces(status.length).into_iter();
        let pieces = pieces.filter_map(|(piece, all)| Some((piece, all.overlap(wanted)?)));
        let loads = pieces.map(|(piece, range)| async move {
            let slot = piece.slot(mount.file_id(&path.key));
            for _ in 0..OWNER_ATTEMPTS {
                let Some(owner) = peers.settled_owner(slot).await else { break };
                match self.router.load_on_peer(mount, owner, file, range).await {
                    Ok(reply) => {
                        TransferProgress::current().record_read(range.start..range.end);
                        return Ok(reply);
                    }
                    Err(error) if !error.is_transient() => break,
                    Err(error) => tracing::debug!(%path, %error, "owner failed to load a piece"),
                }
            }
            let part = Some(LoadPart { status: status.clone(), range });
            self.load_locally(LoadRequest { part, ..LoadRequest::whole(path.clone()) }, false).await
        });
        let loads = stream::iter(loads).buffered(MachineSize::current().scale(CONCURRENT_PIECES));
        let sum = loads
            .try_fold(LoadReply::default(), |sum, reply| std::future::ready(Ok(add(sum, reply))));
        let progress = self.record_progress_of_peers(mount, path, status);
        tokio::select! {
            sum = sum => sum,
            never = progress, if status.length >= PEER_PROGRESS_LENGTH_MIN => match never {},
        }
    }

    /// Returns the time of validation to send with a load. The peers cache its metadata, so that
    /// counts as unchecked if it predates a purge.
    pub(super) fn checked_for_peers(
        &self,
        mount: &Arc<Mount>,
        path: &Path,
        status: &FileStatus,
        checked: UnixMillis,
    ) -> UnixMillis {
        let version = status.version.clone();
        let file = FileVersion { mount: Arc::clone(mount), path: path.clone(), version, checked };
        if self.metadata.is_purged(&file) { UnixMillis(0) } else { checked }
    }

    /// Returns how many bytes of a version are cached here or at their owners. Replicas count once.
    pub(crate) async fn cached_bytes(
        &self,
        mount: &Mount,
        path: &Path,
        status: &FileStatus,
    ) -> u64 {
        let counts = stream::iter(pieces(status.length)).map(|(piece, range)| async move {
            let here = self.resident_bytes(mount.content(&path.key, status), range);
            if here == range.length() {
                return here;
            }
            let holders = self.router.holders_of(mount, path, status, Some((piece, range))).await;
            holders.iter().fold(here, |most, it| most.max(it.bytes)).min(range.length())
        });
        counts.buffered(CONCURRENT_PIECES).collect::<Vec<_>>().await.iter().sum()
    }

    /// Returns the bytes of a version on all nodes together, up to its length.
    async fn stored_bytes(&self, mount: &Mount, path: &Path, status: &FileStatus) -> u64 {
        let content = mount.content(&path.key, status);
        let all = ByteRange::new(0, status.length);
        let holders = self.router.holders_of(mount, path, status, None).await;
        let there: u64 = holders.iter().map(|it| it.bytes).sum();
        status.length.min(self.resident_bytes(content, all) + there)
    }

    /// Keeps the progress of a load current while other nodes work on it. They reply only when a
    /// piece is complete.
    async fn record_progress_of_peers(
        &self,
        mount: &Mount,
        path: &Path,
        status: &FileStatus,
    ) -> Infallible {
        loop {
            self.clock.sleep(PEER_PROGRESS_INTERVAL).await;
            let cached = Box::pin(self.stored_bytes(mount, path, status)).await;
            TransferProgress::current().record_at_least(cached);
        }
    }
}

pub(super) fn add(mut one: LoadReply, other: LoadReply) -> LoadReply {
    one += other;
    one
}
