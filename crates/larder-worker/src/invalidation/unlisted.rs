// SPDX-License-Identifier: Apache-2.0
//! Expires the cached metadata of files that a newer listing no longer shows.

use larder_core::{Key, MountName, Path, UnixMillis};
use larder_meta::{MetadataEntry, PathState};
use larder_protocol::wire::message::ListRequest;

use super::invalidator::Invalidator;
use crate::listing_cache::{CachedListing, ListingCoverage, ListingLookup};

/// Number of metadata entries in the first batch of a scan. The batch size doubles with each batch,
/// and returns to this value when the scan skips a common prefix.
const INITIAL_BATCH_SIZE: usize = 16;

/// Maximum number of metadata entries scanned per listing page.
const SCAN_MAX: usize = 20_000;

impl Invalidator {
    /// Expires the cached metadata of files that are missing from a newer listing, so that the next
    /// access revalidates it. The files are not treated as deleted, because some stores list new
    /// files with a delay.
    pub(crate) fn expire_unlisted(&self, request: &ListRequest, listed: &CachedListing) {
        let ListingCoverage { after: behind, end, .. } = &listed.coverage;
        let is_beyond =
            |key: &str| end.as_ref().is_some_and(|end| *key > **end && !key.starts_with(&**end));
        let mut after = Key::new(behind).ok().filter(|key| !key.as_str().is_empty());
        let (mut step, mut scanned) = (INITIAL_BATCH_SIZE, 0);
        while scanned < SCAN_MAX {
            let found = self.meta.statuses(&request.mount, &request.prefix, after.as_ref(), step);
            let Ok(found) = found else { return };
            let is_last = found.len() < step;
            scanned += found.len() + 1;
            let mut skipped_prefix = None;
            for (key, known) in found {
                if is_beyond(key.as_str()) {
                    return;
                }
                match listed.lookup(request, key.as_str()) {
                    ListingLookup::InPrefix(group) => {
                        skipped_prefix = Some(format!("{group}{}", char::MAX));
                        break;
                    }
                    ListingLookup::Absent => {
                        self.expire_entry(&request.mount, &key, known, listed.checked)
                    }
                    ListingLookup::File(_) | ListingLookup::NotCovered => {}
                }
                after = Some(key);
            }
            match skipped_prefix {
                // Skip all cached entries under the common prefix.
                Some(group) => match Key::new(&group) {
                    Ok(group) => (after, step) = (Some(group), INITIAL_BATCH_SIZE),
                    Err(_) => return,
                },
                None if is_last => return,
                None => step *= 2,
            }
        }
    }

    fn expire_entry(&self, mount: &MountName, key: &Key, known: MetadataEntry, listed: UnixMillis) {
        let PathState::Present(status) = &known.state else { return };
        if known.checked_at >= listed || known.checked_at == UnixMillis(0) {
            return;
        }
        let path = Path::new(mount.clone(), key.clone());
        self.directory_changes.record(path.key.as_str(), self.clock.now());
        self.listings.invalidate_conflicting(&path, &PathState::Absent);
        self.replaced.notify(&path, status);
        // A zero timestamp forces revalidation on the next access.
        let expired = MetadataEntry { checked_at: UnixMillis(0), is_leaf: false, ..known };
        if let Err(error) = self.meta.put_status(&path, expired) {
            tracing::debug!(
                %path,
                %error,
                "failed to expire the metadata of a file that is no longer listed"
            );
        }
    }
}
