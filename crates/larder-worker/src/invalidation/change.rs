// SPDX-License-Identifier: Apache-2.0
//! Applies a change that was made through Larder to this node's cached metadata and listings.

use std::sync::atomic::Ordering;

use larder_core::{
    FileStatus, Key, Path, StoreKind, Timestamp, UnixMillis, Version, path::directories,
};
use larder_meta::{MetadataEntry, PathState};
use larder_protocol::wire::message::{ListEntry, ListRequest, ListStart};

use super::{answers::agree, invalidator::Invalidator};
use crate::{
    interest::Need,
    listing_cache::{CachedListing, ListKey},
    mount::Mount,
};

/// The state of a file after a change.
#[derive(Debug, Clone)]
pub(crate) enum NewFileState {
    /// The file may have been replaced or removed, so the next access queries the store.
    Unknown,
    /// Attributes or tags may differ. The cached content is kept until the store shows another.
    AttributesChanged,
    /// The new version and length are known; other metadata must come from the store.
    Version(Version, u64),
    /// What the store returned for a change that was sent at this time.
    Known(PathState, Timestamp),
}

impl Invalidator {
    /// Updates the cached metadata and listings after `path` was changed.
    pub(crate) fn apply_change(&self, mount: &Mount, path: &Path, now: NewFileState) {
        let _learning = mount.history.lock();
        let before = self.metadata.cached_metadata(path).map(|known| known.state);
        let now = certain_part(mount, path, now, before.as_ref());
        mount.history.timeline.record_change(&path.key, self.clock.timestamp());
        self.metadata.expire_versions(path);
        self.served.remove(&path.mount, [&path.key]);
        let known = match &now {
            NewFileState::Known(state, sent) => Some((state, *sent)),
            _ => None,
        };
        // A page that gets the prefix of a new marker can no longer contradict an older answer.
        if path.key.as_str().ends_with('/')
            && let Some(received) = self.listings.last_seen_empty(path)
        {
            mount.history.timeline.record_empty(path.key.as_str(), received);
        }
        let first_listing = known.and_then(|(it, _)| self.first_listing(mount, path, it.status()?));
        let has_conflict = self.listings.apply_change(path, known);
        if let Some((key, listed)) = first_listing.filter(|_| !has_conflict) {
            self.listings.insert(key, listed);
        }
        let entry = match now {
            NewFileState::Known(PathState::Present(status), sent) => {
                let need = Need::written_file(mount, &path.key);
                let is_current = !has_conflict && self.interests.covers(need, sent);
                Some((status, if is_current { sent.millis() } else { UnixMillis(0) }))
            }
            // Cache the new version as already expired, so that the next access revalidates its
            // metadata without downloading its pages again.
            NewFileState::Version(version, length) => {
                let modified = UnixMillis(0);
                let execute_bits = 0;
                let status =
                    FileStatus { length, version, modified, attributes: None, execute_bits };
                Some((status, UnixMillis(0)))
            }
            _ => None,
        };
        match (before, &entry) {
            (Some(PathState::Present(old)), Some((new, _))) if new.version == old.version => {
                self.replaced.notify(path, &old);
            }
            (Some(PathState::Present(old)), _) => self.replaced.drop_replaced(path, old),
            _ => {}
        }
        match entry {
            Some((status, checked)) => {
                let entry = MetadataEntry::new(PathState::Present(status), checked, false);
                self.put_entry(path, entry);
            }
            None => self.metadata.invalidate_metadata(path),
        }
    }

    /// Returns the listing of a directory whose `marker` has just been written, if it is known to
    /// be new, and this node is told of the changes in it.
    fn first_listing(
        &self,
        mount: &Mount,
        marker: &Path,
        status: &FileStatus,
    ) -> Option<(ListKey, CachedListing)> {
        let name = marker.key.as_str().strip_suffix('/');
        let name = name.filter(|_| mount.record.kind == StoreKind::Objects)?;
        let parent = Path::new(marker.mount.clone(), Key::new(directories(name).next()?).ok()?);
        let generation = mount.history.generation.load(Ordering::SeqCst);
        let [parent, own] = [&parent, marker].map(|directory| ListKey {
            generation,
            request: ListRequest::for_directory(directory, ListStart::Beginning),
        });
        let status = FileStatus { attributes: None, ..status.clone() };
        let entry = ListEntry { key: marker.key.clone(), status, storage_class: None };
        let listed = self.listings.of_new_directory(&parent, &own, entry)?;
        let needs = Need::page(mount, &own.request, &listed.page);
        needs.iter().all(|it| self.interests.covers(*it, listed.sent)).then_some((own, listed))
    }
}

/// Returns what is still true of the state `now`. The order of responses does not show which of two
/// concurrent writes has won, or whether a concurrent answer is from after the write.
fn certain_part(
    mount: &Mount,
    path: &Path,
    now: NewFileState,
    before: Option<&PathState>,
) -> NewFileState {
    let history = &mount.history;
    let key = &path.key;
    match (now, before) {
        // The name may refer to another store by now, or to this one again.
        _ if mount.is_retired() => NewFileState::Unknown,
        (NewFileState::AttributesChanged, Some(PathState::Present(old))) => {
            NewFileState::Version(old.version.clone(), old.length)
        }
        (NewFileState::Known(_, sent), _) if history.purges.purged_since(key, sent.millis()) => {
            NewFileState::Unknown
        }
        (NewFileState::Known(state, sent), before)
            if history.timeline.last_change(key) > sent
                || before.is_some_and(|before| {
                    history.timeline.last_answer(key) > sent && !agree(before, &state)
                }) =>
        {
            match state {
                PathState::Present(status) => NewFileState::Version(status.version, status.length),
                PathState::Absent => NewFileState::Unknown,
            }
        }
        (now, _) => now,
    }
}
