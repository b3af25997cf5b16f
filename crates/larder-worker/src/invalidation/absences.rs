// SPDX-License-Identifier: Apache-2.0
//! Outdates cached absences when the store shows a file that may be newer than they are.
//!
//! A table's commit names data files that were written before it. Whoever can read the commit must
//! find them, even if a negative entry or a cached listing says that they do not exist. So a file
//! version that is seen for the first time raises the mount's watermark, here and on the
//! peers that cache absences, before any reader gets it. Nothing is dropped: an absence from before
//! the watermark is checked with the store when it is next needed.
//!
//! A version that was written through this node or a peer does not raise the watermark, because
//! that write has dropped the absences of its name. Otherwise each new file of `cp -r` would cost a
//! listing.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{FileStatus, Key, Path, TaskKind, Timestamp, UnixMillis};
use larder_meta::{MetadataEntry, PathState};
use larder_protocol::wire::{
    message::ListRequest,
    peer::{PeerOperation, Peers},
};
use larder_ufs::Fingerprint;

use super::invalidator::Invalidator;
use crate::{
    interest::Touched,
    listing_cache::{CachedListing, ListingLookup, is_same_content},
    mount::{Mount, WatermarkRise},
    peers::peer_request,
};

/// How long a reader waits for peers to raise their watermarks.
const PEER_WAIT_MAX: Duration = Duration::from_millis(250);
/// Two timestamps of one write differ by less than this, whichever requests reported them.
const SAME_WRITE_WITHIN: Duration = Duration::from_secs(2);
/// How far a store's `Date` header may be ahead of the clock that dates its files. The header can
/// come from a proxy.
const DATE_SKEW_MAX: Duration = Duration::from_secs(86_400);

impl Invalidator {
    /// Records that a peer has just changed a file.
    pub(crate) fn record_peer_write(&self, mount: &Mount, key: &Key) {
        let path = Path::new(mount.record.name.clone(), key.clone());
        self.peer_writes.insert(path, self.clock.steady());
    }

    /// Returns whether this node has asked for a file at `path`, or has heard of a change to one.
    pub(crate) fn was_file(&self, path: &Path) -> bool {
        self.peer_writes.get(path).is_some() || self.metadata.cached_metadata(path).is_some()
    }

    /// Returns whether `path` is known as a file, or has changed since `time`.
    pub(crate) fn may_be_file_at(&self, mount: &Mount, path: &Path, time: Timestamp) -> bool {
        self.metadata.last_status(path).is_some()
            || self.peer_writes.get(path).is_some()
            || mount.history.timeline.last_change(&path.key) >= time
    }

    /// Raises the watermark for a file version, unless it is known or old.
    pub(crate) fn observe_file(
        &self,
        mount: &Mount,
        path: &Path,
        status: &FileStatus,
    ) -> Option<WatermarkRise> {
        mount.history.watermark.raise(self.age_if_unknown(mount, path, status)?, &self.clock)
    }

    /// Raises the watermark for the files of a listing page that replaces the page `before`. The
    /// page does not outdate itself, or each lookup in a growing directory would list it again.
    /// `page_age` is how long another node had cached the page; its files are at least that old.
    pub(crate) fn observe_page(
        &self,
        mount: &Mount,
        request: &ListRequest,
        before: Option<&CachedListing>,
        listed: &mut CachedListing,
        page_age: Duration,
    ) -> Option<WatermarkRise> {
        let ages = listed.page.entries.iter().filter_map(|entry| {
            let path = Path::new(mount.record.name.clone(), entry.key.clone());
            let age = self.age_if_unknown(mount, &path, &entry.status)?;
            let is_added = before.is_some_and(|before| {
                entry.key.as_str().starts_with(&request.prefix)
                    && before.lookup(request, entry.key.as_str()) == ListingLookup::Absent
            });
            Some(if is_added { Duration::ZERO } else { age })
        });
        let rise = mount.history.watermark.raise(ages.min()?.max(page_age), &self.clock)?;
        if rise.from <= listed.sent {
            listed.complete_at = listed.complete_at.max(rise.to);
        }
        Some(rise)
    }

    /// Has the peers that cache absences raise their watermarks too. One rise is on its way for
    /// each mount, and the next covers all that have waited for it.
    pub(crate) async fn share_watermark(&self, mount: &Mount, rise: WatermarkRise) {
        let Some(peers) = self.router.peers(mount) else { return };
        let watermark = &mount.history.watermark;
        let mut shared = watermark.shared.lock().await;
        if *shared < rise.to {
            let to = watermark.get();
            self.send_watermark(mount, peers, to).await;
            *shared = to;
        }
    }

    /// Sends a watermark to the peers. Errors are ignored. A peer that has timed out is not waited
    /// for until it responds in time again.
    async fn send_watermark(&self, mount: &Mount, peers: &Arc<dyn Peers>, to: Timestamp) {
        let touched = || Touched::by_watermark(mount, self.clock.timestamp().since(to));
        let audience = self.interests.audience(mount, &[], touched).await;
        let now = self.clock.elapsed();
        let age = self.clock.timestamp().since(to);
        let request = peer_request(mount, PeerOperation::Watermark(age));
        let mut awaited = Vec::new();
        for node in self.interests.select(&audience, peers.reachable()) {
            let late = Arc::clone(&mount.history.watermark.late_peers);
            let is_late = late.contains(node, now) || mount.unresponsive_peers.contains(node, now);
            let peers = Arc::clone(peers);
            let request = request.clone();
            let clock = self.clock.clone();
            let sent = TaskKind::Notification.spawn(async move {
                tokio::select! {
                    _ = peers.send_request(node, request) => late.remove(node),
                    () = clock.sleep(PEER_WAIT_MAX) => late.record(node, clock.elapsed()),
                }
            });
            if !is_late {
                awaited.push(sent);
            }
        }
        join_all(awaited).await;
    }

    /// Returns the minimum age of a file version, or `None` if it cannot outdate an absence.
    fn age_if_unknown(&self, mount: &Mount, path: &Path, status: &FileStatus) -> Option<Duration> {
        if mount.has_index() || path.key.as_str().ends_with('/') {
            return None;
        }
        let age = self.minimum_age(mount, status);
        let known = self.metadata.cached_metadata(path);
        if self.is_peer_write(path, known.as_ref(), status) {
            return None;
        }
        match known.map(|known| known.state) {
            Some(PathState::Present(known)) if is_same_write(&known, status) => None,
            // The file has changed since this node last asked, whatever its timestamp says.
            Some(_) => Some(Duration::ZERO),
            None => Some(age),
        }
    }

    /// Returns whether `status` is the write that a peer has reported. The report names no version,
    /// so this must be the first one seen since, and have the report's time.
    fn is_peer_write(
        &self,
        path: &Path,
        known: Option<&MetadataEntry>,
        status: &FileStatus,
    ) -> bool {
        self.peer_writes.get(path).is_some_and(|reported| {
            let apart = reported.since(status.modified).max(status.modified.since(reported));
            apart < SAME_WRITE_WITHIN && known.is_none_or(|known| known.checked_at <= reported)
        })
    }

    fn minimum_age(&self, mount: &Mount, status: &FileStatus) -> Duration {
        // Programs can set the modification time of a local file, but not its change time.
        let local = mount.storage.is_directory().then(|| Fingerprint::parse(&status.version));
        let written = local.flatten().map_or(status.modified, |it| it.changed());
        if written == UnixMillis(0) {
            return Duration::ZERO;
        }
        let by_date = mount.storage.latest_date().since(written).saturating_sub(DATE_SKEW_MAX);
        mount.history.watermark.minimum_age(written, &self.clock).max(by_date)
    }
}

/// Returns whether `new` is the write that `known` describes. A marker such as `_SUCCESS` keeps its
/// version when it is written again.
fn is_same_write(known: &FileStatus, new: &FileStatus) -> bool {
    is_same_content(known, new)
        && (known.modified == UnixMillis(0)
            || new.modified.since(known.modified) < SAME_WRITE_WITHIN)
}
