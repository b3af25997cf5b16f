// SPDX-License-Identifier: Apache-2.0
//! `larder free`: evicts a file or a prefix from the caches of all nodes. The worker does the
//! eviction and notifies its peers. Each peer that does not confirm is a failure of the job.

use larder_async_trait::async_trait;
use larder_client::message::{FreeReply, FreeRequest};
use larder_core::{Error, Path, Result};
use larder_protocol::wire::job::{JobCounters, JobError, JobOptions, JobReport};

use crate::{
    kinds::kind::{Kind, Operation, Properties, RetryScope, Work, reject_all_options},
    task::{
        context::{JobContext, caller},
        progress::Progress,
    },
};

#[derive(Clone)]
pub(super) struct Free {
    pub(super) path: String,
    pub(super) recursive: bool,
}

/// Returns the result of a `free` job that ran to completion.
pub fn free_reply(report: JobReport) -> FreeReply {
    let JobCounters { files, bytes, errors, .. } = report.counters;
    FreeReply { files, bytes, unconfirmed: errors.into_iter().map(|error| error.path).collect() }
}

#[async_trait]
impl Kind for Free {
    fn properties(&self) -> Properties {
        Properties {
            is_node_bound: true,
            needs_mounts: true,
            is_cache_only: true,
            is_frequent: true,
            retry: RetryScope::Everything,
            ..Properties::default()
        }
    }

    fn check_options(&self, options: &JobOptions, files: Option<&[String]>) -> Result<()> {
        reject_all_options(options, files)
    }

    async fn validate(&self, context: &JobContext) -> Result<()> {
        context.filesystem.mount(&self.path.parse::<Path>()?.mount).map(drop)
    }

    fn open(&self, _context: &JobContext) -> Result<Work> {
        Ok(Work::Single(Box::new(self.clone())))
    }
}

#[async_trait]
impl Operation for Free {
    async fn run(&self, context: &JobContext, progress: &Progress) -> Result<()> {
        let request = FreeRequest { path: self.path.parse()?, recursive: self.recursive };
        let grant = caller(&context.job);
        progress.checkpoint().await?;
        if self.recursive {
            let Path { mount, key } = &request.path;
            // Eviction goes by prefix, but the pin of `/data2` is not below `/data`.
            let directory = key.as_str().trim_end_matches('/');
            let is_freed = |pin: &Path| {
                let is_below = format!("{}/", pin.key).starts_with(&format!("{directory}/"));
                pin.mount == *mount && (directory.is_empty() || is_below)
            };
            context.pins.release(is_freed).await?;
        }
        let FreeReply { files, bytes, unconfirmed } = tokio::select! {
            freed = context.filesystem.free(&grant, request) => freed?,
            stopped = progress.stopped() => return Err(stopped),
        };
        let mut counters = JobCounters { files, bytes, ..JobCounters::default() };
        let error =
            Error::unavailable("failed to notify this node, which may still cache the data");
        unconfirmed.into_iter().for_each(|node| counters.fail(JobError::new(node, &error)));
        progress
            .update(|range| (range.files, range.bytes, range.counters) = (files, bytes, counters));
        // Respect a pause or stop that was requested during the eviction, instead of finishing the
        // job.
        progress.checkpoint().await
    }
}
