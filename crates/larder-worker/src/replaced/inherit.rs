// SPDX-License-Identifier: Apache-2.0
//! Reuses cached pages across versions. A `chmod` or a new hard link changes a file's ctime, and
//! thus its version, but not its content.
//!
//! This applies to mounts of a local or network directory. Before a new version of a file is
//! recorded, it inherits the pages of the cached version if the two versions have the same mtime
//! and length, and either
//! - all pages were cached well after the last change, so they reflect the current content; or
//! - the page checksums match the file's current content. At most [`VERIFY_BYTES_MAX`] bytes are
//!   read for this check.
//!
//! Otherwise the pages are dropped like those of any replaced version. Small files never inherit,
//! because verifying one costs as much as reading it again.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use larder_core::{
    ByteRange, ContentId, Extent, FileContent, FileStatus, PAGE_SIZE, Path, RangeSpec, crc32c,
    page::SMALL_FILE_MAX,
};
use larder_pages::{PageStore, RangePart};
use larder_ufs::{ByteStream, Condition, Fingerprint, ReadOutcome};

use crate::{metadata::MetadataCache, mount::Mount, peers::PeerRouter, resources::Resources};

/// Maximum bytes verified per request (an open or a listing page).
pub(crate) const VERIFY_BYTES_MAX: u64 = 64 << 20;
/// Safety margin for comparing a file's change time with the time its pages were cached. It covers
/// the file server's clock skew and the delay between reading a page and caching it.
const TIMING_MARGIN: Duration = Duration::from_secs(300);

/// A new version and the old version whose pages it may inherit.
struct InheritCandidate<'a> {
    old: ContentId,
    new: ContentId,
    /// The store's metadata for the new version.
    status: &'a FileStatus,
    /// All pages were cached after the last change, so they need no verification.
    is_proven: bool,
}

/// Transfers cached pages to a new version that has the same content.
#[derive(Debug)]
pub(crate) struct PageInheritance {
    pages: Arc<PageStore>,
    metadata: Arc<MetadataCache>,
    router: Arc<PeerRouter>,
}

impl PageInheritance {
    pub(crate) fn new(
        resources: &Resources,
        metadata: &Arc<MetadataCache>,
        router: &Arc<PeerRouter>,
    ) -> Arc<Self> {
        Arc::new(Self {
            pages: Arc::clone(&resources.pages),
            metadata: Arc::clone(metadata),
            router: Arc::clone(router),
        })
    }

    /// Returns whether `new` might be able to reuse the pages of the cached version.
    pub(crate) fn may_inherit(&self, mount: &Mount, path: &Path, new: &FileStatus) -> bool {
        self.inherit_candidate(mount, path, new).is_some()
    }

    /// Transfers the cached version's pages to `new` if the content is provably the same, and
    /// returns whether it did. Subtracts the bytes it verifies from `bytes_left`.
    pub(crate) async fn inherit(
        &self,
        mount: &Mount,
        path: &Path,
        new: &FileStatus,
        bytes_left: &mut u64,
    ) -> bool {
        let Some(candidate) = self.inherit_candidate(mount, path, new) else { return false };
        if !candidate.is_proven
            && !self.cached_pages_match(mount, path, &candidate, bytes_left).await
        {
            return false;
        }
        let pages = Arc::clone(&self.pages);
        let path = path.clone();
        let length = new.length;
        let renaming = tokio::task::spawn_blocking(move || {
            pages.rename(candidate.old, FileContent { id: candidate.new, length })
        });
        match renaming.await {
            Ok(Ok(renamed)) => renamed,
            Ok(Err(error)) => {
                tracing::warn!(%path, %error, "failed to transfer cached pages to the new version");
                false
            }
            Err(_) => false,
        }
    }

    fn inherit_candidate<'a>(
        &self,
        mount: &Mount,
        path: &Path,
        new: &'a FileStatus,
    ) -> Option<InheritCandidate<'a>> {
        if new.length <= SMALL_FILE_MAX || !mount.record.uri.starts_with("file:") {
            return None;
        }
        let old = self.metadata.last_status(path)?;
        if old.version == new.version {
            return None;
        }
        let before = Fingerprint::parse(&old.version)?;
        let now = Fingerprint::parse(&new.version)?;
        let [old, new_id] =
            [&old.version, &new.version].map(|version| mount.content_id(&path.key, version));
        if !now.may_equal(&before)
            || self.pages.presence(FileContent { id: old, length: new.length }).pages == 0
        {
            return None;
        }
        let since = now.unchanged_since(&before);
        // In a cluster, don't rely on timestamps: pages may have come from a peer, which read them
        // from the file at an unknown time.
        let since = since.filter(|_| self.router.peers(mount).is_none());
        let is_proven = since
            .zip(self.pages.admitted_at(old))
            .is_some_and(|(since, admitted)| admitted.since(since) > TIMING_MARGIN);
        Some(InheritCandidate { old, new: new_id, status: new, is_proven })
    }

    /// Returns whether all cached pages of the old version match the file's current content.
    async fn cached_pages_match(
        &self,
        mount: &Mount,
        path: &Path,
        candidate: &InheritCandidate<'_>,
        bytes_left: &mut u64,
    ) -> bool {
        let InheritCandidate { old, status: new, .. } = *candidate;
        let content = FileContent { id: old, length: new.length };
        let resident = self.pages.presence(content).bytes;
        let Some(left) = bytes_left.checked_sub(resident) else { return false };
        *bytes_left = left;
        for stretch in self.pages.peek(content, ByteRange::new(0, new.length)) {
            let RangePart::Resident { extent, .. } = stretch else { continue };
            let condition = Condition::Match(new.version.clone());
            let storage = mount.storage.foreground();
            let read = storage.read(&path.key, RangeSpec::Range(extent.range), &condition).await;
            let Ok(ReadOutcome::Content(content)) = read else { return false };
            if !matches_checksums(&extent, content.body).await {
                return false;
            }
        }
        true
    }
}

/// Returns whether `body` matches the page checksums of `extent`.
async fn matches_checksums(extent: &Extent, mut body: ByteStream) -> bool {
    let page_bytes = PAGE_SIZE as usize;
    let mut checksums = extent.checksums.iter();
    let mut page = Vec::with_capacity(page_bytes);
    while let Some(chunk) = body.next().await {
        let Ok(mut chunk) = chunk else { return false };
        while !chunk.is_empty() {
            page.extend_from_slice(&chunk.split_to(chunk.len().min(page_bytes - page.len())));
            if page.len() == page_bytes {
                if checksums.next() != Some(&crc32c(&page)) {
                    return false;
                }
                page.clear();
            }
        }
    }
    let is_end_equal = page.is_empty() || checksums.next() == Some(&crc32c(&page));
    is_end_equal && checksums.next().is_none()
}
