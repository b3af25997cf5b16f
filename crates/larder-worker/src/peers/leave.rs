// SPDX-License-Identifier: Apache-2.0
//! Graceful departure: a leaving node asks the new owners of its data to load it from this node.
//!
//! Only data that this node owned is handed over; everything else is a replica. Data that no peer
//! takes is left behind and fetched from the store when needed.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use larder_core::{ByteRange, Clock, Error, Path, Result, TaskKind, UnixMillis};
use larder_meta::{MetaStore, MetadataEntry, PathState};
use larder_pages::PageStore;
use larder_protocol::wire::message::{LeaveReport, LoadReply};

use super::{
    handover::HandoverState,
    requests::{FileToLoad, LoadRole, pieces},
    router::PeerRouter,
};
use crate::{
    foundation::Foundation,
    metadata::is_trace_key,
    mount::{Mount, WorkerMounts},
    resources::Resources,
};

/// Number of files handed over concurrently.
const CONCURRENT_FILES: usize = 16;
/// Number of metadata entries read per batch.
const BATCH_SIZE: usize = 1_000;
/// How long a node waits after the handover for a client to fetch the final report.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(5);

/// Hands this node's data over to its successors when it leaves the cluster.
#[derive(Debug)]
pub(crate) struct Handover {
    progress: HandoverState,
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    pages: Arc<PageStore>,
    clock: Clock,
    router: Arc<PeerRouter>,
}

impl Handover {
    pub(crate) fn new(resources: &Resources, foundation: &Foundation) -> Arc<Self> {
        let Resources { mounts, meta, pages, clock, .. } = resources.clone();
        let progress = HandoverState::default();
        let router = Arc::clone(&foundation.router);
        Arc::new(Self { progress, mounts, meta, pages, clock, router })
    }

    /// Starts the handover on the first call, and returns its progress.
    pub(crate) fn handle_leave(self: &Arc<Self>, is_watched: bool) -> Result<LeaveReport> {
        let Some(peers) = self.router.cluster() else {
            return Err(Error::unsupported(
                "this node has no peers to hand over to; stop its process to shut it down",
            ));
        };
        if peers.others().is_empty() && self.progress.report.borrow().is_none() {
            return Ok(LeaveReport { done: true, alone: true, ..LeaveReport::default() });
        }
        let is_first = self.progress.report.send_if_modified(|report| {
            let is_first = report.is_none();
            report.get_or_insert_default();
            is_first
        });
        if is_first {
            let this = Arc::clone(self);
            TaskKind::Maintenance.spawn(async move { this.hand_over().await });
        }
        let report = self.progress.report.borrow().clone().unwrap_or_default();
        if report.done && is_watched {
            self.progress.reported.notify_one();
        }
        Ok(report)
    }

    /// Waits until the handover is complete and has been reported to the client that requested it.
    pub(crate) async fn wait_until_left(&self) {
        let mut report = self.progress.report.subscribe();
        let is_done = |report: &Option<LeaveReport>| report.as_ref().is_some_and(|r| r.done);
        if report.wait_for(is_done).await.is_err() {
            return std::future::pending().await;
        }
        self.clock.timeout(REPORT_WAIT_MAX, self.progress.reported.notified()).await;
    }

    /// Returns whether the handover is complete.
    pub(crate) fn has_left(&self) -> bool {
        self.progress.report.borrow().as_ref().is_some_and(|report| report.done)
    }

    async fn hand_over(&self) {
        if let Some(peers) = self.router.cluster() {
            peers.leave().await;
        }
        let files = self.meta.count();
        self.progress.update(|report| report.files = files);
        for mount in &self.mounts.all().filter(|mount| mount.record.is_shared).collect::<Vec<_>>() {
            let mut after = None;
            loop {
                let name = &mount.record.name;
                let found = self.meta.statuses(name, "", after.as_ref(), BATCH_SIZE);
                let mut found = found.unwrap_or_else(|error| {
                    tracing::warn!(%error, "handover is incomplete: failed to read metadata");
                    Vec::new()
                });
                let Some((last, _)) = found.last() else { break };
                after = Some(last.clone());
                found.retain(|(key, _)| !is_trace_key(key));
                let files = stream::iter(found).map(|(key, known)| async move {
                    if let MetadataEntry {
                        state: PathState::Present(status),
                        checked_at: checked,
                        needs_revalidation,
                        ..
                    } = known
                    {
                        // A zero timestamp makes the new owner revalidate the entry.
                        let checked = if needs_revalidation { UnixMillis(0) } else { checked };
                        let path = Path::new(mount.record.name.clone(), key);
                        let file = FileToLoad {
                            path: &path,
                            status: &status,
                            checked,
                            role: LoadRole::Successor,
                            share: None,
                        };
                        self.hand_over_file(mount, file).await;
                    }
                    self.progress.update(|report| report.files_seen += 1);
                });
                files.buffer_unordered(CONCURRENT_FILES).collect::<Vec<()>>().await;
            }
        }
        // The first count has included entries that are no files of shared mounts.
        self.progress.update(|report| (report.done, report.files) = (true, report.files_seen));
    }

    async fn hand_over_file(&self, mount: &Mount, file: FileToLoad<'_>) {
        let FileToLoad { path, status, .. } = file;
        let Some(peers) = self.router.peers(mount) else { return };
        let content = mount.content(&path.key, status);
        if self.pages.presence(content).pages == 0 {
            return;
        }
        for (piece, ByteRange { mut start, end }) in pieces(status.length) {
            let slot = piece.slot(mount.file_id(&path.key));
            let Some(successor) = peers.successor(slot) else {
                if peers.owner(slot).is_none() {
                    // The piece has neither a successor nor an owner, so report its cached bytes as
                    // left behind.
                    let cached =
                        self.pages.cached_prefix(content, ByteRange::new(start, end)).cached;
                    self.progress.update(|report| report.bytes_left += cached);
                }
                continue;
            };
            while start < end {
                let cached = self.pages.cached_prefix(content, ByteRange::new(start, end));
                let part = ByteRange::new(start, start + cached.cached);
                start = part.end + cached.missing;
                if part.is_empty() {
                    continue;
                }
                let handed = match self.router.load_on_peer(mount, successor, file, part).await {
                    Ok(LoadReply { length, not_kept_bytes, .. }) => length - not_kept_bytes,
                    Err(error) => {
                        tracing::debug!(%path, %error, "failed to hand over part of a file");
                        0
                    }
                };
                self.progress.update(|report| {
                    report.bytes_handed += handed;
                    report.bytes_left += part.length() - handed.min(part.length());
                });
            }
        }
    }
}
