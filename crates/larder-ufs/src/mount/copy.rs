// SPDX-License-Identifier: Apache-2.0
//! Server-side copies, and the choice of a request that honours the copy's precondition.

use larder_core::{Attribute, Attributes, Error, FileStatus, Key, RangeSpec, Result};

use super::store::MountedStore;
use crate::{
    Condition, NewFile, ReadOutcome, WritePrecondition,
    layer::budget::Access,
    multipart::needs_multipart,
    priority::{Priority, Urgency},
    s3::{CopySource, PreconditionKind},
};

/// The source of a server-side copy.
#[derive(Debug, Clone, Copy)]
pub struct CopyOrigin<'a> {
    /// The store of the source mount.
    pub store: &'a MountedStore,
    /// The source key.
    pub key: &'a Key,
    /// The source's metadata when it was last inspected.
    pub status: &'a FileStatus,
    /// The attributes for the copy. Outside of S3 the copy gets the source's attributes. But a
    /// local file that the copy replaces keeps its owner, unless this field names an owner.
    pub attributes: &'a Attributes,
    /// The priority class of the copy request.
    pub urgency: Urgency,
}

impl MountedStore {
    /// Returns the request that commits a server-side copy of `length` bytes with `precondition`.
    /// Returns `None` if the store enforces the precondition only on an upload. May probe the
    /// store.
    pub async fn copy_guard(
        &self,
        to: &Key,
        length: u64,
        precondition: WritePrecondition<'_>,
    ) -> Option<PreconditionKind> {
        use PreconditionKind::{
            CompleteAbsent, CompleteVersion, CopyAbsent, CopyVersion, PutAbsent, PutVersion,
        };
        let (copy, put, complete) = match precondition {
            // A directory marker has no data to lose.
            _ if to.as_str().ends_with('/') && length == 0 => return Some(CopyAbsent),
            WritePrecondition::None => return Some(CopyAbsent),
            WritePrecondition::IfAbsent => (CopyAbsent, PutAbsent, CompleteAbsent),
            WritePrecondition::IfVersion(_) => (CopyVersion, PutVersion, CompleteVersion),
        };
        let upload = if needs_multipart(length) { complete } else { put };
        if self.confirms(copy).await || !self.confirms(upload).await {
            return Some(copy);
        }
        (upload == complete).then_some(complete)
    }

    /// Returns whether the store is known to enforce `x-amz-copy-source-if-match`.
    /// [`MountedStore::copy_from`] then returns the version that the copy created.
    pub fn enforces_copy_source(&self) -> bool {
        self.s3.as_ref().is_some_and(|s3| s3.enforces_copy_source())
    }

    /// Copies one version of a file server-side, from a mount at the same endpoint.
    ///
    /// Fails with `Unsupported` between two directories, or between a directory and a bucket;
    /// otherwise see [`crate::UnderStorage::copy`].
    pub async fn copy_from(
        &self,
        from: CopyOrigin<'_>,
        to: &Key,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let CopyOrigin { store, key, status, attributes, urgency } = from;
        let priority = Priority::new(urgency);
        if !(self.is_s3() && store.is_s3()) && store.uri(key) != self.uri(key) {
            return Err(Error::unsupported("the two mounts use different stores"));
        }
        let (Ok((s3, share)), Some(store)) = (self.s3(), &store.s3) else {
            let attributes = Some(attributes).filter(|it| it.has(Attribute::Owner));
            return self.with_priority(&priority).copy(key, to, attributes, precondition).await;
        };
        let guard = self.copy_guard(to, status.length, precondition).await;
        let is_in_parts = guard.is_some_and(PreconditionKind::is_completion);
        let from = CopySource { store, key, status, is_exact: true, is_in_parts };
        let copy = Box::pin(s3.copy_known(from, to, attributes, precondition));
        share.with_permit(&priority, Access::Write(to.name()), copy).await
    }

    /// Like [`MountedStore::copy_from`] within this mount, for a store that makes no copies and a
    /// destination that no cache knows of.
    ///
    /// Fails with `Stale` if the source has changed; otherwise see [`crate::UnderStorage::write`].
    pub async fn stream_from(&self, from: CopyOrigin<'_>, to: &Key) -> Result<FileStatus> {
        let CopyOrigin { key, status, attributes, urgency, .. } = from;
        let same = Condition::Match(status.version.clone());
        let source = self.with_priority(&Priority::feeding_upload());
        let ReadOutcome::Content(content) = source.read(key, RangeSpec::All, &same).await? else {
            return Err(Error::stale("the source has changed"));
        };
        let file = NewFile::new(status.length, content.body, attributes);
        self.with_priority(&Priority::new(urgency)).write(to, file).await
    }
}
