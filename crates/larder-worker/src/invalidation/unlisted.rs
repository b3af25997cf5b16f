// SPDX-License-Identifier: Apache-2.0
//! Expires the cached metadata of files that a newer listing no longer shows.

use larder_core::{ContentId, Key, Path, Timestamp, UnixMillis};
use larder_meta::{MetadataEntry, PathState};
use larder_pages::ContentClass;
use larder_protocol::wire::message::ListRequest;

use super::invalidator::Invalidator;
use crate::{
    listing_cache::{CachedListing, ListingCoverage, ListingLookup},
    mount::Mount,
};

/// Number of metadata entries in the first batch of a scan. The batch size doubles with each batch,
/// and returns to this value when the scan skips a common prefix.
const INITIAL_BATCH_SIZE: usize = 16;

/// Maximum number of metadata entries scanned per listing page.
const SCAN_MAX: usize = 20_000;

impl Invalidator {
    /// Expires the cached metadata of files that are missing from a newer listing, so that the next
    /// access revalidates it. The files are not treated as deleted, because some stores list new
    /// files with a delay. Returns `false` if one of them conflicts with the page.
    pub(super) fn expire_unlisted(
        &self,
        mount: &Mount,
        request: &ListRequest,
        listed: &CachedListing,
    ) -> bool {
        let ListingCoverage { after: behind, end, .. } = &listed.coverage;
        let is_beyond =
            |key: &str| end.as_ref().is_some_and(|end| *key > **end && !key.starts_with(&**end));
        let mut after = Key::new(behind).ok().filter(|key| !key.as_str().is_empty());
        let mut step = INITIAL_BATCH_SIZE;
        let mut scanned = 0;
        let mut is_newest = true;
        while scanned < SCAN_MAX {
            let found = self.meta.statuses(&request.mount, &request.prefix, after.as_ref(), step);
            let Ok(found) = found else { break };
            let is_last = found.len() < step;
            scanned += found.len() + 1;
            let mut skipped_prefix = None;
            for (key, known) in found {
                if is_beyond(key.as_str()) {
                    return is_newest;
                }
                match listed.lookup(request, key.as_str()) {
                    ListingLookup::InPrefix(group) => {
                        skipped_prefix = Some(format!("{group}{}", char::MAX));
                        break;
                    }
                    ListingLookup::Absent if listed.implies_marker(request, key.as_str()) => {}
                    ListingLookup::Absent => {
                        is_newest &= self.expire_missing(mount, &key, known, listed.sent);
                    }
                    ListingLookup::File(_) | ListingLookup::NotCovered => {}
                }
                after = Some(key);
            }
            match skipped_prefix {
                // Skip all cached entries under the common prefix.
                Some(group) => match Key::new(&group) {
                    Ok(group) => (after, step) = (Some(group), INITIAL_BATCH_SIZE),
                    Err(_) => break,
                },
                None if is_last => break,
                None => step *= 2,
            }
        }
        is_newest
    }

    /// Returns whether a page that was requested at `sent` is newer than the entry that it lacks.
    fn expire_missing(
        &self,
        mount: &Mount,
        key: &Key,
        known: MetadataEntry,
        sent: Timestamp,
    ) -> bool {
        if known.state == PathState::Absent {
            return true;
        }
        let path = Path::new(mount.record.name.clone(), key.clone());
        let timeline = &mount.history.timeline;
        let mut has_conflict = self.listings.expire_contradicted(&path, &PathState::Absent, sent);
        let content = known.state.status().map(|status| mount.content_id(key, &status.version));
        if known.checked_at != UnixMillis(0) {
            has_conflict |= timeline.last_answer(key) > sent;
            self.expire_entry(&path, known);
            // The expired entry still shows the file, so it can't contradict an older answer.
            timeline.record_change(key, sent);
        }
        if has_conflict {
            timeline.record_change(key, self.clock.timestamp());
        } else if let Some(content) = content.filter(|_| timeline.last_answer(key) <= sent) {
            self.release_pin(mount, &path, content, sent);
        }
        !has_conflict
    }

    /// Lets the cache evict a pinned file that a listing lacks. Nobody may ever ask for it again,
    /// which is how other files are found to be gone. It is pinned again if it reappears.
    fn release_pin(&self, mount: &Mount, path: &Path, content: ContentId, sent: Timestamp) {
        if self.pages.rule_of(content).is_some_and(|rule| rule.pin_bytes > 0) {
            self.pages.classify(content, ContentClass::NONE);
            mount.history.timeline.record_change(&path.key, sent);
            self.metadata.invalidate_metadata(path);
        }
    }
}
