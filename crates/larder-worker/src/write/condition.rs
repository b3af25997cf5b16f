// SPDX-License-Identifier: Apache-2.0
//! Write preconditions.
//!
//! Where possible, a precondition is checked after the body has been sent, just before the store
//! commits the file. The key stays locked until the commit, so conditional writers on one node are
//! serialized regardless of the store. Most stores can also enforce "the file does not exist"
//! atomically with the write ([`WritePrecondition::IfAbsent`]). Larder skips its own check only if
//! a probe has confirmed that the store does this.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Clock, Error, ErrorKind, FileStatus, Path, Result};
use larder_meta::PathState;
use larder_protocol::wire::write::{ByteStream, Precondition};
use larder_ufs::{
    Fingerprint, KeyLock, WritePrecondition,
    mount::PreconditionKind,
    priority::{Priority, Urgency},
};
use parking_lot::Mutex;

use crate::{foundation::Foundation, metadata::MetadataCache, mount::Mount, resources::Resources};

/// Maximum age of an answer that counts as part of the current operation. Callers usually ask the
/// store about a file just before they create or copy it.
const RECENT_ANSWER_AGE: Duration = Duration::from_secs(1);

/// Largest conditional S3 upload whose precondition is always checked before the upload. A larger
/// one is checked at its end if the store does not enforce the precondition.
const SHORT_UPLOAD_MAX: u64 = 1 << 20;

/// Holds the key lock that an upload acquires when its body ends. Drop it once the file is
/// committed.
pub(super) type DeferredKeyLock = Arc<Mutex<Option<KeyLock>>>;

/// Returns the precondition for the store to enforce.
pub(super) fn store_precondition(only_if: Option<&Precondition>) -> WritePrecondition<'_> {
    match only_if {
        Some(Precondition::Absent | Precondition::Unique) => WritePrecondition::IfAbsent,
        Some(Precondition::Matches(version)) => WritePrecondition::IfVersion(version),
        None => WritePrecondition::None,
    }
}

/// Checks the write preconditions that a store may not enforce.
#[derive(Debug)]
pub(crate) struct PreconditionChecker {
    clock: Clock,
    pub(super) metadata: Arc<MetadataCache>,
}

impl PreconditionChecker {
    pub(crate) fn new(resources: &Resources, foundation: &Foundation) -> Arc<Self> {
        Arc::new(Self {
            clock: resources.clock.clone(),
            metadata: Arc::clone(&foundation.metadata),
        })
    }

    /// Returns the precondition that Larder must check itself, if any. The check is skipped, saving
    /// a request, if the store enforces `guard` and the file is unlikely to exist. A file is
    /// unlikely to exist if a job writes it, its name is random, or it was recently not found.
    pub(super) async fn local_precondition(
        &self,
        mount: &Mount,
        path: &Path,
        only_if: Option<&Precondition>,
        guard: PreconditionKind,
        is_bulk: bool,
    ) -> Option<Precondition> {
        let is_likely_absent = match only_if? {
            Precondition::Unique => true,
            Precondition::Absent => is_bulk || self.recent_answer(path) == Some(PathState::Absent),
            Precondition::Matches(_) => return only_if.cloned(),
        };
        if !is_likely_absent {
            return Some(Precondition::Absent);
        }
        (mount.storage.enforces(guard).await != Some(true)).then_some(Precondition::Unique)
    }

    /// Returns whether `check` must run before an upload of `length` bytes instead of at its end.
    pub(super) async fn must_check_before_upload(
        mount: &Mount,
        check: Option<&Precondition>,
        guard: PreconditionKind,
        length: u64,
    ) -> bool {
        let Some(check) = check else { return false };
        // Check first if the store allows only one request at a time: during the upload, the check
        // could not get a permit.
        if mount.storage.is_serial() {
            return true;
        }
        // Prefer to check before a conditional PUT: MinIO locks the object during the upload, which
        // would block the check's HEAD request.
        let kind = match check {
            Precondition::Matches(_) => PreconditionKind::PutVersion,
            Precondition::Absent | Precondition::Unique => guard,
        };
        let is_conditional_put = mount.storage.is_s3() && guard == PreconditionKind::PutAbsent;
        is_conditional_put
            && (length <= SHORT_UPLOAD_MAX || mount.storage.enforces(kind).await != Some(false))
    }

    /// Locks the key and checks the precondition, if there is one. No other conditional writer on
    /// this node can change the file while the returned lock is held.
    pub(super) async fn lock_and_check(
        &self,
        mount: &Mount,
        path: &Path,
        only_if: Option<&Precondition>,
        urgency: Urgency,
    ) -> Result<Option<KeyLock>> {
        let Some(only_if) = only_if else { return Ok(None) };
        let lock = mount.storage.lock(&path.key).await;
        self.check_precondition(mount, path, only_if, urgency).await?;
        Ok(Some(lock))
    }

    /// Wraps `body` so that it locks the key at its end and fails if the precondition does not
    /// hold.
    pub(super) fn check_at_end_of_body(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        path: &Path,
        body: ByteStream,
        only_if: Option<Precondition>,
    ) -> (ByteStream, DeferredKeyLock) {
        let taken = DeferredKeyLock::default();
        if mount.storage.is_s3() && only_if.is_none() {
            return (body, taken);
        }
        let this = Arc::clone(self);
        let mount = Arc::clone(mount);
        let path = path.clone();
        let slot = Arc::clone(&taken);
        let end = stream::once(async move {
            let lock = mount.storage.lock(&path.key).await;
            *slot.lock() = Some(lock);
            if let Some(only_if) = only_if {
                // Check at foreground priority: this write still holds its permit, so it must not
                // queue behind other writes.
                this.check_precondition(&mount, &path, &only_if, Urgency::Foreground).await?;
            }
            Ok(Bytes::new())
        });
        (body.chain(end).boxed(), taken)
    }

    /// Checks a precondition against the store.
    ///
    /// # Errors
    /// The error documented on [`Precondition`] if it does not hold.
    pub(super) async fn check_precondition(
        &self,
        mount: &Mount,
        path: &Path,
        only_if: &Precondition,
        urgency: Urgency,
    ) -> Result<()> {
        let found = match mount.storage.with_priority(&Priority::new(urgency)).stat(&path.key).await
        {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            // Treat "access denied" as "not found", so that write-only credentials work. For a
            // unique name, this check is only an extra safeguard.
            Err(error) if error.kind() == ErrorKind::Denied && *only_if == Precondition::Unique => {
                None
            }
            found => Some(found?.version),
        };
        match (only_if, found) {
            (Precondition::Absent | Precondition::Unique, None) => Ok(()),
            (Precondition::Absent | Precondition::Unique, Some(_)) => {
                Err(Error::already_exists(format!("{path} already exists")))
            }
            (Precondition::Matches(version), Some(found)) if found == *version => Ok(()),
            (Precondition::Matches(_), Some(_)) => {
                Err(Error::stale(format!("precondition failed: {path} has changed")))
            }
            (Precondition::Matches(_), None) => {
                Err(Error::not_found(format!("{path} does not exist")))
            }
        }
    }

    /// Checks that the source of a copy still has the expected version, since a store may copy
    /// whichever version it has. Amazon S3 enforces the expected version, but Ceph does not. An
    /// S3-compatible store is therefore queried too, unless it has just reported that version. The
    /// response to a write is no such report for a copy that replaces the source's own attributes.
    /// For a mounted directory, changed permissions or a new hard link do not count as a new
    /// version.
    ///
    /// Fails with `Stale` if the content differs from `expected`; otherwise the store's errors.
    pub(super) async fn check_copy_source(
        &self,
        mount: &Mount,
        path: &Path,
        to: &Path,
        expected: &FileStatus,
    ) -> Result<()> {
        let is_expected = |state| {
            matches!(state, PathState::Present(it)
                if it.version == expected.version && !(path == to && it.is_from_write()))
        };
        // A marker has no content that could differ, and the copy of a missing one fails.
        let is_marker = expected.length == 0 && path.key.as_str().ends_with('/');
        let is_known = || is_marker || self.recent_answer(path).is_some_and(is_expected);
        if mount.storage.enforces_copy_source() || (mount.storage.is_s3() && is_known()) {
            return Ok(());
        }
        let found = mount.storage.foreground().stat(&path.key).await?.version;
        let fingerprints = Fingerprint::parse(&found).zip(Fingerprint::parse(&expected.version));
        if found == expected.version
            || fingerprints.is_some_and(|(found, expected)| found.may_equal(&expected))
        {
            return Ok(());
        }
        Err(Error::stale(format!("precondition failed: {path} has changed")))
    }

    fn recent_answer(&self, path: &Path) -> Option<PathState> {
        let known = self.metadata.cached_metadata(path)?;
        (self.clock.steady().since(known.checked_at) <= RECENT_ANSWER_AGE).then_some(known.state)
    }
}
