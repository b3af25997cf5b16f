// SPDX-License-Identifier: Apache-2.0
//! Leases which ensure that, across the cluster, only one request at a time completes a multipart
//! upload.
//!
//! The upload's *owner*, the node that stores its parts, grants the lease. The request that holds
//! the lease renews it while writing to the store, and other requests poll for the outcome. The
//! upload cannot be aborted while a lease is valid. An expired lease stays with its holder until
//! another request takes it.
//!
//! This module grants leases on the owner. `completion` acquires and holds them.

use std::{collections::HashMap, path::Path as Directory, time::Duration};

use larder_core::{Clock, Error, Path, Result, Version};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::fs;

use crate::{Upload, Uploads, protocol::no_such_upload, uploads::uploads_in};

/// How long a lease lasts without renewal while its holder is still sending the file to the store.
const LEASE_TERM: Duration = Duration::from_secs(10);
/// How long a lease lasts without renewal once the store has the entire file and the holder can no
/// longer cancel the write.
const COMMIT_TERM: Duration = Duration::from_secs(60);
/// How long the record of an expired or failed lease is retained.
const RETENTION: Duration = Duration::from_secs(600);
/// The file in an upload's directory that persists a lease held by another node, so that it
/// survives a restart of this node.
const LEASE_FILE: &str = "lease";

/// The outcome of a successful completion.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CompletedUpload {
    /// The version of the file that was written.
    pub version: Version,
    /// Identifies the request that completed the upload. `None` if it was completed by a node that
    /// does not support leases.
    pub fingerprint: Option<String>,
}

/// One attempt to complete an upload.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LeaseHolder {
    pub(crate) token: u64,
    /// Identifies the content of the completion request. Requests that would produce the same file
    /// have equal fingerprints.
    pub(crate) fingerprint: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LeaseRequest {
    /// Asks whether the upload is open or completed.
    Inspect,
    /// Requests the lease. `has_waited` is set if an earlier attempt got [`LeaseReply::Held`].
    Acquire { holder: LeaseHolder, has_waited: bool },
    /// Extends the lease.
    Renew { token: u64 },
    /// Extends the lease, and announces that the holder is about to send the last bytes of the file
    /// to the store.
    Commit { token: u64 },
    /// Releases the lease after a failure.
    Fail { token: u64, reason: String },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(crate) enum LeaseReply {
    /// The upload is open, and the sender has no lease on it.
    Open,
    /// The sender has the lease.
    Granted,
    /// Another attempt has the lease.
    Held,
    /// The attempt that the sender was waiting for has failed, and had the same fingerprint as the
    /// sender's.
    Failed { reason: String },
    /// The upload has become a file.
    Completed(CompletedUpload),
}

/// The leases that this node has granted, by upload id.
#[derive(Debug)]
pub(crate) struct LeaseTable {
    pub(crate) clock: Clock,
    leases: Mutex<HashMap<String, LeaseRecord>>,
}

#[derive(Debug)]
struct LeaseRecord {
    holder: LeaseHolder,
    phase: LeasePhase,
    renewed: Duration,
}

#[derive(Debug, PartialEq, Eq)]
enum LeasePhase {
    Writing,
    Committing,
    Aborting,
    Failed(String),
}

impl Uploads {
    /// Answers a lease request about an upload that this node owns.
    pub(crate) async fn serve_lease(
        &self,
        id: &str,
        path: &Path,
        request: &LeaseRequest,
    ) -> Result<LeaseReply> {
        if let Some(reply) = self.reply_if_ended(id, path).await {
            return reply;
        }
        let reply = self.leases.apply(id, request);
        // Check again after granting the lease: the upload may have been completed or aborted since
        // the check above, which also removes its previous lease.
        if matches!((request, &reply), (LeaseRequest::Acquire { .. }, LeaseReply::Granted))
            && let Some(reply) = self.reply_if_ended(id, path).await
        {
            self.leases.remove(id);
            return reply;
        }
        Ok(reply)
    }

    /// Handles a lease request from another node. The lease is also recorded on disk, because its
    /// holder keeps writing even if this node restarts.
    pub(crate) async fn serve_peer_lease(
        &self,
        id: &str,
        path: &Path,
        request: &LeaseRequest,
    ) -> Result<LeaseReply> {
        if let LeaseRequest::Fail { token, .. } = request
            && self.leases.leases.lock().get(id).is_some_and(|lease| lease.holder.token == *token)
            && let Some(upload) = self.find(id, path).await
        {
            // Ignore errors: a leftover lease file only delays the first completion after a
            // restart.
            let _ = fs::remove_file(upload.directory.join(LEASE_FILE)).await;
        }
        let reply = self.serve_lease(id, path, request).await?;
        if let (LeaseRequest::Acquire { holder, .. }, LeaseReply::Granted) = (request, &reply)
            && let Some(upload) = self.find(id, path).await
        {
            let record = serde_json::to_vec(holder).expect("plain values");
            // Only log a failure to write the lease file. If the disk is full, completing the
            // upload is what frees space.
            if let Err(error) = fs::write(upload.directory.join(LEASE_FILE), record).await {
                tracing::warn!(%path, %error, "failed to record the lease of an upload");
            }
        }
        Ok(reply)
    }

    /// Removes an upload that this node owns, unless it is being completed.
    pub(crate) async fn abort_local(&self, upload: Upload) -> Result<()> {
        let id = upload.id.clone();
        self.leases.begin_abort(&id)?;
        let is_completed = self.completed(&id, &upload.path).is_some();
        if !is_completed {
            upload.remove().await;
        }
        self.leases.remove(&id);
        if is_completed { Err(no_such_upload()) } else { Ok(()) }
    }

    async fn reply_if_ended(&self, id: &str, path: &Path) -> Option<Result<LeaseReply>> {
        // Look for the upload before checking for its completion. A completion is recorded before
        // the parts are removed, so this order cannot miss both.
        let exists = self.find(id, path).await.is_some();
        match self.completed(id, path) {
            Some(completed) => Some(Ok(LeaseReply::Completed(completed))),
            None => (!exists).then(|| Err(no_such_upload())),
        }
    }
}

impl LeaseTable {
    /// Restores the leases that other nodes held when this node stopped.
    pub(crate) fn open(directory: &Directory, clock: Clock) -> Self {
        let leases = uploads_in(directory).into_iter().filter_map(|upload| {
            let record = std::fs::read(upload.directory.join(LEASE_FILE)).ok()?;
            let holder = serde_json::from_slice(&record).ok()?;
            Some((
                upload.id,
                LeaseRecord { holder, phase: LeasePhase::Committing, renewed: clock.elapsed() },
            ))
        });
        Self { leases: Mutex::new(leases.collect()), clock }
    }

    /// Answers a request about an upload that is open.
    pub(crate) fn apply(&self, id: &str, request: &LeaseRequest) -> LeaseReply {
        let (token, phase) = match request {
            LeaseRequest::Inspect => return LeaseReply::Open,
            LeaseRequest::Acquire { holder, has_waited } => {
                return self.acquire(id, holder, *has_waited);
            }
            LeaseRequest::Renew { token } => (*token, None),
            LeaseRequest::Commit { token } => (*token, Some(LeasePhase::Committing)),
            LeaseRequest::Fail { token, reason } => {
                (*token, Some(LeasePhase::Failed(reason.clone())))
            }
        };
        let mut leases = self.leases.lock();
        let held = leases.get_mut(id).filter(|it| it.holder.token == token && it.is_completing());
        let Some(lease) = held else { return LeaseReply::Open };
        lease.renewed = self.clock.elapsed();
        if let Some(phase) = phase {
            lease.phase = phase;
        }
        if lease.is_completing() { LeaseReply::Granted } else { LeaseReply::Open }
    }

    /// Blocks completions of the upload until [`LeaseTable::remove`] is called, and revokes an
    /// expired lease.
    ///
    /// Fails if a completion holds a valid lease.
    pub(crate) fn begin_abort(&self, id: &str) -> Result<()> {
        let mut leases = self.leases.lock();
        let now = self.clock.elapsed();
        if leases.get(id).is_some_and(|lease| lease.is_completing() && lease.is_valid(now)) {
            return Err(Error::already_exists(
                "the upload can't be aborted while it is being completed; repeat \
                 CompleteMultipartUpload to wait for the result",
            ));
        }
        let lease = LeaseRecord {
            holder: LeaseHolder::default(),
            phase: LeasePhase::Aborting,
            renewed: now,
        };
        leases.insert(id.to_owned(), lease);
        Ok(())
    }

    pub(crate) fn remove(&self, id: &str) {
        self.leases.lock().remove(id);
    }

    fn acquire(&self, id: &str, holder: &LeaseHolder, has_waited: bool) -> LeaseReply {
        let mut leases = self.leases.lock();
        let now = self.clock.elapsed();
        if let Some(lease) = leases.get(id) {
            if lease.is_valid(now) {
                return LeaseReply::Held;
            }
            if let LeasePhase::Failed(reason) = &lease.phase
                && has_waited
                && lease.holder.fingerprint == holder.fingerprint
            {
                return LeaseReply::Failed { reason: reason.clone() };
            }
        }
        leases.retain(|_, lease| now < lease.renewed + RETENTION);
        let lease =
            LeaseRecord { holder: holder.clone(), phase: LeasePhase::Writing, renewed: now };
        leases.insert(id.to_owned(), lease);
        LeaseReply::Granted
    }
}

impl LeaseRecord {
    fn is_completing(&self) -> bool {
        matches!(self.phase, LeasePhase::Writing | LeasePhase::Committing)
    }

    fn is_valid(&self, now: Duration) -> bool {
        match self.phase {
            LeasePhase::Writing => now < self.renewed + LEASE_TERM,
            LeasePhase::Committing | LeasePhase::Aborting => now < self.renewed + COMMIT_TERM,
            LeasePhase::Failed(_) => false,
        }
    }
}
