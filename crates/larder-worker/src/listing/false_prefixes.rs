// SPDX-License-Identifier: Apache-2.0
//! Corrects the listings of MinIO, which shows an object as a common prefix while it creates or
//! deletes it.

use std::sync::Arc;

use larder_core::{Key, Path, Timestamp};
use larder_protocol::wire::message::{ListPage, ListRequest};
use larder_ufs::priority::{Priority, Urgency};

use super::lister::Lister;
use crate::mount::Mount;

impl Lister {
    /// Drops each prefix that takes the place of a known file and has no key below it.
    pub(super) async fn drop_false_prefixes(
        &self,
        mount: &Mount,
        page: &mut Arc<ListPage>,
        at: Timestamp,
    ) {
        let listed = Arc::clone(page);
        let priority = Priority::new(Urgency::Foreground);
        // The last name stays, since the next page continues from it.
        for prefix in listed.prefixes.iter().filter(|it| listed.reaches(it)) {
            let Some(Ok(key)) = prefix.strip_suffix('/').map(Key::new) else { continue };
            let path = Path::new(mount.record.name.clone(), key);
            if self.invalidator.may_be_file_at(mount, &path, at)
                && page.entries.binary_search_by(|it| it.key.cmp(&path.key)).is_err()
                && let probe = ListRequest::probe_directory(&path)
                && let Ok(below) = self.fetch_listing_from_store(mount, &probe, &priority).await
            {
                match below.page.is_leaf(path.key.as_str()) {
                    Some(true) => Arc::make_mut(page).prefixes.retain(|it| it != prefix),
                    // A directory has replaced the file, so later pages need no probe.
                    _ => _ = self.invalidator.peer_writes.remove(&path),
                }
            }
        }
    }
}
