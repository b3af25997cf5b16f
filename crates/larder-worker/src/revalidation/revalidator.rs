// SPDX-License-Identifier: Apache-2.0
//! Tells the planner of each file's first use in a period, and lists the pages that it asks for.
//! Also sends the few single requests that show whether listed files may still be read.
//!
//! Locking: one mutex guards the planners. A hit does not wait for it: where that would be
//! necessary, there are enough other hits to count.

use std::{
    collections::HashMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use larder_core::{Clock, MountName, Path, StoreKind, TaskKind};
use larder_protocol::wire::{
    bill::{PAGE_FILES, refresh_lead},
    message::{CacheOutcome, ListRequest, ListStart},
};
use larder_ufs::priority::Urgency;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::planner::{Listed, Moment, Page, Planner, Use};
use crate::{
    foundation::Foundation,
    invalidation::Invalidator,
    listing::Lister,
    mount::{Mount, WorkerMounts},
    open::{OpenIntent, Opener},
    resources::Resources,
    rules::RuleEngine,
};

/// With a shorter freshness, a page would expire about as soon as it has arrived.
const LIFETIME_MIN: Duration = Duration::from_secs(2);
/// With a longer one, the uses of this period must pay for a page.
const PERIOD_MAX: Duration = Duration::from_mins(10);
/// Maximum number of listings in flight.
const LISTINGS_MAX: usize = 16;
/// The size of the table by which a file counts once in a period.
const RECENT_FILES: usize = 1 << 14;

/// Revalidates the key ranges that are being read.
#[derive(Debug)]
pub(crate) struct Revalidator {
    planners: Mutex<HashMap<MountName, Planner>>,
    /// Until there is a range, fresh metadata needs no attention.
    has_ranges: AtomicBool,
    /// Fingerprints of files, each with the number of the period in which it was used.
    recent: Box<[AtomicU32]>,
    listings: Semaphore,
    mounts: Arc<WorkerMounts>,
    rules: Arc<RuleEngine>,
    lister: Arc<Lister>,
    opener: Arc<Opener>,
    invalidator: Arc<Invalidator>,
    clock: Clock,
}

impl Revalidator {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        lister: &Arc<Lister>,
        opener: &Arc<Opener>,
    ) -> Arc<Self> {
        Arc::new(Self {
            planners: Mutex::default(),
            has_ranges: AtomicBool::new(false),
            recent: std::iter::repeat_with(AtomicU32::default).take(RECENT_FILES).collect(),
            listings: Semaphore::new(LISTINGS_MAX),
            mounts: Arc::clone(&resources.mounts),
            rules: Arc::clone(&foundation.rules),
            lister: Arc::clone(lister),
            opener: Arc::clone(opener),
            invalidator: Arc::clone(&foundation.invalidator),
            clock: resources.clock.clone(),
        })
    }

    /// Records that a client has got a file's metadata, which was `age` old.
    pub(crate) fn record(self: &Arc<Self>, path: &Path, outcome: CacheOutcome, age: Duration) {
        self.check_access_if_due(path, outcome);
        let is_young = outcome == CacheOutcome::Hit && age < LIFETIME_MIN / 2;
        let is_cached = matches!(outcome, CacheOutcome::Hit | CacheOutcome::Revalidated);
        if !is_cached || is_young && !self.has_ranges.load(Relaxed) {
            return;
        }
        let Some((mount, lifetime)) = self.lifetime_of(path) else { return };
        let at = Moment { now: self.clock.elapsed(), period: lifetime.min(PERIOD_MAX) };
        let usage = match outcome {
            CacheOutcome::Revalidated => Use::Revalidated,
            _ if lifetime.saturating_sub(age) < refresh_lead(at.period) => Use::Expiring,
            _ if self.has_ranges.load(Relaxed) => Use::Fresh,
            _ => return,
        };
        if !self.is_first_use(path, usage, at) {
            return;
        }
        let planners = if usage == Use::Revalidated {
            Some(self.planners.lock())
        } else {
            self.planners.try_lock()
        };
        let page = planners.and_then(|mut all| {
            all.entry(path.mount.clone()).or_default().record(path.key.as_str(), usage, at)
        });
        if let Some(page) = page {
            TaskKind::Revalidation.spawn(Arc::clone(self).list(mount, page, at.period));
        }
    }

    /// Asks the store in the background whether a file that was used may still be read, if it is
    /// that file's turn. Unless the use was a hit, the store has just been asked.
    pub(crate) fn check_access_if_due(&self, path: &Path, outcome: CacheOutcome) {
        if self.invalidator.has_access_checks()
            && let Ok(mount) = self.mounts.get(&path.mount)
            && self.invalidator.take_access_check(&mount, path)
            && outcome == CacheOutcome::Hit
        {
            let opener = Arc::clone(&self.opener);
            let path = path.clone();
            let intent =
                OpenIntent { from_store: true, urgency: Urgency::Bulk, ..OpenIntent::STAT };
            // The open caches what the store says, a denial too.
            TaskKind::Revalidation
                .spawn(async move { _ = opener.open_file(&mount, &path, intent).await });
        }
    }

    /// Records that the data of a file had to be fetched after its metadata was looked up.
    pub(crate) fn record_miss(&self, path: &Path) {
        if self.has_ranges.load(Relaxed)
            && let Some(planner) = self.planners.lock().get_mut(&path.mount)
        {
            planner.record_miss(path.key.as_str());
        }
    }

    /// Returns the key of the directory that accounts for most of a mount's revalidations.
    pub(crate) fn busiest_directory(&self, mount: &MountName) -> Option<String> {
        self.planners.lock().get(mount)?.busiest().map(str::to_owned)
    }

    /// Returns for how long a listing would keep a file fresh, if listings can do that.
    fn lifetime_of(&self, path: &Path) -> Option<(Arc<Mount>, Duration)> {
        let mount = self.mounts.get(&path.mount).ok()?;
        let is_listed = mount.record.kind == StoreKind::Objects
            && path.key.version_id().is_none()
            && !mount.doubts_access(path.key.name(), self.clock.steady());
        let lifetime = is_listed.then(|| self.rules.lifetime(&mount, path, Duration::ZERO))??;
        (lifetime >= LIFETIME_MIN).then_some((mount, lifetime))
    }

    /// A file that is about to expire counts even if it was used earlier, so that a range with only
    /// hot files is listed in time.
    fn is_first_use(&self, path: &Path, usage: Use, at: Moment) -> bool {
        let period = at.now.as_millis() / at.period.as_millis();
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((path, usage == Use::Fresh));
        let fingerprint = ((hash >> 32) as u32).wrapping_add(period as u32);
        let slot = &self.recent[hash as usize % RECENT_FILES];
        slot.load(Relaxed) != fingerprint && slot.swap(fingerprint, Relaxed) != fingerprint
    }

    /// Lists a page, and then those that the planner wants to discover after it.
    async fn list(self: Arc<Self>, mount: Arc<Mount>, page: Page, period: Duration) {
        let _permit = self.listings.acquire().await;
        let mut next = Some(page);
        while let Some(page) = next {
            self.adopt_known_ranges(&mount.record.name, &page, period);
            let listed = self.list_page(&mount, &page, period).await;
            let at = Moment { now: self.clock.elapsed(), period };
            let mut planners = self.planners.lock();
            next = planners.get_mut(&mount.record.name).and_then(|it| it.finish(&page, listed, at));
            self.has_ranges.store(planners.values().any(Planner::has_ranges), Relaxed);
        }
    }

    fn adopt_known_ranges(&self, mount: &MountName, page: &Page, period: Duration) {
        let after = page.after.as_deref().unwrap_or_default();
        let ends = self.lister.page_ends.following(mount, &page.prefix, after);
        if let Some(planner) = self.planners.lock().get_mut(mount) {
            planner.adopt(page, ends, Moment { now: self.clock.elapsed(), period });
        }
    }

    async fn list_page(&self, mount: &Arc<Mount>, page: &Page, period: Duration) -> Listed {
        let request = ListRequest {
            mount: mount.record.name.clone(),
            prefix: page.prefix.to_string(),
            delimiter: None,
            start: page
                .after
                .as_deref()
                .map_or(ListStart::Beginning, |it| ListStart::After(it.into())),
            max: PAGE_FILES as u32,
            current: false,
            now: false,
        };
        let began = self.clock.elapsed();
        match self.lister.refresh_page(mount, request, refresh_lead(period)).await {
            Ok(reply) => {
                let age = reply
                    .age
                    .saturating_sub(self.clock.elapsed() - began + Duration::from_millis(1));
                match (reply.page.next.is_some(), reply.page.last()) {
                    (false, _) => Listed::Page { last: None, age },
                    (true, Some(last)) => Listed::Page { last: Some(last.into()), age },
                    (true, None) => Listed::Failed,
                }
            }
            Err(error) => {
                // Readers revalidate their files themselves meanwhile.
                tracing::debug!(prefix = %page.prefix, %error, "failed to revalidate a key range");
                Listed::Failed
            }
        }
    }
}
