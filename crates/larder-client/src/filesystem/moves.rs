// SPDX-License-Identifier: Apache-2.0
//! Moves: a copy, and then the removal of the version that its receipt names.
//!
//! A move claims both names first ([`Filesystem::claim`]). In a cluster, the removal runs under the
//! lease of that claim. If the lease has lapsed, the move claims the names again before it removes
//! the source.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use larder_core::{
    Attribute, Error, ErrorKind, FileStatus, Key, MountName, Path, RemovalCondition, Result,
    StoreKind, Validator,
    attribute::{Lookups, Route},
    identity, optional,
};
use larder_protocol::wire::{
    message::{ListRequest, ListStart},
    move_lock::NameGuard,
    rename::Rename,
    write::{CopyRequest, Receipt, Removal},
};

use super::Filesystem;
use crate::{
    Caller, Grant,
    claims::{Change, ClaimOrder, NameClaims},
};

/// The coarsest resolution of a store's modification times. Writes this far apart get different
/// times.
const MTIME_RESOLUTION: Duration = Duration::from_secs(1);
/// How long a move waits for the reverse move of a node that is out of reach, and how often it
/// checks. After this wait, a running node has removed its source, and a frozen node has lost its
/// fence.
const REVERSE_MOVE_WAIT_MAX: Duration = Duration::from_secs(20);
const REVERSE_MOVE_INTERVAL: Duration = Duration::from_secs(1);

impl Filesystem {
    /// Moves a file by copying it and then removing the source, if it is unchanged.
    ///
    /// Fails with `Invalid` if both paths name the same file; `Stale` if the source was modified
    /// during the copy, in which case it is kept; `Unsupported` if the copy would lack an
    /// attribute. Otherwise as [`Filesystem::copy`].
    pub async fn move_to(self: &Arc<Self>, grant: &Grant, from: Path, to: Path) -> Result<Receipt> {
        if self.mounts.file_id(&from)? == self.mounts.file_id(&to)? {
            return Err(Error::invalid(format!("{from} and {to} are the same file")));
        }
        let lock = self.claim(Change::MoveFile { from: &from, to: &to }).await?;
        self.wait_for_reverse_move(&lock, &from, &to).await?;
        let source = self.current_status(grant, &from, false).await?;
        // Two mounts may point to the same store through different addresses, so source and target
        // may be the same file. A copy onto itself keeps the version, and must get a later time.
        let fingerprint = |it: &FileStatus| (it.version.clone(), it.modified.0.div_euclid(1_000));
        let is_source = |it: FileStatus| fingerprint(&it) == fingerprint(&source);
        if from.mount != to.mount
            && self.current_status(grant, &to, false).await.is_ok_and(is_source)
        {
            self.clock().sleep(MTIME_RESOLUTION).await;
        }
        let modified = |error: Error| match error.kind() {
            ErrorKind::Stale => Error::stale(format!(
                "{from} was modified while being copied to {to}; the source was not removed"
            )),
            _ => error,
        };
        let request = CopyRequest::new(from.clone(), to.clone());
        let request = CopyRequest { source: Some(source), is_move: true, ..request };
        let receipt = self.copy_file(grant, request).await.map_err(modified)?;
        self.check_nothing_lost(grant, &from, &to, &receipt).await?;
        if self.is_listed(grant, &to).await? == Some(false) {
            return Err(Error::unsupported(format!(
                "the store accepted {to} but does not list it under that name, so {from} was not \
                 removed; choose another name"
            )));
        }
        let remove = || self.remove_unchanged(grant, from.clone(), Validator::of(&receipt.source));
        let mut removed = lock.fence_removals(remove()).await;
        if removed.is_err() && lock.has_lapsed() {
            removed = self.reclaim_move(lock, &from, &to).await?.fence_removals(remove()).await;
        }
        removed.map_err(modified).map(|()| receipt)
    }

    /// Fails if the destination has accepted a copy, but ignored some of its attributes.
    async fn check_nothing_lost(
        &self,
        grant: &Grant,
        from: &Path,
        to: &Path,
        receipt: &Receipt,
    ) -> Result<()> {
        let mut lost = receipt.dropped.clone();
        let has_tags = receipt.source.attributes.as_ref().is_some_and(|it| it.has(Attribute::Tags));
        if has_tags && from.mount != to.mount {
            let lookups = Lookups { tags: true, ..Lookups::default() };
            let found = self.look_up_attributes(grant, to.clone(), None, lookups).await?;
            lost.extend(found.tags.is_none().then_some(Attribute::Tags));
        }
        if lost.is_empty() {
            return Ok(());
        }
        Err(Route::refusal(&lost).context("source was not removed"))
    }

    /// Replaces the `lapsed` claim of a move that has copied its file but not removed it.
    ///
    /// Fails if another node has used either name in between. A file that is made again may have
    /// the version of the source, but is younger than the copy.
    pub async fn reclaim_move(
        &self,
        lapsed: NameGuard,
        from: &Path,
        to: &Path,
    ) -> Result<NameGuard> {
        let claim = self.reclaim(lapsed, Change::MoveFile { from, to }).await?;
        let grant = Grant::internal();
        let source = optional(self.current_status(&grant, from, false).await)?;
        let copy = optional(self.current_status(&grant, to, false).await)?;
        match source.zip(copy) {
            Some((source, copy)) if source.modified <= copy.modified => Ok(claim),
            _ => Err(Error::unavailable(format!(
                "another client changed {from} or {to} while this node was out of reach; check \
                 both, and move the file again"
            ))),
        }
    }

    /// Waits while a node that `lock` does not exclude may be moving the same file from `to` to
    /// `from`. That node is about to remove `to`, and could not tell a new copy from its source.
    pub async fn wait_for_reverse_move(
        &self,
        lock: &NameGuard,
        from: &Path,
        to: &Path,
    ) -> Result<()> {
        let deadline = self.clock().elapsed() + REVERSE_MOVE_WAIT_MAX;
        while lock.is_in_doubt
            && self.clock().elapsed() < deadline
            && Box::pin(self.is_one_file(from, to)).await?
        {
            self.clock().sleep(REVERSE_MOVE_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns whether the store has the same file under both names, as in the middle of a move.
    async fn is_one_file(&self, from: &Path, to: &Path) -> Result<bool> {
        let grant = Grant::internal();
        let Some(target) = optional(self.current_status(&grant, to, false).await)? else {
            return Ok(false);
        };
        let source = optional(self.current_status(&grant, from, false).await)?;
        Ok(source.is_some_and(|source| identity::is_unchanged(&target, &source)))
    }

    /// Removes a file unless it has changed. A missing file is not an error.
    ///
    /// Fails with `Stale` if it has changed; otherwise as [`Filesystem::write`].
    pub async fn remove_unchanged(&self, grant: &Grant, path: Path, seen: Validator) -> Result<()> {
        let removal = Removal { only_if: RemovalCondition::Unchanged(seen), is_bulk: false };
        self.writer.remove(grant, path, removal).await
    }

    /// Sets what grants claims. Until then, only the rename of a directory excludes other changes.
    pub fn set_claims(&self, claims: &Arc<dyn NameClaims>) {
        self.claims.get_or_init(|| Arc::downgrade(claims));
        self.mounts.queues.peers.get_or_init(|| Arc::downgrade(claims) as _);
    }

    /// Excludes the changes that conflict with `change`, until the guard is dropped.
    ///
    /// Fails with `Exhausted` if a conflicting change takes too long, with `AlreadyExists` if
    /// another node is creating the name, and with `Unavailable` if a removal or a move gets no
    /// lease.
    pub async fn claim(&self, change: Change<'_>) -> Result<NameGuard> {
        let claim = self.request_claim(change, ClaimOrder::Last).await?;
        let Change::MoveDirectory { from, to } = change else { return Ok(claim) };
        Ok(claim.with(self.worker.writes.lock_directories(from, to).await?))
    }

    /// Claims a change again after its lease has lapsed, as happens when the arbiter changes. The
    /// changes that wait for the claim go on waiting, but a change on a node that was out of reach
    /// may have come between.
    pub async fn reclaim(&self, lapsed: NameGuard, change: Change<'_>) -> Result<NameGuard> {
        match self.request_claim(change, ClaimOrder::First).await {
            // Both sides of a partition may have the name, and must not wait for each other.
            Err(error) if error.kind() == ErrorKind::Exhausted => drop(lapsed),
            claim => return Ok(claim?.with(lapsed)),
        }
        self.claim(change).await
    }

    async fn request_claim(&self, change: Change<'_>, order: ClaimOrder) -> Result<NameGuard> {
        // Nodes that have forgotten this one no longer ask the witness, which excludes it.
        if change.takes_a_name_away() && self.rights().is_suspended() {
            let message = "this node is cut off from its cluster; see `larder status`";
            return Err(larder_core::Error::unavailable(message).permanent());
        }
        match self.claims.get().and_then(Weak::upgrade) {
            Some(claims) => claims.claim(change, order, &self.mounts(), &self.clock).await,
            None => Ok(NameGuard::new(())),
        }
    }

    /// Has the other mounts apply a step of a rename, which lasts until the guard is dropped.
    pub async fn announce_rename(&self, step: Rename) -> Result<NameGuard> {
        self.worker.writes.announce_rename(step).await
    }

    /// Returns whether the store currently lists a file under exactly this name, or `None` if it
    /// refuses to list. Some stores accept a key and then hide or rewrite it.
    pub async fn is_listed(&self, caller: &Caller, path: &Path) -> Result<Option<bool>> {
        // Skip the check for a local directory: it never alters names, and listing it would read
        // every entry.
        if self.kind(&path.mount) == StoreKind::Directory {
            return Ok(Some(true));
        }
        let key = path.key.as_str();
        let Some(page) = self.first_keys(caller, &path.mount, key).await? else { return Ok(None) };
        if !page.contains(&path.key) {
            return Ok(Some(false));
        }
        // If an object `a` exists, MinIO omits the keys under `a/` (except the directory marker)
        // from a listing of `a/`, although a longer prefix finds them. So check each parent of the
        // key that is also an object.
        for (slash, _) in key.match_indices('/').filter(|(slash, _)| *slash > 0) {
            let above = Path::new(path.mount.clone(), Key::new(&key[..slash])?);
            if self.bulk_stat(caller, above).await.is_ok() {
                let below = self.first_keys(caller, &path.mount, &key[..=slash]).await?;
                let is_evidence = |it: &Key| it.as_str().len() > slash + 1 || *it == path.key;
                if below.is_some_and(|keys| !keys.iter().any(is_evidence)) {
                    return Ok(Some(false));
                }
            }
        }
        Ok(Some(true))
    }

    /// Fetches the first keys with a prefix from the store; `None` if it refuses to list.
    async fn first_keys(
        &self,
        caller: &Caller,
        mount: &MountName,
        prefix: &str,
    ) -> Result<Option<Vec<Key>>> {
        // Request more than one key: MinIO serves a one-key listing by direct lookup, which also
        // finds keys that normal listings omit.
        let request = ListRequest {
            mount: mount.clone(),
            prefix: prefix.to_owned(),
            delimiter: None,
            start: ListStart::Beginning,
            max: 2,
            current: false,
            now: true,
        };
        match self.list(caller, request).await {
            Ok(reply) => Ok(Some(reply.page.entries.iter().map(|it| it.key.clone()).collect())),
            Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
