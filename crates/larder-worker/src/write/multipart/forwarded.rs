// SPDX-License-Identifier: Apache-2.0
//! Follows the multipart uploads that S3 clients send through this node, one request at a time.

use std::sync::Arc;

use larder_core::{Key, MountName, Path, Version};
use larder_ufs::mount::parse_completion;
use quick_cache::sync::Cache;

use super::parts::CachedUpload;
use crate::{mount::Mount, write::WriteCache};

/// Maximum number of concurrent uploads whose parts are cached.
const UPLOADS_MAX: usize = 1_024;

/// The forwarded uploads that are in progress.
#[derive(Debug)]
pub(crate) struct ForwardedUploads {
    /// By mount and upload id, since two stores may issue the same id.
    uploads: Cache<(MountName, String), Arc<CachedUpload>>,
    write_cache: Arc<WriteCache>,
}

impl ForwardedUploads {
    pub(crate) fn new(write_cache: &Arc<WriteCache>) -> Self {
        Self { uploads: Cache::new(UPLOADS_MAX), write_cache: Arc::clone(write_cache) }
    }

    /// Returns the cached parts of an upload, or `None` if the rules exclude the file or the id was
    /// first used with another key, whose rules and quota apply to those parts.
    pub(crate) fn get(&self, mount: &Mount, key: &Key, id: &str) -> Option<Arc<CachedUpload>> {
        let name = &mount.record.name;
        let path = Path::new(name.clone(), key.clone());
        let begin = || CachedUpload::begin(&self.write_cache, mount, &path).ok_or(());
        let upload = self.uploads.get_or_insert_with(&(name.clone(), id.to_owned()), begin).ok()?;
        (upload.path == path).then_some(upload)
    }

    /// Commits an upload if `document` reports its completion. `expected` is the ETag that follows
    /// from `manifest`. Returns the file's version and length if all parts went through this node.
    pub(crate) async fn complete(
        &self,
        mount: &Mount,
        key: &Key,
        id: &str,
        manifest: &[(u32, String)],
        expected: Option<&str>,
        document: &[u8],
    ) -> Option<(Version, u64)> {
        let reported = parse_completion(document)?;
        let expected = expected.map(Version::from_etag);
        let is_confirmed = expected.is_some() && reported == expected;
        let version = reported.or(expected)?;
        let upload = self.remove(mount, id).filter(|upload| upload.path.key == *key)?;
        let length = upload.complete(manifest, &version, is_confirmed).await?;
        Some((version, length))
    }

    /// Forgets an upload. Dropping the result drops its cached parts.
    pub(crate) fn remove(&self, mount: &Mount, id: &str) -> Option<Arc<CachedUpload>> {
        let (_, upload) = self.uploads.remove(&(mount.record.name.clone(), id.to_owned()))?;
        Some(upload)
    }
}
