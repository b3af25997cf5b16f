// SPDX-License-Identifier: Apache-2.0
//! Builds the status document.

use std::sync::Arc;

use larder_client::{
    Filesystem, MountRecord,
    message::{DiskReport, MountReport},
    rights::ReplicatedKeyStore,
};
use larder_control::{Check, FrontEndAddress, StatusDocument};
use larder_core::{Error, MountName, Result, StoreKind};
use larder_jobs::Jobs;
use larder_overview::health;
use larder_staging::StagingBacklog;

use crate::{AdminSlot, Readiness, timing::waiting_requests};

/// The state that the handlers of both listeners share.
#[derive(Debug, Clone)]
pub struct HttpContext {
    /// The file system that serves Larder's namespace.
    pub filesystem: Arc<Filesystem>,
    /// Data on this machine that is not yet uploaded to its store.
    pub waiting: Arc<StagingBacklog>,
    /// Reloads and diagnoses the process.
    pub admin: AdminSlot,
    /// Background jobs.
    pub jobs: Jobs,
    /// The feeds of change notifications.
    pub feeds: Arc<larder_notifications::Feeds>,
    /// The replicated store of access keys and purges.
    pub key_store: Arc<ReplicatedKeyStore>,
    /// Current and historical statistics.
    pub observer: Arc<larder_overview::StatsRecorder>,
    /// The snapshot service, if available.
    pub snapshots: Option<Arc<larder_snapshots::Snapshots>>,
    /// Whether the process is stopping.
    pub readiness: Readiness,
    /// The address of each front end.
    pub front_ends: Vec<FrontEndAddress>,
    /// The version of the binary.
    pub version: &'static str,
}

impl HttpContext {
    pub(crate) fn snapshots(&self) -> Result<Arc<larder_snapshots::Snapshots>> {
        let missing = || Error::unsupported("snapshots are not available on this node");
        self.snapshots.clone().ok_or_else(missing)
    }

    /// Returns this node's status, and its metrics as `/metrics` has them but without pseudonyms.
    ///
    /// Fails if the worker's report is unavailable.
    pub async fn status_and_metrics(&self) -> Result<(StatusDocument, String)> {
        let status = status_document(self).await?;
        let exporter = crate::scrape::MetricsExporter::new(self.filesystem.metrics(), self.version);
        exporter.refresh(self.filesystem.metrics(), Some(status.clone()));
        Ok((status, exporter.text()?))
    }

    /// Lets the dashboards of all nodes draw on this node's status.
    pub fn share_status(&self) {
        let context = self.clone();
        self.observer.watch_status(move || {
            let context = context.clone();
            Box::pin(async move { status_document(&context).await })
        });
    }
}

/// Builds the status document.
///
/// Fails if the worker's report is unavailable.
pub(crate) async fn status_document(context: &HttpContext) -> Result<StatusDocument> {
    let (worker, waiting, failed) = tokio::join!(
        context.filesystem.report(),
        context.waiting.report(),
        context.admin.failed_checks()
    );
    let (broken_files, broken) = context.filesystem.corrupt_parquet_files(100);
    let status = StatusDocument {
        broken_files,
        broken,
        last_reload: context.admin.last_reload(),
        job_failures: context.jobs.failures(),
        notifications: context.feeds.reports(),
        faces: context.front_ends.clone(),
        fuse_features: context.admin.fuse_features(),
        mounts: context.filesystem.mounts().to_vec(),
        workers: vec![worker?],
        waiting,
        waiting_requests: waiting_requests(&context.filesystem),
        ..process_status(context)
    };
    Ok(with_health(status, context, failed))
}

/// Returns why the node can't serve, if it can't. Waits for no disk and no other component.
pub(crate) fn not_ready_reason(context: &HttpContext) -> Option<String> {
    with_health(process_status(context), context, Vec::new()).reason
}

/// Returns a status that has only what the process knows about itself.
fn process_status(context: &HttpContext) -> StatusDocument {
    StatusDocument {
        version: context.version.to_owned(),
        pid: std::process::id(),
        reason: context.readiness.is_stopping().then(|| "stopping".to_owned()),
        ..StatusDocument::default()
    }
}

/// Runs the health checks, and derives readiness from them.
fn with_health(
    status: StatusDocument,
    context: &HttpContext,
    mut failed: Vec<Check>,
) -> StatusDocument {
    failed.extend(context.admin.outages());
    let problems = health::problems(&status, &failed);
    let outage = problems.iter().find(|it| health::stops_serving(it));
    let reason = status.reason.or(outage.map(|it| format!("not ready ({} has failed)", it.check)));
    StatusDocument { ready: reason.is_none(), reason, problems: Some(problems), ..status }
}

/// Removes private details from the status document, so that it can be served publicly. Rules,
/// examples of skipped names and the paths of pending uploads and waiting requests are
/// removed because they reveal file names. Error
/// messages are removed because they may reveal hosts, accounts and files. Snapshots, the locations
/// of stores, local paths and the outcome of a reload are private too.
pub(crate) fn redact_for_public(mut document: StatusDocument) -> StatusDocument {
    document.broken.clear();
    document.last_reload = None;
    document.fuse_features.clear();
    for problem in document.problems.iter_mut().flatten() {
        (problem.detail, problem.private_summary) = (String::new(), None);
    }
    document.mounts.retain(|mount| mount.kind != StoreKind::Snapshot);
    document.mounts.iter_mut().for_each(hide_location);
    let is_shown = |name: &MountName| document.mounts.iter().any(|mount| mount.name == *name);
    for failure in &mut document.job_failures {
        failure.what.clear();
        failure.why.clear();
    }
    for problem in document.notifications.iter_mut().filter_map(|feed| feed.problem.as_mut()) {
        "the feed is failing; see the log".clone_into(problem);
    }
    document.faces.retain(|face| face.face != "control");
    for face in document.faces.iter_mut().filter(|face| face.face == "fuse") {
        face.address.clear();
    }
    for worker in &mut document.workers {
        worker.rules.clear();
        worker.mounts.retain(|mount| is_shown(&mount.record.name));
        for size in &mut worker.advice.sizes {
            size.mounts.retain(|saved| is_shown(&saved.mount));
        }
        worker.disks.iter_mut().for_each(hide_directory);
        worker.mounts.iter_mut().for_each(hide_error_text);
        worker.mounts.iter_mut().for_each(|mount| hide_location(&mut mount.record));
    }
    if let Some(waiting) = &mut document.waiting {
        waiting.hide_names();
    }
    for request in &mut document.waiting_requests.oldest {
        request.path = None;
        request.hide_origin();
    }
    document
}

fn hide_location(mount: &mut MountRecord) {
    mount.uri.clear();
    mount.endpoint = None;
    mount.bucket = None;
}

fn hide_directory(disk: &mut DiskReport) {
    disk.directory.clear();
    if disk.fault.is_some() {
        disk.fault = Some("the disk failed; see the log".to_owned());
    }
}

fn hide_error_text(mount: &mut MountReport) {
    for reason in &mut mount.omitted {
        reason.example.clear();
        reason.latest.clear();
    }
    if mount.last_error.is_some() {
        mount.last_error = Some("the last request to the store failed; see the log".to_owned());
    }
}
