// SPDX-License-Identifier: Apache-2.0
//! The job that hands off a departing node's cached data. The worker does the handoff; this job
//! reports progress and resumes it after a restart.

use std::time::Duration;

use larder_async_trait::async_trait;
use larder_core::{ErrorKind, Result};

use crate::{
    kinds::kind::{Kind, Operation, Properties, RetryScope, Work},
    task::{context::JobContext, progress::Progress},
};

/// How often to poll the handoff's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of polls for which a freshly started node may find no peers before the job fails.
const NO_PEER_POLLS_MAX: u32 = 120;

pub(super) struct Leave;

#[async_trait]
impl Kind for Leave {
    fn properties(&self) -> Properties {
        Properties { is_node_bound: true, retry: RetryScope::Everything, ..Properties::default() }
    }

    async fn validate(&self, context: &JobContext) -> Result<()> {
        context.filesystem.leave(false).await.map(drop)
    }

    fn open(&self, _context: &JobContext) -> Result<Work> {
        Ok(Work::Single(Box::new(Self)))
    }
}

#[async_trait]
impl Operation for Leave {
    async fn run(&self, context: &JobContext, progress: &Progress) -> Result<()> {
        let mut polls_alone = 0;
        loop {
            progress.check_stopped()?;
            match context.filesystem.leave(false).await {
                Ok(report) => {
                    progress.update(|range| {
                        range.end = None;
                        range.files = report.files;
                        range.bytes = report.bytes_handed + report.bytes_left;
                        range.counters.files = report.files_seen;
                        range.counters.bytes = report.bytes_handed;
                        range.counters.not_kept_bytes = report.bytes_left;
                    });
                    progress.publish();
                    if report.done {
                        return Ok(());
                    }
                }
                Err(error)
                    if error.kind() == ErrorKind::Unsupported
                        && polls_alone < NO_PEER_POLLS_MAX =>
                {
                    polls_alone += 1
                }
                Err(error) => return Err(error),
            }
            context.filesystem.clock().sleep(POLL_INTERVAL).await;
        }
    }
}
