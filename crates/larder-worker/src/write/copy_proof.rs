// SPDX-License-Identifier: Apache-2.0
//! Proves that a server-side copy has exactly the bytes of the cached version of its source.
//!
//! Another writer may replace the source at any moment, and a store may ignore the condition on it.
//! Seeing the same ETag before and after the copy proves nothing either, because an ETag comes back
//! with its content. So a copy in an S3 store is accepted only if
//! - its ETag is a digest and equals the source's;
//! - its ETag is the MD5 of the cached bytes or their parts, hashed while the store copies; or
//! - the copy was conditional on the source's ETag, at Amazon, which defines that condition.
//!
//! Other stores never use a version twice. There it is enough that the source still has the cached
//! version after the copy.

use std::sync::Arc;

use larder_core::{ByteRange, FileContent, FileStatus, Key, Path, Version};
use larder_ufs::Fingerprint;

use super::digest::{Digests, PendingDigest};
use crate::{
    foundation::Foundation,
    metadata::MetadataCache,
    mount::Mount,
    resources::Resources,
    reuse::{CachedFile, Copies, Piece},
};

/// The most that S3 copies in one request. A larger copy has no plain MD5 as its ETag.
const DIGEST_BYTES_MAX: u64 = 5 << 30;

/// Finds the cached sources of copies.
#[derive(Debug)]
pub(crate) struct CopySources {
    digests: Arc<Digests>,
    metadata: Arc<MetadataCache>,
    copies: Arc<Copies>,
}

/// The cached version of a file that is about to be copied.
pub(super) struct CachedSource {
    pub(super) status: FileStatus,
    pub(super) is_in_parts: bool,
    mount: Arc<Mount>,
    key: Key,
    /// The bytes that are copied.
    range: ByteRange,
    /// Whether the store will refuse to copy any other version.
    is_pinned: bool,
    /// Computes the MD5 of the cached bytes in `range`.
    digest: Option<PendingDigest>,
    sources: Arc<CopySources>,
}

impl CopySources {
    pub(crate) fn new(resources: &Resources, foundation: &Foundation) -> Arc<Self> {
        let Foundation { metadata, copies, .. } = foundation.clone();
        Arc::new(Self { digests: Digests::new(resources, &foundation.copies), metadata, copies })
    }

    /// Returns the last known version of a file, if any of its pages are cached.
    pub(super) fn find(self: &Arc<Self>, mount: &Arc<Mount>, path: &Path) -> Option<CachedSource> {
        // A source with a version id is usually the current version, which is cached without it.
        let current = || Some(Path::new(path.mount.clone(), Key::new(path.key.name()).ok()?));
        let status = self.metadata.last_status(path);
        let status = status.or_else(|| self.metadata.last_status(&current()?))?;
        self.copies.holder(mount.content(&path.key, &status))?;
        Some(CachedSource {
            range: ByteRange::new(0, status.length),
            status,
            mount: Arc::clone(mount),
            key: path.key.clone(),
            is_pinned: false,
            is_in_parts: false,
            digest: None,
            sources: Arc::clone(self),
        })
    }
}

impl CachedSource {
    /// Prepares the proof for a copy of the whole file that is sent with the source condition
    /// `if_match`.
    pub(super) fn expect_copy(&mut self, if_match: Option<&Version>) {
        // The copy of an object that was uploaded whole has the same ETag, if it is a digest.
        self.prepare(if_match, self.is_in_parts || self.status.version.as_str().contains('-'));
    }

    /// Like [`Self::expect_copy`], for a copy of `range` into a part of an upload.
    pub(super) fn expect_part(&mut self, if_match: Option<&Version>, range: Option<ByteRange>) {
        self.range = range.unwrap_or(self.range);
        self.prepare(if_match, true);
    }

    /// Returns the length of the source.
    pub(super) fn length(&self) -> u64 {
        self.status.length
    }

    /// Lets the copy at `path` use the source's pages, if it provably has the same bytes. Returns
    /// whether it has. `version` must be the one that the copy created.
    pub(super) async fn share_with(
        mut self,
        mount: &Mount,
        path: &Path,
        version: &Version,
    ) -> bool {
        let is_proven = match self.mount.storage.is_s3() {
            true => self.has_etag(version).await,
            false => self.is_current().await,
        };
        if is_proven {
            self.link_version(mount, path, version, self.length());
        }
        is_proven
    }

    /// Returns where the bytes of a copied part are cached, if it provably has them.
    pub(super) async fn into_piece(mut self, etag: &Version) -> Option<Piece> {
        let from = self.sources.copies.holder(self.content())?;
        let is_proven = self.range.end <= from.length && self.has_etag(etag).await;
        is_proven.then_some(Piece { from, range: self.range, offset: 0 })
    }

    /// Lets the file with the status `copy` use the source's pages, unless its length differs. The
    /// caller must have proof.
    pub(super) fn link(&self, mount: &Mount, path: &Path, copy: &FileStatus) {
        self.link_version(mount, path, &copy.version, copy.length);
    }

    /// Returns whether the store has the cached version now.
    pub(super) async fn is_current(&self) -> bool {
        let found = self.mount.storage.foreground().stat(&self.key).await;
        found.is_ok_and(|it| it.version.is_known() && it.version == self.status.version)
    }

    /// Returns whether `status` is the same file of a file system, not written since. Its name,
    /// links and permissions may differ.
    pub(super) fn is_same_file(&self, status: &FileStatus) -> bool {
        let [now, before] = [status, &self.status].map(|it| Fingerprint::parse(&it.version));
        status.version == self.status.version
            || now.zip(before).is_some_and(|(now, before)| now.is_continuation_of(&before))
    }

    fn link_version(&self, mount: &Mount, path: &Path, version: &Version, length: u64) {
        let content = FileContent { id: mount.content_id(&path.key, version), length };
        self.sources.copies.link(self.content(), CachedFile { path: path.clone(), content });
    }

    fn content(&self) -> FileContent {
        self.mount.content(&self.key, &self.status)
    }

    fn prepare(&mut self, if_match: Option<&Version>, needs_digest: bool) {
        let storage = &self.mount.storage;
        self.is_pinned = storage.enforces_copy_source() && if_match == Some(&self.status.version);
        let can_digest = storage.is_s3() && self.range.length() <= DIGEST_BYTES_MAX;
        if needs_digest && can_digest && !self.is_pinned && self.digest.is_none() {
            self.digest =
                Some(self.sources.digests.start(self.content(), self.range, self.is_in_parts));
        }
    }

    /// Returns whether an S3 object or part with `etag` provably has the bytes in `range`.
    async fn has_etag(&mut self, etag: &Version) -> bool {
        let (hash, parts) = etag.as_str().split_once('-').unwrap_or((etag.as_str(), ""));
        let is_digest = hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_whole = self.range.length() == self.status.length;
        if self.is_pinned || (is_digest && is_whole && *etag == self.status.version) {
            return true;
        }
        let Some(digest) =
            self.digest.take().filter(|_| is_digest && parts.is_empty() != self.is_in_parts)
        else {
            return false;
        };
        digest.finish().await.is_some_and(|digest| digest.eq_ignore_ascii_case(hash))
    }
}
