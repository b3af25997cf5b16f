// SPDX-License-Identifier: Apache-2.0
//! Admits the prefetches of all predictors to one budget, and counts what nobody reads.
//!
//! Locking: one lock guards the accounts and serializes admissions. Queries take no lock, because
//! warm reads make them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::{Registry, Unit},
};
use tokio::{runtime, sync::Notify};

use super::{NAMES, PREDICTORS, Predictor, StatPredictor, waste::WasteAccount};
use crate::{MachineSize, TaskKind};

/// Maximum prefetches in flight. A predictor takes at most as many permits as it leaves free. So
/// the last predictor finds a permit even after each of the ten others has taken its half.
pub(super) const BUDGET: usize = 1024;
/// The time that a reader has at least to read what was prefetched for it.
pub(super) const PERIOD: Duration = Duration::from_secs(60);

type Labels = [(&'static str, &'static str); 1];

/// Decides how much each predictor may fetch. One instance serves the client and the worker.
#[derive(Debug, Default)]
pub struct PrefetchScheduler {
    /// The predictor that both of them feed.
    pub stats: Arc<StatPredictor>,
    lanes: [Lane; PREDICTORS],
    accounts: Mutex<WasteAccounts>,
    released: Notify,
    fetched_bytes: Family<Labels, Counter>,
    unread_bytes: Family<Labels, Gauge>,
}

/// The waste of all predictors.
#[derive(Debug, Default)]
struct WasteAccounts {
    /// The number of the current period.
    period: u64,
    by_predictor: [WasteAccount; PREDICTORS],
}

/// The state of one predictor.
#[derive(Debug, Default)]
struct Lane {
    in_flight: AtomicUsize,
    /// `u64::MAX` minus the allowance.
    withheld: AtomicU64,
    /// Admits waiting prefetches in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
}

/// One prefetch's part of the budget, released on drop.
#[derive(Debug)]
pub struct PrefetchPermit {
    scheduler: Arc<PrefetchScheduler>,
    predictor: Predictor,
}

impl PrefetchScheduler {
    /// Returns how many bytes `predictor` may fetch: unlimited unless it has backed off.
    pub fn allowance(&self, predictor: Predictor) -> u64 {
        match predictor {
            // These have their own bounds, and their files may be read much later.
            Predictor::Announced | Predictor::Siblings => u64::MAX,
            _ => u64::MAX - self.lanes[predictor as usize].withheld.load(SeqCst),
        }
    }

    /// Returns how many more prefetches of `predictor` the budget has room for.
    pub fn room(&self, predictor: Predictor) -> usize {
        let limit = match predictor {
            Predictor::Siblings => 128,
            // A store's default limit admits a few more background requests.
            Predictor::Announced => 96,
            // One file can take half, so that a slow store does not hold up the others.
            Predictor::Model => 64,
            Predictor::Completion => 4,
            _ => BUDGET,
        };
        let own = self.lanes[predictor as usize].in_flight.load(SeqCst);
        let all: usize = self.lanes.iter().map(|lane| lane.in_flight.load(SeqCst)).sum();
        let limit = MachineSize::current().scale(limit);
        BUDGET.saturating_sub(all + own).div_ceil(2).min(limit - own)
    }

    /// Admits a prefetch if there is room and `predictor` has an allowance.
    pub fn try_admit(self: &Arc<Self>, predictor: Predictor) -> Option<PrefetchPermit> {
        (self.allowance(predictor) > 0).then(|| self.take_room(predictor))?
    }

    /// Waits for room for a prefetch that was planned within the allowance.
    pub async fn admit(self: &Arc<Self>, predictor: Predictor) -> PrefetchPermit {
        let _first = self.lanes[predictor as usize].queue.lock().await;
        loop {
            let released = self.released.notified();
            match self.take_room(predictor) {
                Some(permit) => return permit,
                None => released.await,
            }
        }
    }

    /// Runs such a prefetch in the background, as soon as there is room.
    pub fn spawn(
        self: &Arc<Self>,
        runtime: &runtime::Handle,
        predictor: Predictor,
        prefetch: impl Future<Output = ()> + Send + 'static,
    ) {
        // Take the room at once if possible, so that the caller's next plan sees that it is gone.
        if let Some(permit) = self.take_room(predictor) {
            return permit.spawn(runtime, prefetch);
        }
        let this = Arc::clone(self);
        let handle = runtime.clone();
        TaskKind::Prefetch
            .spawn_on(runtime, async move { this.admit(predictor).await.spawn(&handle, prefetch) });
    }

    /// Counts bytes that were fetched for a prediction.
    pub fn record_fetch(&self, predictor: Predictor, bytes: u64) {
        self.fetched_bytes.get_or_create(&labels(predictor)).inc_by(bytes);
        self.unread_bytes.get_or_create(&labels(predictor)).inc_by(bytes.cast_signed());
        self.update(predictor, |account| account.record_fetch(bytes));
    }

    /// Counts the first read of such bytes.
    pub fn record_read(&self, predictor: Predictor, bytes: u64) {
        self.unread_bytes.get_or_create(&labels(predictor)).dec_by(bytes.cast_signed());
        self.update(predictor, |account| account.record_read(bytes));
    }

    /// Returns how many bytes `predictor` has fetched, and how many of them nobody has read.
    pub fn totals(&self, predictor: Predictor) -> (u64, u64) {
        let unread = self.unread_bytes.get_or_create(&labels(predictor)).get().cast_unsigned();
        (self.fetched_bytes.get_or_create(&labels(predictor)).get(), unread)
    }

    /// Like [`Self::totals`], for all predictors together.
    pub fn grand_totals(&self) -> (u64, u64) {
        let labels = || NAMES.into_iter().map(|name| [("predictor", name)]);
        let fetched = labels().filter_map(|it| Some(self.fetched_bytes.get(&it)?.get())).sum();
        let unread: i64 = labels().filter_map(|it| Some(self.unread_bytes.get(&it)?.get())).sum();
        (fetched, unread.max(0).cast_unsigned())
    }

    /// Moves on to the monotonic time `now`. Call this on misses, so that warm reads need no clock.
    pub fn advance(&self, now: Duration) {
        let WasteAccounts { period, by_predictor: accounts } = &mut *self.accounts.lock();
        let now = now.as_secs() / PERIOD.as_secs();
        // No evidence is left after 64 halvings.
        for _ in (*period..now).take(64) {
            for (account, lane) in accounts.iter_mut().zip(&self.lanes) {
                account.end_period();
                lane.withheld.store(u64::MAX - account.allowance(), SeqCst);
            }
        }
        *period = now.max(*period);
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Bytes fetched from stores before they were asked for, by predictor";
        let fetched = self.fetched_bytes.clone();
        registry.register_with_unit("prefetch_fetched", help, Unit::Bytes, fetched);
        let help = "Prefetched bytes that nobody has read, by predictor";
        let unread = self.unread_bytes.clone();
        registry.register_with_unit("prefetch_unread", help, Unit::Bytes, unread);
    }

    fn take_room(self: &Arc<Self>, predictor: Predictor) -> Option<PrefetchPermit> {
        let _admitting = self.accounts.lock();
        (self.room(predictor) > 0).then(|| {
            self.lanes[predictor as usize].in_flight.fetch_add(1, SeqCst);
            PrefetchPermit { scheduler: Arc::clone(self), predictor }
        })
    }

    fn update(&self, predictor: Predictor, change: impl FnOnce(&mut WasteAccount)) {
        let account = &mut self.accounts.lock().by_predictor[predictor as usize];
        change(account);
        self.lanes[predictor as usize].withheld.store(u64::MAX - account.allowance(), SeqCst);
    }
}

impl PrefetchPermit {
    /// Runs the admitted prefetch in the background.
    pub fn spawn(self, runtime: &runtime::Handle, work: impl Future<Output = ()> + Send + 'static) {
        TaskKind::Prefetch.spawn_on(runtime, async move {
            work.await;
            drop(self);
        });
    }
}

impl Drop for PrefetchPermit {
    fn drop(&mut self) {
        self.scheduler.lanes[self.predictor as usize].in_flight.fetch_sub(1, SeqCst);
        self.scheduler.released.notify_waiters();
    }
}

fn labels(predictor: Predictor) -> Labels {
    [("predictor", NAMES[predictor as usize])]
}
