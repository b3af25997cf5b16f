// SPDX-License-Identifier: Apache-2.0
//! Builds the status document.

use std::sync::Arc;

use larder_client::{
    Filesystem,
    message::{DiskReport, MountReport},
    rights::ReplicatedKeyStore,
};
use larder_control::{FrontEndAddress, StatusDocument};
use larder_core::{MountName, Result, StoreKind};
use larder_jobs::Jobs;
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
    /// The readiness state of the process.
    pub readiness: Readiness,
    /// The address of each front end.
    pub front_ends: Vec<FrontEndAddress>,
    /// The version of the binary.
    pub version: &'static str,
}

/// Builds the status document. Fails if the worker's report is unavailable.
pub(crate) async fn status_document(context: &HttpContext) -> Result<StatusDocument> {
    let reason = context.readiness.reason();
    let (broken_files, broken) = context.filesystem.corrupt_parquet_files(100);
    Ok(StatusDocument {
        broken_files,
        broken,
        last_reload: context.admin.last_reload(),
        job_failures: context.jobs.failures(),
        notifications: context.feeds.reports(),
        version: context.version.to_owned(),
        pid: std::process::id(),
        ready: reason.is_none(),
        reason,
        faces: context.front_ends.clone(),
        mounts: context.filesystem.mounts().to_vec(),
        workers: vec![context.filesystem.report().await?],
        waiting: context.waiting.report().await,
        waiting_requests: waiting_requests(&context.filesystem),
    })
}

/// Removes private details from the status document, so that it can be served publicly. Rules,
/// examples of skipped names and the paths of pending uploads and waiting requests are
/// removed because they reveal file names. Error
/// messages are removed because they may reveal hosts, accounts and files. Snapshots, the control
/// socket, the cache directories and the outcome of a reload are private too.
pub(crate) fn redact_for_public(mut document: StatusDocument) -> StatusDocument {
    document.broken.clear();
    document.last_reload = None;
    document.mounts.retain(|mount| mount.kind != StoreKind::Snapshot);
    let is_shown = |name: &MountName| document.mounts.iter().any(|mount| mount.name == *name);
    for failure in &mut document.job_failures {
        failure.what.clear();
        failure.why.clear();
    }
    for problem in document.notifications.iter_mut().filter_map(|feed| feed.problem.as_mut()) {
        "the feed is failing; see the log".clone_into(problem);
    }
    document.faces.retain(|face| face.face != "control");
    for worker in &mut document.workers {
        worker.rules.clear();
        worker.mounts.retain(|mount| is_shown(&mount.record.name));
        for size in &mut worker.advice.sizes {
            size.mounts.retain(|saved| is_shown(&saved.mount));
        }
        worker.disks.iter_mut().for_each(hide_directory);
        worker.mounts.iter_mut().for_each(hide_error_text);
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
