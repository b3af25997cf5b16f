// SPDX-License-Identifier: Apache-2.0
//! Files that only the destination has, which `sync --delete` removes. A job may run days after it
//! was started, and must not remove files written since.

use larder_core::{Error, ErrorKind, Result, StoreKind};
use larder_protocol::wire::job::{JobCounters, JobError};

use crate::{
    location::directory::{Entry, Location, concurrent_write_error},
    retry::with_backoff,
    select::filter::Selection,
    state::rounds::{FIRST, REMOVE_MARKERS, SECOND},
    task::{
        dry_run::RequestEstimate,
        step::{StepOutcome, count_processed},
    },
    transfer::copier::Copier,
};

impl Copier {
    /// Counts an extra file in the first round, and removes it in the second.
    pub(crate) async fn process_extra(&self, extra: &Entry, round: u8) -> StepOutcome {
        let to = &self.to;
        let failed = |error: Error| StepOutcome::failed(JobError::new(to.name(&extra.key), &error));
        if round == FIRST
            && let Err(error) =
                with_backoff(&self.task.clock, || self.overlap.ensure_not_source(to, extra)).await
        {
            return failed(error);
        }
        match self.task.select(extra) {
            Selection::Selected => {}
            Selection::Spared if round == FIRST && self.removes_extra => {
                return StepOutcome::of(JobCounters { spared_files: 1, ..JobCounters::default() });
            }
            _ => return StepOutcome::default(),
        }
        if let Some(outcome) = self.task.skip_common_directory(to, extra).await {
            return outcome;
        }
        if round == FIRST {
            return StepOutcome::extra(to, extra);
        }
        let removes =
            round == SECOND || (round == REMOVE_MARKERS && self.removes_extra && extra.is_marker());
        if !removes || self.task.from.may_hide(&extra.key).await {
            return StepOutcome::default();
        }
        let removed =
            with_backoff(&self.task.clock, || Box::pin(self.remove_extra(to, extra, round))).await;
        removed.map_or_else(failed, StepOutcome::of)
    }

    async fn remove_extra(&self, to: &Location, extra: &Entry, round: u8) -> Result<JobCounters> {
        // Skip the concurrent-write check for directories: one that the job has just emptied is
        // listed as a recent marker.
        let is_directory = extra.is_marker() && to.is_directory();
        if !is_directory && self.task.is_recent(to, &extra.status) {
            return Err(concurrent_write_error(to, &extra.key));
        }
        if self.task.is_guarding_marker(to, extra).await? {
            let stays = if round == REMOVE_MARKERS {
                self.task.has_remaining(to, extra).await?
            } else if self.has_late_rounds && !self.gives_way_to_file(extra).await? {
                return Ok(JobCounters { deferred_files: 1, ..JobCounters::default() });
            } else {
                self.task.has_unselected(to, extra).await?
            };
            if stays {
                return Ok(JobCounters::default());
            }
        }
        let above = extra.key.trim_end_matches('/').rsplit_once('/').unwrap_or_default().0;
        self.refuse_restore_through_link(to, above).await?;
        let length = extra.status.length;
        let mut counters =
            JobCounters { removed_files: 1, removed_bytes: length, ..count_processed(length) };
        self.confirm_absence(extra, &mut counters).await?;
        if self.task.options.is_dry_run {
            // Count two requests, because the file is stat-ed again before it is removed.
            to.charge(&RequestEstimate::cheap(2), &mut counters);
            return Ok(counters);
        }
        self.overlap.ensure_distinct().await?;
        self.back_up(extra).await?;
        to.remove_unchanged(extra).await?;
        self.task.remove_emptied(to, &extra.key, self.kept_directories()).await;
        Ok(counters)
    }

    /// Returns whether a file of the source replaces this directory or one above it. Its copy comes
    /// before the round that removes markers.
    async fn gives_way_to_file(&self, marker: &Entry) -> Result<bool> {
        for (slash, _) in marker.key.match_indices('/').filter(|(slash, _)| *slash > 0) {
            if self.task.from.stat(&marker.key[..slash]).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Looks up an extra file in the source, if the source's listings may omit files. MinIO omits
    /// `a/b` if `a` exists, and any object while its metadata is being updated.
    ///
    /// Fails with `Stale` if the source has the file.
    async fn confirm_absence(&self, extra: &Entry, counters: &mut JobCounters) -> Result<()> {
        let from = &self.task.from;
        if from.kind() != StoreKind::Objects || !from.store_profile()?.is_s3_compatible() {
            return Ok(());
        }
        if self.task.options.is_dry_run {
            from.charge(&RequestEstimate::cheap(1), counters);
        }
        match from.stat(&extra.key).await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(Error::stale(format!(
                "{} exists, but its store did not list it; leaving its copy until the next run",
                from.name(&extra.key)
            ))),
            // The source can't have a key that it rejects. If the right to list is limited to a
            // prefix, the lookup of a missing key is denied.
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Denied) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
