// SPDX-License-Identifier: Apache-2.0
//! `/metrics`: encodes the registry as OpenMetrics text and refreshes the gauges on each scrape.

use std::collections::BTreeSet;

use larder_client::waiting::WaitingReport;
use larder_client::{Filesystem, message::WorkerReport};
use larder_control::{StatusDocument, Verdict, job_health::JobFailure};
use larder_core::{Error, Metrics, Result, SnapshotName, StoreKind, metric::WaitingKind};
use larder_overview::health;
use prometheus_client::{
    encoding::text::encode,
    metrics::{family::Family, gauge::Gauge, info::Info},
    registry::Registry,
};
use ring::hmac;

/// Content type of the output of [`MetricsExporter::text`].
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// All metrics of the process, registered once.
#[derive(Debug)]
pub(crate) struct MetricsExporter {
    registry: Registry,
    problems: Family<[(&'static str, &'static str); 2], Gauge>,
    nodes_away: Gauge,
    stores_failing: Gauge,
    jobs_failed: Gauge,
    schedules_failing: Gauge,
}

impl MetricsExporter {
    pub(crate) fn new(metrics: &Metrics, version: &'static str) -> Self {
        let mut registry = Registry::default();
        metrics.register(&mut registry);
        let build = Info::new(vec![("version", version)]);
        registry.register("larder_build", "The version of the binary", build);
        let [nodes_away, stores_failing, jobs_failed, schedules_failing] = [
            ("larder_nodes_away", "Nodes that are unreachable"),
            ("larder_stores_failing", "Mounts whose last request failed"),
            ("larder_jobs_failed", "Unscheduled jobs with failures that no later run has resolved"),
            ("larder_schedules_failing", "Schedules whose last job failed or could not start"),
        ]
        .map(|(name, help)| {
            let gauge = Gauge::default();
            registry.register(name, help, gauge.clone());
            gauge
        });
        let problems = Family::default();
        let help = "Problems that the health checks report";
        registry.register("larder_health_problems", help, problems.clone());
        Self { registry, problems, nodes_away, stores_failing, jobs_failed, schedules_failing }
    }

    /// Updates the gauges from the status, which is `None` if the worker does not respond.
    pub(crate) fn refresh(&self, metrics: &Metrics, status: Option<StatusDocument>) {
        let Some(status) = status else {
            self.problems.get_or_create(&[("check", "server"), ("severity", "error")]).set(1);
            return;
        };
        for name in health::CHECKS.iter().map(|check| check.name) {
            for (verdict, severity) in [(Verdict::Fail, "error"), (Verdict::Warn, "warning")] {
                let problems = status.problems.iter().flatten();
                let count = problems.map(|it| i64::from(it.check == name && it.verdict == verdict));
                self.problems
                    .get_or_create(&[("check", name), ("severity", severity)])
                    .set(count.sum());
            }
        }
        for report in &status.workers {
            refresh_sizes(metrics, report);
            self.refresh_worker(report);
        }
        status.waiting.iter().for_each(|waiting| refresh_pending(metrics, waiting));
        self.refresh_jobs(&status.job_failures);
    }

    fn refresh_jobs(&self, failures: &[JobFailure]) {
        self.jobs_failed.set(failures.iter().map(|it| i64::from(!it.is_scheduled)).sum());
        // Count each schedule once. It can have several failures: repeated failed jobs, or a failed
        // job and a failure to start the next one.
        let schedules: BTreeSet<&str> =
            failures.iter().filter(|it| it.is_scheduled).map(|it| it.what.as_str()).collect();
        self.schedules_failing.set(signed(schedules.len() as u64));
    }

    fn refresh_worker(&self, report: &WorkerReport) {
        self.nodes_away.set(report.nodes.iter().map(|it| i64::from(it.state == "away")).sum());
        self.stores_failing
            .set(report.mounts.iter().map(|it| i64::from(it.last_error.is_some())).sum());
    }

    pub(crate) fn text(&self) -> Result<String> {
        let mut text = String::with_capacity(16 << 10);
        let failed = |error| Error::internal("failed to encode metrics").with_source(error);
        encode(&mut text, &self.registry).map_err(failed)?;
        Ok(text)
    }
}

/// Replaces the names of snapshots and the addresses of stores with pseudonyms, because scrapers
/// are unauthenticated. A pseudonym is an HMAC keyed by the secret of the owner (administrator)
/// credentials. It is therefore stable across restarts, and can't be reversed by guessing names.
pub(crate) fn pseudonymize(text: &str, filesystem: &Filesystem) -> String {
    let mounts = filesystem.mounts();
    let owners = filesystem.rights().owners();
    let secret = owners.first().map_or("", |credentials| &credentials.secret_access_key);
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let pseudonym = |name: &str| {
        let tag = hmac::sign(&key, format!("metric label {name}").as_bytes());
        let id = tag.as_ref().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte));
        format!("{id:016x}")
    };
    // Reveal only the names of current ordinary mounts. A removed snapshot is no longer a mount,
    // but its time series remain and must stay pseudonymous.
    let is_public = |name: &str| {
        mounts.iter().any(|it| it.name.as_str() == name && it.kind != StoreKind::Snapshot)
    };
    let text = replace_label(text, "mount", |name| {
        match SnapshotName::origin_in(name).filter(|_| !is_public(name)) {
            Some(origin) => format!("{}{}", SnapshotName::prefix(origin), pseudonym(name)),
            None => name.to_owned(),
        }
    });
    replace_label(&text, "store", pseudonym)
}

/// Replaces each value of `label` in the encoded metrics.
fn replace_label(text: &str, label: &str, replacement: impl Fn(&str) -> String) -> String {
    let opening = format!("{label}=\"");
    let mut pieces = text.split(&opening);
    let mut output = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (value, rest) = piece.split_at(piece.find('"').unwrap_or_default());
        output.extend([opening.as_str(), &replacement(value), rest]);
    }
    output
}

/// Updates the gauges from the worker's report.
fn refresh_sizes(metrics: &Metrics, report: &WorkerReport) {
    metrics.pages_resident_bytes.set(signed(report.resident_bytes));
    metrics.pages_capacity_bytes.set(signed(report.capacity_bytes));
    metrics.memory_used_bytes.set(signed(report.memory_used_bytes));
    metrics.memory_budget_bytes.set(signed(report.memory_budget_bytes));
}

/// Updates the gauges for data on this machine that is not yet uploaded to its store.
fn refresh_pending(metrics: &Metrics, waiting: &WaitingReport) {
    let WaitingReport { files, kept, uploads } = waiting;
    let kinds = [
        ("file", files.count, files.bytes),
        ("kept", kept.count, kept.bytes),
        ("upload", uploads.count, uploads.bytes),
    ];
    for (kind, count, bytes) in kinds {
        let labels = WaitingKind { kind };
        metrics.not_uploaded.get_or_create(&labels).set(signed(count));
        metrics.not_uploaded_bytes.get_or_create(&labels).set(signed(bytes));
    }
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
