// SPDX-License-Identifier: Apache-2.0
//! The steps of one range that are running, and how many of their bytes have moved.

use std::collections::HashMap;

use larder_core::{Cause, Error, Payer, Result, TransferProgress, fence};
use tokio::task::{Id, JoinSet};

use crate::task::step::StepOutcome;

/// The running steps of a range. Dropping this cancels them.
#[derive(Default)]
pub(super) struct RunningSteps {
    tasks: JoinSet<StepOutcome>,
    /// The progress of each step, and the most that it may count.
    progress: HashMap<Id, (TransferProgress, u64)>,
}

impl RunningSteps {
    /// Starts a step, of which at most `length` bytes count as progress.
    pub(super) fn spawn(
        &mut self,
        length: u64,
        step: impl Future<Output = StepOutcome> + Send + 'static,
    ) {
        let progress = TransferProgress::default();
        let step = Cause::Job.scope(Payer::scope_if(Payer::current(), step));
        let id = self.tasks.spawn(fence::inherit(progress.clone().scope(step))).id();
        self.progress.insert(id, (progress, length));
    }

    /// Waits for a step to end; `None` if none is running. A step's bytes count as moving until
    /// this returns its outcome, so that the job's progress has no gap.
    pub(super) async fn join_next(&mut self) -> Option<Result<StepOutcome>> {
        Some(match self.tasks.join_next_with_id().await? {
            Ok((id, outcome)) => {
                self.progress.remove(&id);
                Ok(outcome)
            }
            Err(error) => Err(Error::from_join(error)),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Returns the bytes that the running steps have moved.
    pub(super) fn moving_bytes(&self) -> u64 {
        self.progress.values().map(|(progress, length)| progress.moved_bytes().min(*length)).sum()
    }
}
