// SPDX-License-Identifier: Apache-2.0
//! Loads files into another zone, and counts what that zone has cached.
//!
//! The owners there get the same requests as those in this zone, and fetch from the store. So no
//! file data crosses a zone. This node never loads a piece in an owner's place, because the readers
//! of the other zone would not find it here.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use larder_core::{
    ByteRange, Error, ErrorKind, FileStatus, MachineSize, Path, Result, TransferProgress,
    UnixMillis,
};
use larder_meta::PathState;
use larder_protocol::{
    member::WorkerId,
    wire::{
        message::{LoadPart, LoadReply, LoadRequest},
        peer::{PeerOperation, PeerResponse, Peers, Piece},
    },
};

use super::load::{CONCURRENT_PIECES, Loader, METADATA, OWNER_ATTEMPTS, add};
use crate::{
    mount::Mount,
    open::{OpenIntent, ResolvedFile, no_such_file},
    peers::{FileToLoad, LoadRole, peer_request, pieces},
};

/// The intent of a lookup that ignores the cached metadata.
const REVALIDATE: OpenIntent = OpenIntent { from_store: true, ..METADATA };

/// One file in a zone other than this node's.
pub(crate) struct RemoteFile<'a> {
    loader: &'a Loader,
    peers: &'a dyn Peers,
    zone: &'a str,
    mount: &'a Arc<Mount>,
    path: &'a Path,
}

impl Loader {
    /// Fails if the mount is private to this node.
    pub(crate) fn in_zone<'a>(
        &'a self,
        zone: &'a str,
        mount: &'a Arc<Mount>,
        path: &'a Path,
    ) -> Result<RemoteFile<'a>> {
        let private = || Error::invalid(format!("mount '{}' is not shared", path.mount));
        let peers = self.router.peers(mount).ok_or_else(private)?.as_ref();
        Ok(RemoteFile { loader: self, peers, zone, mount, path })
    }
}

impl RemoteFile<'_> {
    /// Loads each piece of the file or part on its owner.
    ///
    /// Fails with `Stale` if the version of a part has been replaced.
    pub(crate) async fn load(&self, request: &LoadRequest) -> Result<LoadReply> {
        let opener = &self.loader.opener;
        if request.revalidates
            && let Some(reply) = self.load_current().await?
        {
            return Ok(reply);
        }
        let intent = if request.revalidates { REVALIDATE } else { METADATA };
        let ResolvedFile { status, checked, .. } = match &request.part {
            Some(part) => opener.open_pinned(self.path, &part.status),
            None => opener.open_file(self.mount, self.path, intent).await?,
        };
        let range = request.part.as_ref().map_or(ByteRange::new(0, status.length), |it| it.range);
        let part = LoadPart { status, range };
        let error = match self.load_part(&part, checked).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        // A peer's reply does not say why it failed, so ask the store if the file has changed.
        let ResolvedFile { status, checked, .. } =
            opener.open_file(self.mount, self.path, REVALIDATE).await?;
        if status.version == part.status.version {
            return Err(error);
        }
        if request.part.is_some() {
            return Err(Error::new(ErrorKind::Stale, "the file was replaced during its load"));
        }
        let range = ByteRange::new(0, status.length);
        self.load_part(&LoadPart { status, range }, checked).await
    }

    /// Returns how many bytes of a version the zone's owners have cached. Replicas count once.
    pub(crate) async fn cached_bytes(&self, status: &FileStatus) -> u64 {
        let counts = stream::iter(pieces(status.length)).map(|(piece, range)| async move {
            let slot = piece.slot(self.mount.file_id(&self.path.key));
            let mut most = 0;
            for node in self.peers.holders_in(self.zone, slot) {
                let operation = PeerOperation::CachedBytes {
                    key: self.path.key.clone(),
                    version: status.version.clone(),
                    length: status.length,
                    range: Some(range),
                };
                let reply = self.peers.send_request(node, peer_request(self.mount, operation));
                if let Ok(PeerResponse::CachedBytes(bytes)) = reply.await {
                    most = bytes.clamp(most, range.length());
                }
                if most == range.length() {
                    break;
                }
            }
            most
        });
        counts.buffered(CONCURRENT_PIECES).collect::<Vec<_>>().await.iter().sum()
    }

    /// Loads the version that the store has now, which the owner of the first piece finds out with
    /// its request for that piece. Returns `None` if that owner fails.
    async fn load_current(&self) -> Result<Option<LoadReply>> {
        let Self { loader, mount, path, .. } = *self;
        let requested_at = loader.clock.timestamp();
        let checked = loader.clock.steady();
        let owner = self.owner(Piece::at(0, 0)).await?;
        let share = loader.rules.share_of(path);
        let Ok((status, first)) = loader.router.load_first_on_peer(mount, owner, path, share).await
        else {
            return Ok(None);
        };
        let state = status.clone().map_or(PathState::Absent, PathState::Present);
        loader.invalidator.hold_and_cache(mount, path, state, requested_at).await;
        let status = status.ok_or_else(|| no_such_file(path))?;
        let range = ByteRange::new(first.length, status.length);
        if range.is_empty() {
            return Ok(Some(first));
        }
        Ok(Some(add(first, self.load_part(&LoadPart { status, range }, checked).await?)))
    }

    async fn load_part(&self, part: &LoadPart, checked: UnixMillis) -> Result<LoadReply> {
        let Self { loader, mount, path, .. } = self;
        let status = &part.status;
        let checked = loader.checked_for_peers(mount, path, status, checked);
        let share = loader.rules.share_of(path);
        let file =
            FileToLoad { path, status, checked, role: LoadRole::Owner, share: share.as_deref() };
        let wanted: Vec<_> = pieces(status.length)
            .into_iter()
            .filter_map(|(piece, all)| Some((piece, all.overlap(part.range)?)))
            .collect();
        let loads = stream::iter(wanted).map(|(piece, range)| self.load_piece(file, piece, range));
        let sum = |sum, reply| std::future::ready(Ok(add(sum, reply)));
        let concurrency = MachineSize::current().scale(CONCURRENT_PIECES);
        loads.buffered(concurrency).try_fold(LoadReply::default(), sum).await
    }

    async fn load_piece(
        &self,
        file: FileToLoad<'_>,
        piece: Piece,
        range: ByteRange,
    ) -> Result<LoadReply> {
        let mut attempts = 1;
        loop {
            let owner = self.owner(piece).await?;
            match self.loader.router.load_on_peer(self.mount, owner, file, range).await {
                Ok(reply) => {
                    TransferProgress::current().record_read(range.start..range.end);
                    return Ok(reply);
                }
                Err(error) if error.is_transient() && attempts < OWNER_ATTEMPTS => attempts += 1,
                Err(error) => {
                    let zone = self.zone;
                    return Err(
                        error.context(format!("node {owner} in zone '{zone}' failed to load it"))
                    );
                }
            }
        }
    }

    async fn owner(&self, piece: Piece) -> Result<WorkerId> {
        let slot = piece.slot(self.mount.file_id(&self.path.key));
        let owner = self.peers.settled_owner_in(self.zone, slot).await;
        owner.ok_or_else(|| Error::unavailable(format!("zone '{}' is unreachable", self.zone)))
    }
}
