// SPDX-License-Identifier: Apache-2.0
//! `larder verify` with one location: reads each file and verifies it against the checksum that its
//! store reports. A file without a checksum fails, unless the job allows such files.

use larder_async_trait::async_trait;
use larder_core::{Error, Result};

use crate::{
    kinds::kind::{FileWork, Kind, Work},
    location::directory::Entry,
    task::{
        context::JobContext,
        dry_run::RequestEstimate,
        file_task::{Task, counted},
        step::{Step, StepOutcome, count_processed, count_same},
    },
    transfer::{checksums::ChecksumVerifier, compare::read_and_verify},
};

pub(super) struct Scan;

struct Scanner {
    task: Task,
}

impl Kind for Scan {
    fn open(&self, context: &JobContext) -> Result<Work> {
        Ok(Work::PerFile(Box::new(Scanner { task: Task::open(context)? })))
    }
}

#[async_trait]
impl FileWork for Scanner {
    fn task(&self) -> &Task {
        &self.task
    }

    async fn process(&self, file: &Entry, step: Step<'_>) -> StepOutcome {
        let task = &self.task;
        let length = file.status.length;
        let result = if task.options.is_dry_run {
            Ok(task.estimate(file, &RequestEstimate::read(length)))
        } else {
            match scan(task, file).await {
                // An empty file has no content that could be corrupt.
                Ok(is_verified) if is_verified || length == 0 => Ok(count_same(length)),
                Ok(_) if task.options.allows_unchecked => Ok(count_processed(length)),
                Ok(_) => Err(Error::unsupported(
                    "the store has no checksum to verify it with; compare it with a copy, or add \
                     --allow-unchecked",
                )),
                Err(error) => Err(error),
            }
        };
        task.conclude(file, step, result)
    }
}

/// Reads an entire file and verifies its checksum. Returns whether the store reported one.
///
/// Fails with `Corrupt` if the content does not match the checksum.
async fn scan(task: &Task, file: &Entry) -> Result<bool> {
    let _permit = task.acquire_permit().await;
    let file = counted(task.throttled(task.from.read(file).await?), 0);
    let verifier = ChecksumVerifier::of(&file.status);
    let kind = verifier.as_ref().map_or("", |verifier| verifier.kind);
    match read_and_verify(file, verifier).await? {
        Some(false) => Err(Error::corrupt(format!(
            "content does not match the {kind} checksum reported by the store"
        ))),
        is_right => Ok(is_right.is_some()),
    }
}
