// SPDX-License-Identifier: Apache-2.0
//! The control route for snapshots: takes one request and streams events as JSON lines.

use std::sync::Arc;

use axum::body::Body;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use larder_client::access::FinalStatus;
use larder_control::job::JobKind;
use larder_core::{Error, MountName, SnapshotName, TaskKind};
use larder_jobs::{JobSpec, Jobs, snapshot_finding};
use larder_snapshots::{SnapshotEvent, SnapshotRequest, Snapshots};
use tokio::sync::mpsc;

use super::jobs::uid;
use crate::{
    audit::HttpAudit,
    extract::{Call, JsonBody},
    problem::ApiError,
};

/// Maximum number of lines buffered for the client.
const QUEUED_MAX: usize = 16;

/// A request to create a snapshot, which runs as a job.
struct Creation {
    jobs: Jobs,
    snapshots: Arc<Snapshots>,
    audit: HttpAudit,
    uid: u32,
    snapshot: MountName,
    path: String,
    keep: bool,
    no_keep: bool,
    at: Option<larder_core::UnixMillis>,
    trusts_history: bool,
}

pub(super) async fn handle_request(
    call: Call,
    JsonBody(body): JsonBody<SnapshotRequest>,
) -> Result<Body, ApiError> {
    let Call { context, caller, audit } = call;
    let snapshots = context.snapshots()?;
    let mut lines = match body {
        SnapshotRequest::Create { snapshot, path, keep, no_keep, at, trusts_history } => {
            let jobs = context.jobs;
            let audit = audit.clone();
            let uid = uid(&caller);
            Creation {
                jobs,
                snapshots,
                audit,
                uid,
                snapshot,
                path,
                keep,
                no_keep,
                at,
                trusts_history,
            }
            .events()
            .boxed()
        }
        request => snapshots.submit(request).boxed(),
    };
    let (sender, mut receiver) = mpsc::channel(QUEUED_MAX);
    audit.set_outcome(FinalStatus::Unknown);
    // The operation continues if the client disconnects. Its last event carries the outcome.
    TaskKind::Request.spawn(async move {
        while let Some(line) = lines.next().await {
            match &line {
                SnapshotEvent::End(None) => audit.set_outcome(FinalStatus::Ok),
                SnapshotEvent::End(Some((kind, why))) => audit.fail(&Error::new(*kind, why)),
                _ => {}
            }
            let _ = sender.send(serde_json::to_string(&line).map(|it| it + "\n")).await;
        }
    });
    Ok(Body::from_stream(stream::poll_fn(move |context| receiver.poll_recv(context))))
}

impl Creation {
    /// Starts the snapshot job and streams its events: findings, heartbeats and finally the result.
    fn events(self) -> impl Stream<Item = SnapshotEvent> {
        let (sender, mut receiver) = mpsc::channel(QUEUED_MAX);
        TaskKind::Request.spawn(async move {
            SnapshotEvent::report(Box::pin(self.run(&sender)), &sender).await
        });
        stream::poll_fn(move |context| receiver.poll_recv(context))
    }

    async fn run(self, events: &mpsc::Sender<SnapshotEvent>) -> larder_core::Result<()> {
        let Self { jobs, snapshots, audit, uid, snapshot, path, .. } = self;
        let Self { keep, no_keep, at, trusts_history, .. } = self;
        let snapshot = SnapshotName::parse(&snapshot)?;
        let path = snapshot.origin().join(&path);
        let name = snapshot.label().to_owned();
        let spec = JobSpec {
            reports_files: true,
            ..JobSpec::new(JobKind::Snapshot { path, name, keep, no_keep, at, trusts_history })
        };
        let id = audit.job(jobs.start(uid, spec).await?).job.id;
        let mut chunks = jobs.files(&id)?;
        let mut findings = 0;
        while let Some(chunk) = chunks.try_next().await? {
            for line in chunk.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice) {
                findings += 1;
                let _ = events
                    .send(SnapshotEvent::Finding(snapshot_finding(snapshot.origin(), line)))
                    .await;
            }
        }
        let report = jobs.wait(&id).await?;
        let _ = events.send(SnapshotEvent::Snapshot(snapshots.describe(&snapshot).await?)).await;
        if findings < report.counters.failed_files {
            return Err(Error::stale(format!(
                "the snapshot was created, but some findings are not shown; see `larder jobs {id}`"
            )));
        }
        Ok(())
    }
}
