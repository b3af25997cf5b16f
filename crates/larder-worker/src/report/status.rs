// SPDX-License-Identifier: Apache-2.0
//! Builds the worker's status report from existing counters.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, Error, MemoryBudget, Metrics, MountName, metric::MountLabels};
use larder_meta::MetaStore;
use larder_pages::PageStore;
use larder_protocol::{
    member::WorkerId,
    wire::message::{CacheOutcome, DiskState, MountReport, WorkerReport},
};

use super::{advice::advice, bill::Bill};
use crate::{
    advisor::CacheSizeAdvisor,
    foundation::Foundation,
    mount::{Mount, WorkerMounts},
    peers::PeerRouter,
    resident::{CacheDirectories, disks},
    resources::Resources,
    revalidation::Revalidator,
    rules::RuleEngine,
};

/// Builds the worker's status report.
#[derive(Debug)]
pub(crate) struct Reporter {
    started: Duration,
    id: WorkerId,
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    pages: Arc<PageStore>,
    advisor: Arc<CacheSizeAdvisor>,
    budget: MemoryBudget,
    clock: Clock,
    metrics: Arc<Metrics>,
    router: Arc<PeerRouter>,
    rules: Arc<RuleEngine>,
    directories: Arc<CacheDirectories>,
    revalidator: Arc<Revalidator>,
}

impl Reporter {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        directories: &Arc<CacheDirectories>,
        revalidator: &Arc<Revalidator>,
    ) -> Arc<Self> {
        Arc::new(Self {
            started: resources.clock.elapsed(),
            id: resources.id,
            mounts: Arc::clone(&resources.mounts),
            meta: Arc::clone(&resources.meta),
            pages: Arc::clone(&resources.pages),
            advisor: Arc::clone(&resources.advisor),
            budget: resources.budget.clone(),
            clock: resources.clock.clone(),
            metrics: Arc::clone(&resources.metrics),
            router: Arc::clone(&foundation.router),
            rules: Arc::clone(&foundation.rules),
            directories: Arc::clone(directories),
            revalidator: Arc::clone(revalidator),
        })
    }

    pub(crate) fn handle_report(&self) -> WorkerReport {
        self.directories.update_advisor_capacity();
        let usage = self.pages.usage();
        let now = self.clock.now();
        let counted = || usage.iter().filter(|disk| disks::is_in_service(disk));
        let sum = |part: fn(&larder_pages::DiskUsage) -> u64| counted().map(part).sum();
        let (prefetched_bytes, prefetched_unread_bytes) = self.metrics.prefetch.grand_totals();
        let report = WorkerReport {
            id: self.id.to_string(),
            uptime_s: self.clock.elapsed().saturating_sub(self.started).as_secs(),
            capacity_bytes: sum(|disk| disk.capacity.0),
            resident_bytes: sum(|disk| disk.resident.0),
            segments: sum(|disk| disk.segments),
            statuses: self.meta.count(),
            memory_budget_bytes: self.budget.total(),
            memory_used_bytes: self.budget.used(),
            disks: usage.iter().map(|disk| disks::report(disk, now)).collect(),
            mounts: self.mounts.all().map(|mount| self.mount_report(&mount)).collect(),
            advice: advice(&self.advisor, &self.mounts),
            prefetched_bytes,
            prefetched_unread_bytes,
            rules: self.rules.rule_reports(),
            nodes: self.router.cluster().map(|nodes| nodes.report()).unwrap_or_default(),
        };
        self.set_gauges(&report);
        let passed = disks::scrub_passed(&usage).unwrap_or_default();
        self.metrics.scrub_passed_seconds.set(passed.0 / 1000);
        report
    }

    /// Returns the fraction of reads that needed no data from a store, or `None` before the first
    /// read.
    pub(crate) fn hit_ratio(&self) -> Option<f64> {
        let count = |outcomes: &[CacheOutcome]| -> u64 {
            let reads = |mount: Arc<Mount>| -> u64 {
                outcomes.iter().map(|outcome| mount.counters.reads(*outcome)).sum()
            };
            self.mounts.all().map(reads).sum()
        };
        let hits =
            count(&[CacheOutcome::Hit, CacheOutcome::Revalidated, CacheOutcome::StaleIfError]);
        let all = count(&CacheOutcome::ALL);
        (all > 0).then(|| hits as f64 / all as f64)
    }

    /// Records a store error that occurred outside the worker. The status report shows it until the
    /// store responds again.
    pub(crate) fn record_store_error(&self, mount: &MountName, error: &Error) {
        if let Ok(mount) = self.mounts.get(mount) {
            // The error only needs to be recorded, not propagated.
            let _ = mount.record_result::<()>(Err(error.duplicate()));
        }
    }

    fn set_gauges(&self, report: &WorkerReport) {
        let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        self.metrics.pages_resident_bytes.set(signed(report.resident_bytes));
        self.metrics.pages_capacity_bytes.set(signed(report.capacity_bytes));
        let disks_in =
            |state| report.disks.iter().filter(|disk| disk.state == state).count() as u64;
        self.metrics.cache_directories_out.set(signed(disks_in(DiskState::Faulty)));
        self.metrics.cache_directories_full.set(signed(disks_in(DiskState::Full)));
        self.metrics.memory_budget_bytes.set(signed(report.memory_budget_bytes));
        self.metrics.memory_used_bytes.set(signed(report.memory_used_bytes));
        for mount in &report.mounts {
            let labels = MountLabels { mount: mount.record.name.to_string() };
            if let (Some(cost), Some(avoided)) = (mount.cost, mount.cost_avoided) {
                self.metrics.store_cost.get_or_create(&labels).set(cost);
                self.metrics.store_cost_avoided.get_or_create(&labels).set(avoided);
            }
        }
    }

    fn mount_report(&self, mount: &Mount) -> MountReport {
        let totals = self.metrics.store_totals(mount.name());
        let counters = &mount.counters;
        let hits = [CacheOutcome::Hit, CacheOutcome::Revalidated, CacheOutcome::StaleIfError];
        let reads_hit = hits.map(|outcome| counters.reads(outcome)).iter().sum();
        let missed = counters.reads(CacheOutcome::Part) + counters.reads(CacheOutcome::Miss);
        let bill = Bill { mount, metrics: &self.metrics };
        let accesses = |outcome| counters.reads(outcome) + counters.stats(outcome);
        let all_accesses =
            CacheOutcome::ALL.map(accesses).iter().sum::<u64>() + counters.listing_waits.get();
        let directory = self.revalidator.busiest_directory(&mount.record.name);
        let failure = mount.failure();
        MountReport {
            record: mount.record.clone(),
            store_requests: totals.requests,
            store_read_bytes: totals.read_bytes,
            cache_read_bytes: counters.from_cache.get(),
            streamed_read_bytes: counters.from_store.get(),
            loaded_bytes: counters.loaded.get(),
            reads: reads_hit + missed,
            reads_hit,
            avoided_requests: bill.avoided_requests(),
            cost: mount.record.prices.map(|it| it.cost_of(totals)),
            cost_avoided: bill.net_savings(),
            accesses: all_accesses,
            accesses_waited: all_accesses - accesses(CacheOutcome::Hit).min(all_accesses),
            causes: bill.causes(),
            revalidation: bill
                .revalidation(self.clock.elapsed().saturating_sub(self.started), directory),
            failing_since: failure.as_ref().map(|it| it.since),
            last_error: failure.map(|it| it.last_error),
            omitted: mount.skipped_names(),
        }
    }
}
