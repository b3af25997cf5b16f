// SPDX-License-Identifier: Apache-2.0
//! Write-through caching: decides whether an upload is cached and sets that up.

use std::sync::Arc;

use larder_core::{Clock, Path, Random, Version};
use larder_protocol::wire::write::ByteStream;

use super::provisional_pages::{BodyCacher, ProvisionalPages};
use crate::{
    foundation::Foundation,
    mount::Mount,
    resources::Resources,
    reuse::{Copies, PageSinks, Piece},
};

/// Caches the bodies of writes and multipart uploads while they are sent to the store.
#[derive(Debug)]
pub(crate) struct WriteCache {
    /// Generates temporary version names for pages cached before their version is known.
    names: Random,
    clock: Clock,
    sinks: Arc<PageSinks>,
    pub(super) copies: Arc<Copies>,
}

impl WriteCache {
    pub(crate) fn new(resources: &Resources, foundation: &Foundation) -> Arc<Self> {
        let Foundation { sinks, copies, .. } = foundation.clone();
        Arc::new(Self { names: Random::new(), clock: resources.clock.clone(), sinks, copies })
    }

    /// Wraps `body` so that it is cached as it is uploaded, if the rules allow caching the file.
    pub(super) fn cache_written_body(
        &self,
        mount: &Arc<Mount>,
        path: &Path,
        length: u64,
        body: ByteStream,
    ) -> (Option<Arc<BodyCacher>>, ByteStream) {
        let provisional = self.provisional_pages(mount, path).filter(|_| length > 0);
        let Some(provisional) = provisional else { return (None, body) };
        let whole = Piece::whole(provisional.content(&self.temporary_version(), length));
        let (cacher, body) = BodyCacher::new(provisional, vec![whole], body);
        (Some(cacher), body)
    }

    /// Returns `None` if the rules exclude the file from the cache.
    pub(super) fn provisional_pages(
        &self,
        mount: &Mount,
        path: &Path,
    ) -> Option<Arc<ProvisionalPages>> {
        Some(ProvisionalPages::new(self.sinks.sink(path)?, mount.file_id(&path.key)))
    }

    /// Returns a temporary version name that cannot collide with a store's version or with another
    /// write, even across restarts.
    pub(super) fn temporary_version(&self) -> Version {
        let time = self.clock.now().0;
        let number = self.names.next();
        Version::new(format!("\u{1}{time:x}-{number:x}"))
    }
}
