// SPDX-License-Identifier: Apache-2.0
//! Purge: removes all that this node has of a file or a directory, under whatever name.
//!
//! Pages are found by statuses. So a version whose pages outlive its status, for those who still
//! read it, gets one under a key that no client can name.

use std::sync::Arc;

use larder_core::{Error, Key, Path, Result, Status, UnixMillis};
use larder_meta::{Fact, Known};
use larder_protocol::wire::message::FreeReply;

use crate::{Worker, mount::Mount};

/// Files removed per step.
const STEP: usize = 1_000;
/// How the id of such a version begins.
const FORMER: char = '\u{1}';

impl Worker {
    /// The paths by which this node knows what lies at or below `path`, that one included.
    #[must_use]
    pub fn aliases(&self, path: &Path) -> Vec<Path> {
        let Ok(own) = self.mounts.get(&path.mount) else { return vec![path.clone()] };
        let root = |mount: &Mount| {
            format!("{}/", mount.record.uri.strip_suffix('/').unwrap_or(&mount.record.uri))
        };
        let place = root(&own) + path.key.as_str();
        let directory = format!("{}/", place.strip_suffix('/').unwrap_or(&place));
        let alike = self.mounts.all().filter(|it| it.record.endpoint == own.record.endpoint);
        alike
            .filter_map(|mount| {
                let root = root(&mount);
                let key =
                    place.strip_prefix(&root).or(root.starts_with(&directory).then_some(""))?;
                Some(Path::new(mount.record.name.clone(), Key::new(key).ok()?))
            })
            .collect()
    }

    /// Removes pages and statuses of all that a path covers, and waits for the disks.
    ///
    /// # Errors
    /// When a disk fails.
    pub async fn purge(self: &Arc<Self>, path: Path) -> Result<FreeReply> {
        let worker = Arc::clone(self);
        let task = tokio::task::spawn_blocking(move || worker.purge_now(&path));
        task.await.map_err(|error| Error::internal("a purge was abandoned").with_source(error))?
    }

    fn purge_now(&self, path: &Path) -> Result<FreeReply> {
        let (mut reply, mut after) = (FreeReply::default(), None);
        let Ok(mount) = self.mounts.get(&path.mount) else { return Ok(reply) };
        mount.free(self.clock.now());
        loop {
            self.meta.wait_for_room()?;
            let found = self.meta.statuses(&path.mount, path.key.as_str(), after.as_ref(), STEP)?;
            let Some((last, _)) = found.last() else { break };
            after = Some(last.clone());
            let found =
                found.into_iter().map(|(key, known)| (Path::new(path.mount.clone(), key), known));
            for (file, known) in found.filter(|(file, _)| path.covers(file)) {
                self.free_one(&mount, &file, &known, &mut reply)?;
                if let Fact::Present(status) = &known.fact {
                    self.listeners.tell(&file, Some(status));
                }
            }
        }
        if after.is_some() {
            self.meta.flush()?;
        }
        Ok(reply)
    }

    /// Keeps a trace of a version that is no more, if some of it is here. The sweep ends it.
    pub(crate) fn note_former(&self, path: &Path, status: &Status) {
        let Ok(mount) = self.mounts.get(&path.mount) else { return };
        let content = mount.content(&path.key, status);
        let key = path.key.of_version(&format!("{FORMER}{}", content.id)).ok();
        let Some(key) = key.filter(|_| self.pages.presence(content).pages > 0) else { return };
        let fact = Fact::Present(Status { attributes: None, ..status.clone() });
        let known = Known { fact, checked: UnixMillis(0), is_leaf: false, is_doubted: true };
        if let Err(error) = self.meta.put_status(&Path::new(path.mount.clone(), key), known) {
            tracing::debug!(%path, %error, "a purge will not find a former version");
        }
    }
}

/// Whether a key is that of such a trace.
pub(crate) fn is_former(key: &Key) -> bool {
    key.version_id().is_some_and(|id| id.starts_with(FORMER))
}
