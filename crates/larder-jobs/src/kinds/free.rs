// SPDX-License-Identifier: Apache-2.0
//! `larder free`: evicts a file or a directory from the caches of all nodes. The worker does the
//! eviction and notifies its peers. Each peer that does not confirm is a failure of the job.
//!
//! Somebody else may rely on a pin, so pinned files are evicted only on request.

use larder_async_trait::async_trait;
use larder_client::message::{FreeReply, FreeRequest};
use larder_core::{Error, Path, Result};
use larder_protocol::wire::job::{JobCounters, JobError, JobOptions, JobReport};

use crate::{
    kinds::kind::{Kind, Operation, Properties, RetryScope, Work, reject_all_options},
    state::pins::is_within,
    task::{
        context::{JobContext, caller},
        progress::Progress,
    },
};

/// The most pins that a refusal names.
const PINS_NAMED_MAX: usize = 5;

#[derive(Clone)]
pub(super) struct Free {
    pub(super) path: String,
    pub(super) recursive: bool,
    pub(super) unpin: bool,
}

/// Returns the result of a `free` job that ran to completion.
pub fn free_reply(report: JobReport) -> FreeReply {
    let JobCounters { files, bytes, errors, .. } = report.counters;
    FreeReply { files, bytes, unconfirmed: errors.into_iter().map(|error| error.path).collect() }
}

impl Free {
    /// Returns whether `pin` is at or below `path`, as far as the job evicts that.
    fn contains(&self, path: &Path, pin: &Path) -> bool {
        if self.recursive {
            is_within(pin, path)
        } else {
            pin.to_string().trim_end_matches('/') == path.to_string().trim_end_matches('/')
        }
    }

    /// Rejects the eviction of pinned files, unless that was requested.
    fn check_pins(&self, context: &JobContext) -> Result<()> {
        if self.unpin {
            return Ok(());
        }
        let path = context.filesystem.resolve(&self.path)?;
        let overlaps = |pin: Path| self.contains(&path, &pin) || is_within(&path, &pin);
        let mut pins: Vec<_> = context.pins.all().into_iter().map(|pin| pin.path).collect();
        pins.retain(|pin| pin.parse().is_ok_and(overlaps));
        if pins.is_empty() {
            return Ok(());
        }
        pins.sort();
        pins.dedup();
        let more = match pins.len().saturating_sub(PINS_NAMED_MAX) {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        pins.truncate(PINS_NAMED_MAX);
        Err(Error::invalid(format!(
            "nothing was freed, because {path} has pinned files: {}{more}; --unpin evicts them \
             too, and releases the pins at and below that path",
            pins.join(", ")
        )))
    }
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
        context.filesystem.mount(&context.filesystem.resolve(&self.path)?.mount)?;
        self.check_pins(context)
    }

    fn open(&self, _context: &JobContext) -> Result<Work> {
        Ok(Work::Single(Box::new(self.clone())))
    }
}

#[async_trait]
impl Operation for Free {
    async fn run(&self, context: &JobContext, progress: &Progress) -> Result<()> {
        let path = context.filesystem.resolve(&self.path)?;
        let request = FreeRequest { path, recursive: self.recursive };
        let grant = caller(&context.job);
        progress.checkpoint().await?;
        // A job that is resumed may find pins that were made after its start.
        self.check_pins(context)?;
        if self.unpin {
            context.pins.release(|pin| self.contains(&request.path, pin)).await?;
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
