// SPDX-License-Identifier: Apache-2.0
//! `larder verify` with two locations: reports every file that differs or that one side lacks.

use larder_async_trait::async_trait;
use larder_core::{Attribute, Error, ErrorKind, Result};
use larder_protocol::wire::job::{CompareSpec, JobCounters, JobError, JobOptions, ResultCode};

use crate::{
    kinds::kind::{FileWork, Kind, Work, reject_copy_options},
    location::directory::{Entry, Location},
    select::filter::Selection,
    task::{
        context::JobContext,
        dry_run::RequestEstimate,
        file_task::Task,
        step::{Step, StepOutcome, count_same},
    },
    transfer::{
        attributes::Carrier,
        compare::{compare, compare_by_reading},
    },
};

pub(super) struct Verify(pub(super) CompareSpec);

struct Verifier {
    task: Task,
    to: Location,
    carrier: Carrier,
    /// Whether attributes are compared too, and contents even if the checksums match.
    reads: bool,
}

impl Kind for Verify {
    fn check_options(&self, options: &JobOptions, _files: Option<&[String]>) -> Result<()> {
        reject_copy_options(&JobOptions { links: false, ..options.clone() })
    }

    fn open(&self, context: &JobContext) -> Result<Work> {
        let task = Task::open(context)?;
        let to = task.destination()?.clone();
        let carrier = Carrier::new(&task)?;
        Ok(Work::PerFile(Box::new(Verifier { task, to, carrier, reads: self.0.reads })))
    }
}

#[async_trait]
impl FileWork for Verifier {
    fn task(&self) -> &Task {
        &self.task
    }

    async fn process(&self, file: &Entry, step: Step<'_>) -> StepOutcome {
        let copy = step.item.to.as_ref();
        let result = self.verify(file, copy).await;
        let differs = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Corrupt);
        let mut outcome = self.task.conclude(file, step, result);
        if let Some(line) = outcome.line.as_mut().filter(|_| differs) {
            line.mark = if copy.is_some() { ResultCode::Changed } else { ResultCode::New };
        }
        outcome
    }

    async fn process_extra(&self, extra: &Entry, _round: u8) -> StepOutcome {
        if self.task.select(extra) == Selection::Excluded {
            return StepOutcome::default();
        }
        if let Some(outcome) = self.task.skip_common_directory(&self.to, extra).await {
            return outcome;
        }
        let missing = Error::corrupt(format!("file is missing in {}", self.task.from.name("")));
        let mut outcome = StepOutcome::extra(&self.to, extra);
        outcome.counters.fail(JobError::new(self.to.name(&extra.key), &missing));
        outcome
    }
}

impl Verifier {
    async fn verify(&self, file: &Entry, copy: Option<&Entry>) -> Result<JobCounters> {
        let Self { task, to, reads, .. } = self;
        if task.options.is_dry_run {
            let mut counters = task.estimate(file, &RequestEstimate::cheap(1));
            to.charge(&RequestEstimate::cheap(1), &mut counters);
            return Ok(counters);
        }
        if copy.is_none() && to.has_directory(file).await? {
            return Ok(count_same(0));
        }
        match reads {
            true => compare_by_reading(task, file, to, copy).await?,
            false => compare(task, file, to, copy).await?,
        }
        if let Some(copy) = copy.filter(|_| *reads && !file.is_marker()) {
            Box::pin(self.verify_attributes(file, copy)).await?;
        }
        Ok(count_same(file.status.length))
    }

    async fn verify_attributes(&self, file: &Entry, copy: &Entry) -> Result<()> {
        let (one, other) =
            tokio::try_join!(self.task.from.full_status(file), self.to.full_status(copy))?;
        let full = |file: &Entry, status| Entry { key: file.key.clone(), status };
        let differences =
            self.carrier.compare(&full(file, one), &full(copy, other)).await?.differences();
        if differences.is_empty() {
            return Ok(());
        }
        let names = Attribute::list(&differences);
        let at = self.to.name("");
        Err(Error::corrupt(format!("attributes differ in {at}: {names}")))
    }
}
