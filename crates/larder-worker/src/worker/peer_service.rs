// SPDX-License-Identifier: Apache-2.0
//! Dispatches requests from peers to the worker's components.

use std::{sync::Arc, time::Duration};

use larder_async_trait::async_trait;
use larder_core::{
    ByteRange, Cause, Error, FileContent, MissingAttributes, Path, Payer, Random, RangeSpec, Result,
};
use larder_meta::PathState;
use larder_pages::CachedPrefix;
use larder_protocol::wire::{
    message::{CacheOutcome, LoadPart, LoadReply, LoadRequest},
    move_lock::MoveKind,
    peer::{
        PIECE_SIZE, PeerOperation, PeerRequest, PeerResponse, PeerService, PieceRequest, ReplyPlan,
    },
};

use super::Worker;
use crate::{
    mount::Mount,
    open::OpenIntent,
    peers::{LoadRole, RouteRequest},
};

#[async_trait]
impl PeerService for Worker {
    async fn handle_request(&self, envelope: PeerRequest) -> Result<PeerResponse> {
        let cause = envelope.cause.as_deref().and_then(Cause::named);
        let payer = envelope.payer.as_deref().map(Payer::new);
        Cause::scope_if(cause, Payer::scope_if(payer, self.dispatch(envelope))).await
    }

    fn plan_reply(&self, request: &PieceRequest) -> Result<ReplyPlan> {
        let content = self.mounts.content_of(request)?;
        self.rules.charge_to(&request.path, request.share.as_deref());
        if request.is_listed {
            self.walks.record_at_peer(&request.path, self.clock.elapsed());
        }
        let range = request.range;
        // A fetch leaves the table after its pages are cached, so look there first.
        let can_wait = !request.is_referred || self.fetcher.fetches.covers(content.id, range.start);
        let CachedPrefix { cached, missing } = self.pages.cached_prefix(content, range);
        if cached == 0 && !can_wait {
            return Err(Error::unavailable("this relay does not have the range"));
        }
        let mut plan = ReplyPlan { range, cached, missing, relay: None };
        if request.cached_only {
            plan.range.end = range.start + cached;
        } else if let Some(offer) = &request.relay_offer
            && let Some(reader) = request.reader
            && range.length() <= PIECE_SIZE
        {
            let asked = RouteRequest { reader, content: content.id, range, failed: &offer.failed };
            let route = self.router.relays.route(asked, self.clock.elapsed());
            plan.range.end = route.end;
            plan.relay = route.relay;
        }
        Ok(plan)
    }

    fn reading_nodes(&self) -> u32 {
        self.router.relays.reading_nodes(self.clock.elapsed()) as u32
    }

    fn claim(&self, request: &PieceRequest, range: ByteRange) -> Vec<ByteRange> {
        if let Some(reader) = request.reader {
            self.router.relays.record_sent(reader, range.length(), self.clock.elapsed());
        }
        if request.is_referred {
            // The relay has fetched these bytes for a reader of its own.
            return Vec::new();
        }
        let content = self.mounts.content_of(request);
        content.map(|content| self.fetcher.unread.claim(content.id, range)).unwrap_or_default()
    }

    fn probe_metadata(&self) {
        // Look up a random key. Real keys are hashes, so this reads a random part of the metadata
        // database.
        let mut key = [0; 20];
        key[..8].copy_from_slice(&Random::new().next().to_le_bytes());
        // Ignore errors: this probe only detects a hanging disk, and a disk that fails promptly
        // does not block requests.
        let _ = self.meta.residency(&key);
    }
}

impl Worker {
    async fn dispatch(&self, envelope: PeerRequest) -> Result<PeerResponse> {
        if let Some(response) = self.handle_for_all_mounts(&envelope.operation).await {
            return response;
        }
        let Some(mount) = self.mount_of(&envelope)? else { return Ok(PeerResponse::Ack) };
        let removals = &self.publisher.removals;
        match envelope.operation {
            PeerOperation::Open { key, span, attributes, share, age_max } => {
                let path = Path::new(envelope.mount, key);
                self.rules.charge_to(&path, share.as_deref());
                self.open_for_peer(&mount, path, span, attributes, age_max).await
            }
            PeerOperation::CachedVersion { key } => {
                let path = Path::new(envelope.mount, key);
                let cached = self.opener.cached_version(&mount, &path);
                self.revalidator.check_access_if_due(&path, CacheOutcome::Hit);
                Ok(cached.unwrap_or(PeerResponse::Status(None, Duration::ZERO)))
            }
            PeerOperation::Load { path, status, age, range, displaces, is_replica, share } => {
                self.rules.charge_to(&path, share.as_deref());
                let role = if displaces { LoadRole::Owner } else { LoadRole::Successor };
                let role = if is_replica { LoadRole::Replica } else { role };
                let loaded = self.load_for_peer(path, LoadPart { status, range }, age, role);
                loaded.await.map(PeerResponse::Loaded)
            }
            PeerOperation::LoadFirst { key, share } => {
                let path = Path::new(envelope.mount.clone(), key);
                self.rules.charge_to(&path, share.as_deref());
                self.load_first_for_peer(&mount, path).await
            }
            PeerOperation::List(request, age_max) => {
                self.lister.list_for_peer(&mount, request, age_max).await
            }
            PeerOperation::Announce(files) => Ok(self.plans.receive_announcement(&mount, files)),
            PeerOperation::Watermark(age) => {
                mount.history.watermark.raise(age, &self.clock);
                self.interests.release_absences(&mount);
                Ok(PeerResponse::Ack)
            }
            PeerOperation::Free(request) => {
                self.evictor.free_while(request, || true).await.map(PeerResponse::Freed)
            }
            PeerOperation::Changed(keys) => {
                self.publisher.apply_changes_of_peer(&mount, &keys).await;
                self.interests.release_listings(&mount, &keys);
                Ok(removals.answer_change(&mount, &keys))
            }
            PeerOperation::FindDeletion(key, age) => Ok(removals.answer_search(&mount, &key, age)),
            PeerOperation::Expire(keys) => {
                self.publisher.expire_for_peer(&mount, &keys).await;
                Ok(PeerResponse::Ack)
            }
            PeerOperation::CatchUp { .. }
            | PeerOperation::Declare(_)
            | PeerOperation::EndRename { .. }
            | PeerOperation::FollowRename(_)
            | PeerOperation::Interest(_)
            | PeerOperation::ListMoves { .. }
            | PeerOperation::LockMove(_)
            | PeerOperation::UnlockMove(_) => unreachable!("it was answered above"),
            PeerOperation::CachedBytes { key, version, length, range } => {
                let content = FileContent { id: mount.content_id(&key, &version), length };
                let range = range.unwrap_or(ByteRange::new(0, length));
                Ok(PeerResponse::CachedBytes(self.loader.resident_bytes(content, range)))
            }
        }
    }

    /// Returns a file's metadata from this node's cache if the metadata is recent enough, or else
    /// opens the file.
    async fn open_for_peer(
        &self,
        mount: &Arc<Mount>,
        path: Path,
        span: RangeSpec,
        needs_attributes: bool,
        age_max: Duration,
    ) -> Result<PeerResponse> {
        let attributes = needs_attributes.then_some(MissingAttributes::Checksums);
        let intent =
            OpenIntent { attributes, span: Some(span), from_store: true, ..OpenIntent::STAT };
        if let Some((status, age)) = self.opener.cached_for_peer(mount, &path, intent, age_max) {
            self.revalidator.record(&path, CacheOutcome::Hit, age);
            return Ok(PeerResponse::Status(Some(status), age));
        }
        let (response, outcome) =
            self.opener.open_for_peer(mount, path.key.clone(), intent).await?;
        if !age_max.is_zero() {
            self.revalidator.record(&path, outcome, Duration::ZERO);
        }
        Ok(response)
    }

    /// Returns `None` for a change to a mount that this node does not share. That is acknowledged,
    /// because the writer would repeat it.
    fn mount_of(&self, request: &PeerRequest) -> Result<Option<Arc<Mount>>> {
        match (self.shared_mount(request), &request.operation) {
            (Err(_), PeerOperation::Changed(_) | PeerOperation::Expire(_)) => {
                self.mounts.record_foreign_change(self.clock.timestamp());
                // A mount that was added just now has not seen that record.
                Ok(self.shared_mount(request).ok())
            }
            (mount, _) => mount.map(Some),
        }
    }

    fn shared_mount(&self, request: &PeerRequest) -> Result<Arc<Mount>> {
        let mount = self.mounts.get(&request.mount)?;
        let name = &request.mount;
        if !mount.record.is_shared || mount.record.location_id() != request.location_id {
            return Err(Error::invalid(format!(
                "mount '{name}' is not shared or refers to a different location on this node"
            )));
        }
        Ok(mount)
    }

    /// Handles an operation if it does not need this node to have the request's mount.
    async fn handle_for_all_mounts(
        &self,
        operation: &PeerOperation,
    ) -> Option<Result<PeerResponse>> {
        let notifier = &self.publisher.notifier;
        Some(match operation {
            PeerOperation::CatchUp { node, age } => {
                if let Some(peers) = self.router.cluster() {
                    peers.record_contact(*node);
                }
                Ok(PeerResponse::Changed(notifier.recent_changes(*age)))
            }
            PeerOperation::Declare(declaration) => {
                if self.interests.on_declaration(declaration)
                    && let Some(age) = declaration.late_by
                {
                    notifier.repeat(declaration.id.node, age);
                }
                Ok(PeerResponse::Ack)
            }
            PeerOperation::Interest(request) => {
                self.interests.serve(request).map(PeerResponse::Interest)
            }
            PeerOperation::LockMove(lock) => {
                if lock.kind == MoveKind::Directory {
                    self.replaced.notify_renaming(&lock.from);
                }
                Ok(PeerResponse::Lock(self.writer.locks.lock_for_peer(lock)))
            }
            PeerOperation::UnlockMove(lock) => {
                self.writer.locks.unlock(lock);
                Ok(PeerResponse::Ack)
            }
            PeerOperation::FollowRename(message) => {
                let is_applied = self.renames.apply_for_peer(message).await;
                Ok(PeerResponse::Following { is_applied })
            }
            PeerOperation::EndRename { id } => {
                self.renames.end(*id);
                Ok(PeerResponse::Ack)
            }
            PeerOperation::ListMoves { node } => {
                // A move that begins after this reply must send its barrier to that node.
                if let Some(peers) = self.router.cluster() {
                    peers.record_contact(*node);
                }
                Ok(PeerResponse::Moves(self.writer.locks.own_barriers()))
            }
            _ => return None,
        })
    }

    async fn load_first_for_peer(&self, mount: &Arc<Mount>, path: Path) -> Result<PeerResponse> {
        self.pin_sweeper.record_fetch(&path);
        let (status, reply) = self.loader.load_first_locally(mount, path).await?;
        Ok(PeerResponse::LoadedFirst(status, reply))
    }

    async fn load_for_peer(
        &self,
        path: Path,
        part: LoadPart,
        age: Duration,
        role: LoadRole,
    ) -> Result<LoadReply> {
        self.pin_sweeper.record_fetch(&path);
        let checked = self.clock.timestamp().before(age);
        let mount = self.mounts.get(&path.mount)?;
        let state = PathState::Present(part.status.clone());
        self.invalidator.hold_and_cache(&mount, &path, state, checked).await;
        let is_handover = role == LoadRole::Successor;
        let request = LoadRequest { part: Some(part), is_handover, ..LoadRequest::whole(path) };
        self.loader.load_locally(request, role != LoadRole::Replica).await
    }
}
