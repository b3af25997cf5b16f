// SPDX-License-Identifier: Apache-2.0
//! Caches the store's answers, so that no answer of this node is older than an earlier one.
//!
//! The store answers at an unknown moment between request and response. So of two answers that
//! differ, one is known to be newer only if it was requested after the other had arrived. Otherwise
//! they *conflict*: both expire, and the next request asks the store. An answer that was requested
//! before a change expires at once too. Expired answers stay cached, because later ones can still
//! conflict with them.
//!
//! Locking: each function holds the mount's `learning` lock throughout.

use larder_core::{FileStatus, Path, Timestamp, UnixMillis};
use larder_meta::{MetadataEntry, PathState};
use larder_protocol::wire::message::ListEntry;

use super::invalidator::Invalidator;
use crate::{
    interest::Need,
    listing_cache::{CachedListing, ListKey, is_same_content},
    mount::Mount,
};

/// What the store has said about one file.
struct FileAnswer<'a> {
    path: &'a Path,
    state: PathState,
    /// Whether no key lies below the file's name; `None` if that is unknown.
    is_leaf: Option<bool>,
    sent: Timestamp,
    /// Whether the file may have changed since the request was sent.
    is_outdated: bool,
    /// Whether a cached listing page may contradict it.
    may_contradict: bool,
    /// Whether it comes from a listing, which does not show that the file may be read.
    is_listed: bool,
}

impl Invalidator {
    /// Takes the leases that an answer about a file needs.
    pub(crate) async fn hold(&self, mount: &Mount, path: &Path, exists: bool) {
        let needs = [Need::file(mount, &path.key), Need::absences(mount)];
        self.interests.hold(&needs[..if exists { 1 } else { 2 }]).await;
    }

    /// Like [`Self::cache_metadata`], but takes the leases first.
    pub(crate) async fn hold_and_cache(
        &self,
        mount: &Mount,
        path: &Path,
        state: PathState,
        sent: Timestamp,
    ) {
        self.hold(mount, path, state != PathState::Absent).await;
        self.cache_metadata(mount, path, state, sent);
    }

    /// Caches the answer to a request that was `sent` at that time. Without a lease it expires.
    pub(crate) fn cache_metadata(
        &self,
        mount: &Mount,
        path: &Path,
        state: PathState,
        sent: Timestamp,
    ) {
        if let PathState::Present(status) = &state {
            self.observe_file(mount, path, status);
            self.latest_files.record(path, sent);
        }
        let _learning = mount.history.lock();
        let is_outdated = mount.history.timeline.last_change(&path.key) > sent
            || !self.interests.covers(Need::file(mount, &path.key), sent)
            || (state == PathState::Absent && !self.interests.covers(Need::absences(mount), sent));
        let answer = FileAnswer {
            path,
            state,
            is_leaf: None,
            sent,
            is_outdated,
            may_contradict: true,
            is_listed: false,
        };
        if !mount.forgets_answers_from(sent) {
            self.learn(mount, answer);
            mount.history.timeline.record_answer(&path.key, self.clock.timestamp());
        }
    }

    /// Gives a file that has no entry an expired one, for the version that the store returned to a
    /// request `sent` at that time. It needs no lease, and ties the version's pages to the path.
    pub(crate) fn remember_version(
        &self,
        mount: &Mount,
        path: &Path,
        status: FileStatus,
        sent: Timestamp,
    ) {
        let _learning = mount.history.lock();
        if !mount.forgets_answers_from(sent)
            && mount.history.timeline.last_change(&path.key) <= sent
            && self.metadata.cached_metadata(path).is_none()
        {
            let entry = MetadataEntry::new(PathState::Present(status), UnixMillis(0), false);
            self.put_entry(path, entry);
        }
    }

    /// Caches a listing page and the metadata of its files. Returns `false` if this node may know
    /// something newer. The caller must have raised the watermark ([`Self::observe_page`]).
    pub(crate) fn cache_page(&self, mount: &Mount, key: ListKey, listed: &CachedListing) -> bool {
        let _learning = mount.history.lock();
        let timeline = &mount.history.timeline;
        let sent = listed.sent;
        if mount.forgets_answers_from(sent) {
            return false;
        }
        let [has_lease, others @ ..] =
            Need::page(mount, &key.request, &listed.page).map(|it| self.interests.covers(it, sent));
        let has_changes = timeline.last_change_below(&key.request.prefix) > sent
            || !has_lease
            || others.contains(&false);
        let mut is_current = self.expire_unlisted(mount, &key.request, listed) && !has_changes;
        self.rotate_access_checks(mount, &key.request, &listed.page);
        let files = listed.page.entries.iter().filter(|entry| entry.status.version.is_known());
        let contradicted = self.listings.contradicted(&key.request.mount, &listed.page.entries);
        for ListEntry { key, status, .. } in files.clone() {
            let answer = FileAnswer {
                path: &Path::new(mount.record.name.clone(), key.clone()),
                state: PathState::Present(status.clone()),
                is_leaf: listed.page.is_leaf(key.as_str()).filter(|_| !has_changes),
                sent,
                is_outdated: !has_lease || (has_changes && timeline.last_change(key) > sent),
                may_contradict: contradicted.contains(key),
                is_listed: true,
            };
            is_current &= self.learn(mount, answer);
        }
        let now = self.clock.timestamp();
        files.for_each(|entry| timeline.record_answer(&entry.key, now));
        // The page that is replaced can no longer contradict an older answer.
        for (directory, received) in self.listings.new_prefixes(&key, &listed.page) {
            timeline.record_empty(directory, received);
        }
        let listed = CachedListing { received: now, is_current, ..listed.clone() };
        if is_current {
            self.listings.renew_directories(&key, &listed);
        }
        self.listings.insert(key, listed);
        is_current
    }

    /// Returns whether a peer's answer, which it requested at the time `sent`, is at least as new
    /// as what this node knows. `status` is `None` if there is no file.
    pub(crate) fn may_be_newest(
        &self,
        mount: &Mount,
        path: &Path,
        status: Option<&FileStatus>,
        sent: Timestamp,
    ) -> bool {
        let _learning = mount.history.lock();
        let state = status.cloned().map_or(PathState::Absent, PathState::Present);
        let known = self.metadata.cached_metadata(path);
        self.last_change(mount, path) < sent
            && self.interests.covers(Need::file(mount, &path.key), sent)
            && known.is_none_or(|known| agree(&known.state, &state))
            && !self.listings.expire_contradicted(path, &state, sent)
    }

    /// Returns the last time at which a file may have changed, as far as this node knows.
    pub(crate) fn last_change(&self, mount: &Mount, path: &Path) -> Timestamp {
        let known_from = mount.distrusted_at().max(self.router.last_clock_step());
        mount.history.timeline.last_change(&path.key).max(known_from)
    }

    /// Records that no key lies below a file, unless its entry is no longer `known`.
    pub(crate) fn mark_leaf(&self, mount: &Mount, path: &Path, known: &MetadataEntry) {
        let _learning = mount.history.lock();
        if self.metadata.cached_metadata(path).as_ref() == Some(known) {
            self.metadata.put_metadata(path, MetadataEntry { is_leaf: true, ..known.clone() });
        }
    }

    /// Expires whatever shows another version than one that a peer is about to serve. The peer's
    /// message may have been delayed, so its version is not cached.
    pub(crate) fn expire_other_versions(&self, mount: &Mount, path: &Path, status: FileStatus) {
        let _learning = mount.history.lock();
        let state = PathState::Present(status);
        let now = self.clock.timestamp();
        let known = self.metadata.cached_metadata(path);
        self.listings.expire_contradicted(path, &state, now);
        if let Some(known) = known.filter(|it| !it.is_expired() && !agree(&it.state, &state)) {
            mount.history.timeline.record_change(&path.key, now);
            self.served.record_change(path, now);
            self.expire_entry(path, known);
        }
    }

    /// Caches an answer, and returns whether it is the newest that this node knows.
    fn learn(&self, mount: &Mount, answer: FileAnswer<'_>) -> bool {
        let FileAnswer { path, state, is_leaf, sent, is_outdated, may_contradict, is_listed } =
            answer;
        if state != PathState::Absent {
            self.rules.record_file(path, sent.millis());
        }
        let timeline = &mount.history.timeline;
        let known = self.metadata.cached_metadata(path);
        let differs = known.as_ref().is_some_and(|known| !agree(&known.state, &state));
        let current = known.as_ref().filter(|known| !known.is_expired() && !differs);
        if let Some(current) = current {
            if !is_outdated && (sent.millis() >= current.checked_at || self.is_ahead(current)) {
                let is_leaf = is_leaf.unwrap_or(current.is_leaf);
                let renews = !is_listed || !self.needs_own_request(mount, path, current);
                let checked_at = if renews { sent.millis() } else { current.checked_at };
                self.metadata.put_metadata(path, MetadataEntry::new(state, checked_at, is_leaf));
            }
            return !is_outdated;
        }
        let has_conflict = (may_contradict
            && self.listings.expire_contradicted(path, &state, sent))
            || (differs && (is_outdated || timeline.last_answer(&path.key) > sent));
        match known {
            Some(known) if has_conflict || is_outdated => self.expire_entry(path, known),
            None if has_conflict || is_outdated => {
                self.put_entry(path, MetadataEntry::new(state, UnixMillis(0), false));
            }
            None => {
                if let Some(status) = state.status() {
                    self.rules.restore_pin(mount, path, status);
                }
                let entry = MetadataEntry::new(state, sent.millis(), is_leaf == Some(true));
                self.metadata.insert_metadata(path, entry);
                self.sweeper.sweep_if_due();
                return true;
            }
            Some(known) => {
                let is_leaf = is_leaf.unwrap_or(known.is_leaf);
                if differs && let PathState::Present(old) = known.state {
                    self.served.record_change(path, sent);
                    self.replaced.drop_replaced(path, old);
                }
                self.put_entry(path, MetadataEntry::new(state, sent.millis(), is_leaf));
                return true;
            }
        }
        match has_conflict {
            true => timeline.record_change(&path.key, self.clock.timestamp()),
            false => timeline.record_change_in_listings(&path.key, self.clock.timestamp()),
        }
        false
    }

    /// Returns whether an earlier process cached `known` with a clock that was ahead.
    fn is_ahead(&self, known: &MetadataEntry) -> bool {
        known.checked_at > self.clock.steady()
    }
}

/// Returns whether two answers about a file can describe the same state.
pub(super) fn agree(one: &PathState, other: &PathState) -> bool {
    match (one, other) {
        (PathState::Present(one), PathState::Present(other)) => is_same_content(one, other),
        _ => one == other,
    }
}
