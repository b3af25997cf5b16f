// SPDX-License-Identifier: Apache-2.0
//! Opens files in a cluster: delegates an open to the node that owns the data, and serves the opens
//! that peers delegate to this node.

use std::{pin::pin, sync::Arc, time::Duration};

use larder_core::{
    ByteRange, Error, ErrorKind, FileStatus, Key, MissingAttributes, PAGE_SIZE, Path, RangeSpec,
    Result, TaskKind,
    link::TARGET_MAX,
    request::{self, Wait},
    table_layout::CommitFile,
};
use larder_meta::PathState;
use larder_protocol::{
    member::WorkerId,
    wire::{
        message::CacheOutcome,
        peer::{PIECE_SIZE, PeerOperation, PeerResponse, Piece},
    },
};

use super::{
    opened::{FileToOpen, OpenIntent, OpenStrategy},
    opener::Opener,
};
use crate::{mount::Mount, peers::peer_request};

/// How long a fetch started by a peer's open request is kept alive while waiting for that peer to
/// read from it.
const READER_WAIT_MAX: Duration = Duration::from_secs(2);

/// An owner that takes longer to answer an open is assumed to be asking the store.
const CACHED_ANSWER_WAIT: Duration = Duration::from_millis(20);

/// The least age that cached metadata is given, because an age of zero stands for a new request.
const CACHED_AGE_MIN: Duration = Duration::from_millis(1);

impl Opener {
    /// Returns the peer that should open a file because it owns the data to be read.
    pub(super) fn owner_for_open(
        &self,
        mount: &Mount,
        path: &Path,
        intent: OpenIntent,
    ) -> Option<WorkerId> {
        let peers = self.router.peers(mount).filter(|_| !intent.from_store)?;
        first_piece_span(intent.span?)?;
        let slot = Piece::at(0, 0).slot(mount.file_id(&path.key));
        self.router.responsive_owner(mount, peers, slot)
    }

    /// Decides how to open a file, and delegates to the owning peer where that applies.
    pub(super) async fn choose_open_strategy(
        &self,
        FileToOpen { mount, path, intent, owner }: &FileToOpen,
    ) -> OpenStrategy {
        if let Some((status, age)) = self.write_once_status_at_owner(mount, path, *intent).await {
            return OpenStrategy::FromPeer(Some(status), age);
        }
        if let Some((status, age)) = self.attributes_at_owner(mount, path, *intent).await {
            return OpenStrategy::FromPeer(Some(status), age);
        }
        let Some(span) = intent.span else { return self.stat_strategy(mount, path, *intent).await };
        let locally =
            |span| if mount.has_index() { OpenStrategy::Status } else { OpenStrategy::Bytes(span) };
        let Some(peers) = self.router.peers(mount) else { return locally(span) };
        let Some(span) = first_piece_span(span) else {
            return self.stat_strategy(mount, path, *intent).await;
        };
        let Some(owner) = *owner else { return locally(span) };
        let key = path.key.clone();
        let attributes = intent.attributes.is_some();
        let share = self.rules.share_of(path);
        let age_max = self.age_max_at_peer(mount, path);
        let request = PeerOperation::Open { key, span, attributes, share, age_max };
        let describe = || {
            let known = self.metadata.last_status(path);
            let cached = known.filter(|status| self.starts_resident(mount, path, status, span));
            (mount.file_id(&path.key).to_string(), cached.map(|status| status.version))
        };
        let response =
            self.router.batcher.open(peers, owner, peer_request(mount, request), describe);
        match self.answer_of_owner(self.router.with_owner_timeout(mount, owner, response)).await {
            Ok(PeerResponse::Status(status, age)) => OpenStrategy::FromPeer(status, age),
            Ok(_) | Err(_) => OpenStrategy::Status,
        }
    }

    /// Awaits the answer to an open. Unless it comes from the owner's cache, the request has waited
    /// for the store.
    async fn answer_of_owner(
        &self,
        answer: impl Future<Output = Result<PeerResponse>>,
    ) -> Result<PeerResponse> {
        let mut answer = pin!(answer);
        match self.clock.timeout(CACHED_ANSWER_WAIT, &mut answer).await {
            Some(Ok(cached @ PeerResponse::Status(_, age))) if !age.is_zero() => Ok(cached),
            Some(fresh) => {
                let _waited = request::wait(Wait::Store);
                fresh
            }
            None => request::waiting(Wait::Store, answer).await,
        }
    }

    /// Takes the metadata that the owner has cached for a file, if that metadata is fresh.
    async fn stat_strategy(&self, mount: &Mount, path: &Path, intent: OpenIntent) -> OpenStrategy {
        if intent.from_store || self.router.peers(mount).is_none() {
            return OpenStrategy::Status;
        }
        let age_max = self.age_max_at_peer(mount, path);
        if !age_max.is_zero()
            && let Some((status, age)) =
                Box::pin(self.router.status_cached_by_owner(mount, path)).await
            && age <= age_max
            && self.rules.lifetime(mount, path, age).is_some()
            && intent.is_satisfied_by(&status)
        {
            return OpenStrategy::FromPeer(Some(status), age.max(CACHED_AGE_MIN));
        }
        OpenStrategy::Status
    }

    /// Returns how old a peer's metadata of a file may be: fresh by this node's settings, and newer
    /// than any change that this node knows of.
    fn age_max_at_peer(&self, mount: &Mount, path: &Path) -> Duration {
        let since_change = self.clock.timestamp().since(self.invalidator.last_change(mount, path));
        let lifetime = self.rules.lifetime(mount, path, Duration::ZERO).unwrap_or_default();
        match self.rules.commit_file(mount, path) {
            None | Some(CommitFile::CatalogTarget) => {
                lifetime.min(since_change.saturating_sub(CACHED_AGE_MIN))
            }
            Some(CommitFile::LogEntry | CommitFile::Pointer) => Duration::ZERO,
        }
    }

    /// Returns this node's metadata of a file for a peer, if it is fresh and at most `age_max` old.
    pub(crate) fn cached_for_peer(
        &self,
        mount: &Mount,
        path: &Path,
        intent: OpenIntent,
        age_max: Duration,
    ) -> Option<(FileStatus, Duration)> {
        let intent = OpenIntent { from_store: false, ..intent };
        let opened = self.open_from_cache(mount, path, intent)?.ok()?;
        let age = self.clock.steady().since(opened.checked).max(CACHED_AGE_MIN);
        (age <= age_max).then_some((opened.status, age))
    }

    /// Returns whether a file is never written twice, and this node or its owner has fresh metadata
    /// for it.
    pub(crate) async fn knows_write_once(
        &self,
        mount: &Mount,
        path: &Path,
        intent: OpenIntent,
    ) -> bool {
        self.rules.is_write_once(mount, path)
            && (self.open_from_cache(mount, path, intent).is_some_and(|it| it.is_ok())
                || self.write_once_status_at_owner(mount, path, intent).await.is_some())
    }

    /// Returns the owner's metadata of a file that is never written twice, so that one node's
    /// request to the store serves all nodes.
    async fn write_once_status_at_owner(
        &self,
        mount: &Mount,
        path: &Path,
        intent: OpenIntent,
    ) -> Option<(FileStatus, Duration)> {
        if intent.from_store || !self.rules.is_write_once(mount, path) {
            return None;
        }
        let (status, age) = Box::pin(self.router.status_cached_by_owner(mount, path)).await?;
        let is_fresh = self.rules.lifetime(mount, path, age).is_some();
        (is_fresh && intent.is_satisfied_by(&status)).then_some((status, age))
    }

    /// Returns the owner's metadata of a file if this node's recent listing confirms its version. A
    /// listing lacks attributes, and delegating the open would cost a request to the store, because
    /// the owner has not seen the listing. That is worth a message for a Delta log entry, an object
    /// that is checked for being a link, and a file that its owner may have loaded with its tree.
    async fn attributes_at_owner(
        &self,
        mount: &Mount,
        path: &Path,
        intent: OpenIntent,
    ) -> Option<(FileStatus, Duration)> {
        let is_log_entry = self.rules.commit_file(mount, path) == Some(CommitFile::LogEntry);
        let is_lookup = intent.attributes == Some(MissingAttributes::All);
        let may_be_loaded = intent.span.is_some() && (is_lookup || mount.is_loading_trees());
        let wants_type = is_lookup && !mount.record.is_writable;
        if !is_log_entry && !wants_type && !may_be_loaded {
            return None;
        }
        let listed =
            self.open_from_cache(mount, path, OpenIntent { attributes: None, ..intent })?;
        let listed = listed.ok()?;
        let has_fixed_attributes =
            is_log_entry || (wants_type && listed.status.length <= TARGET_MAX);
        if !has_fixed_attributes && !may_be_loaded {
            return None;
        }
        let mut age = self.clock.steady().since(listed.checked);
        let (status, age_at_owner) =
            Box::pin(self.router.status_cached_by_owner(mount, path)).await?;
        if !has_fixed_attributes {
            age = age.max(age_at_owner);
            self.rules.lifetime(mount, path, age)?;
        }
        let is_same_write =
            (&status.version, status.modified) == (&listed.status.version, listed.status.modified);
        (is_same_write && intent.is_satisfied_by(&status)).then_some((status, age))
    }

    /// Opens a file in the store for a peer.
    pub(crate) async fn open_for_peer(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        key: Key,
        intent: OpenIntent,
    ) -> Result<(PeerResponse, CacheOutcome)> {
        // The requester subtracts the age from the time of its request.
        let path = Path::new(mount.record.name.clone(), key);
        let began = self.clock.steady();
        match self.open_file(mount, &path, intent).await {
            Ok(opened) if opened.outcome == CacheOutcome::StaleIfError => {
                Err(Error::unavailable("the store is unavailable"))
            }
            Ok(opened) => {
                if let Some(fetch) = opened.fetch {
                    let clock = self.clock.clone();
                    TaskKind::Release.spawn(async move {
                        clock.sleep(READER_WAIT_MAX).await;
                        drop(fetch);
                    });
                }
                Ok((
                    PeerResponse::Status(Some(opened.status), began.since(opened.checked)),
                    opened.outcome,
                ))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let known = self
                    .metadata
                    .cached_metadata(&path)
                    .filter(|known| known.state == PathState::Absent);
                let checked = known.ok_or(error)?.checked_at;
                Ok((PeerResponse::Status(None, began.since(checked)), CacheOutcome::Miss))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the cached version of a file, if its first page is cached or on its way. Expired
    /// metadata has the maximum age.
    pub(crate) fn cached_version(&self, mount: &Mount, path: &Path) -> Option<PeerResponse> {
        let known = self.metadata.cached_metadata(path)?;
        let is_fresh = self.rules.may_be_fresh_at_peer(mount, path, &known);
        let age =
            if is_fresh { self.clock.steady().since(known.checked_at) } else { Duration::MAX };
        let PathState::Present(status) = known.state else { return None };
        let content = mount.content(&path.key, &status);
        let first = ByteRange::new(0, status.length.min(PAGE_SIZE));
        let is_cached = self.fetcher.fetches.covers(content.id, 0)
            || self.pages.cached_prefix(content, first).cached > 0;
        is_cached.then_some(PeerResponse::Status(Some(status), age))
    }
}

/// Returns the part of `span` that belongs to the owner of the first piece, without knowing the
/// file's length.
fn first_piece_span(span: RangeSpec) -> Option<RangeSpec> {
    let (start, end) = match span {
        // Keep a suffix range as is, because the owner of the first piece also owns the end of the
        // file.
        RangeSpec::Last(_) => return Some(span),
        RangeSpec::All => (0, PIECE_SIZE),
        RangeSpec::From(start) => (start, PIECE_SIZE),
        RangeSpec::Range(range) => (range.start, range.end.min(PIECE_SIZE)),
    };
    (start < PIECE_SIZE).then(|| RangeSpec::Range(ByteRange::new(start, end)))
}
