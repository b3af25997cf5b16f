// SPDX-License-Identifier: Apache-2.0
//! The last round of a move: removes each source file whose copy is listed at the destination.
//!
//! Sources are removed only after everything is copied, for two reasons. A link's target must still
//! exist when the link is copied. And only the final listing shows which names the destination
//! hides or rewrites.
//!
//! The job's receipts are its ledger, which records the versions of each source file and of its
//! copy. A move removes only the version of the source that it has copied.

use larder_core::{
    Attribute, Error, ErrorKind, RemovalCondition, Result, Validator, attribute::Route,
};
use larder_protocol::wire::job::JobCounters;

use crate::{
    location::{
        directory::{Entry, Location},
        local::LocalEntryKind,
        merge::MergedEntry,
    },
    select::filter::Selection,
    state::{ledger::confirms, rounds::REMOVE_SOURCES},
    transfer::{
        attributes::Comparison,
        compare::compare,
        conflict::unlisted,
        copier::{Copier, Transfer},
        equality::is_one_file,
        file::{TransferOutcome, count_dropped},
    },
};

impl Copier {
    /// Copies a file. A move without a separate removal round also removes the source immediately.
    pub(crate) async fn copy_or_move(&self, transfer: Transfer<'_>) -> Result<TransferOutcome> {
        let Transfer { from, to, item, round, .. } = transfer;
        let (mut counters, known) = self.transfer(transfer).await?;
        if self.moves && !self.has_late_rounds && !self.task.options.is_dry_run {
            let item = MergedEntry {
                to: to.stat(&from.key).await?,
                ledger_digest: known.or(item.ledger_digest),
                ..MergedEntry::default()
            };
            let source = self.task.from.keeping_links().stat(&from.key).await?;
            counters.add(
                &Box::pin(self.remove_moved(source.as_ref().unwrap_or(from), to, &item, round))
                    .await?,
            );
        }
        Ok((counters, known))
    }

    /// Removes one file, link or empty directory of the source, if it has a copy.
    pub(crate) async fn remove_moved(
        &self,
        from: &Entry,
        to: &Location,
        item: &MergedEntry,
        round: u8,
    ) -> Result<JobCounters> {
        let source = self.task.from.keeping_links();
        let is_copied =
            if from.status.is_link() && source.is_directory() && !self.task.options.links {
                self.is_target_copied(from, to, item).await
            } else if self.task.select(from) == Selection::Selected {
                self.is_copied(from, to, item).await
            } else {
                Ok(false)
            };
        let mut counters = JobCounters::default();
        let kept = |it: Error| it.context("source was not removed");
        if !is_copied.map_err(kept)? {
            return Ok(counters);
        }
        self.overlap.ensure_distinct().await?;
        if let Some(now) = source.stat_unchanged(from).await? {
            if self.task.is_guarding_marker(&source, &now).await? {
                if round == REMOVE_SOURCES {
                    return Ok(JobCounters { deferred_files: 1, ..counters });
                } else if self.task.has_remaining(&source, &now).await? {
                    return Ok(counters);
                }
            }
            let lost = Box::pin(self.lost_attributes(&now, item.to.as_ref())).await;
            count_dropped(&mut counters, &lost.map_err(kept)?);
            let copied = Validator::new(now.status.version.clone(), None);
            source.remove(&now, RemovalCondition::Unchanged(copied)).await?;
        }
        self.task.remove_emptied(&source, &from.key, self.kept_directories()).await;
        Ok(counters)
    }

    /// Returns the attributes that go with the source because the destination cannot hold them.
    ///
    /// Fails if there are any without `--drop-protection`, or if the source has gained one since.
    async fn lost_attributes(&self, from: &Entry, copy: Option<&Entry>) -> Result<Vec<Attribute>> {
        if self.carrier.is_marker(from) {
            let lost = self.carrier.lost_by_marker(from).await?;
            return self.carrier.route.check_losses(&lost).map(|()| lost);
        }
        let Some(copy) = copy else { return Ok(Vec::new()) };
        let copy = Entry { key: copy.key.clone(), status: self.to.full_status(copy).await? };
        if self.task.options.links && from.status.is_link() && !copy.status.is_link() {
            return Err(Error::unsupported(
                "the destination has not kept the symbolic link as a link; choose another \
                 destination, or exclude the link",
            )
            .permanent());
        }
        let Comparison { missing, dropped, .. } = self.carrier.compare(from, &copy).await?;
        // The first round has copied each file that differed. Only these attributes of an object
        // can change without a new timestamp.
        let is_recent = self.task.is_recent(&self.task.from, &from.status);
        let may_be_new = |kind: &Attribute| {
            is_recent
                || (matches!(kind, Attribute::Tags | Attribute::Acl | Attribute::Lock)
                    && !self.to.is_directory())
        };
        if missing.iter().any(may_be_new) {
            return Err(Error::stale(format!(
                "the copy lacks the file's current {}; repeat the move",
                Attribute::list(&missing)
            )));
        }
        if missing.contains(&Attribute::Encryption) {
            return Err(Route::refusal(&[Attribute::Encryption]));
        }
        let lost = [dropped, missing].concat();
        self.carrier.route.check_losses(&lost).map(|()| lost)
    }

    /// Returns whether a source file has a valid copy. Returns `false` if the file appeared after
    /// the copy round, and fails if its copy is missing or differs.
    async fn is_copied(&self, from: &Entry, to: &Location, item: &MergedEntry) -> Result<bool> {
        let Some(copy) = &item.to else {
            // Look for the directory directly, because a local directory is not listed if all its
            // contents are hidden or excluded.
            if from.is_marker()
                && (from.key.is_empty()
                    || to.inspect(&from.key).await == LocalEntryKind::Directory
                    || to.has_below(&from.key).await?)
            {
                return Ok(true);
            }
            let is_new =
                item.ledger_digest.is_none() && self.task.is_recent(&self.task.from, &from.status);
            return if is_new { Ok(false) } else { Err(unlisted(to, &from.key)) };
        };
        if is_one_file(&from.status, &copy.status) {
            let name = to.name(&from.key);
            return Err(Error::invalid(format!(
                "destination {name} is not a separate copy: it is the same file as the source"
            )));
        }
        self.verify_copy(from, to, item).await.map(|()| true)
    }

    async fn verify_copy(&self, from: &Entry, to: &Location, item: &MergedEntry) -> Result<()> {
        let Some(copy) = &item.to else { return Err(unlisted(to, &from.key)) };
        if !confirms(item.ledger_digest, &from.status, &copy.status) && !from.is_marker() {
            compare(&self.task, from, to, Some(copy)).await.map_err(|error| {
                match error.kind() {
                    ErrorKind::Corrupt => {
                        Error::stale("the source or its copy was modified during the job")
                    }
                    _ => error,
                }
            })?;
        }
        // In these jobs the copy was found by stat, which also succeeds for keys hidden from
        // listings. So confirm that the store lists it.
        if self.task.file_list.is_some() || !self.has_late_rounds {
            to.confirm_listed(&from.key).await?;
        }
        Ok(())
    }

    /// Like `is_copied`, for a link that was copied by following it, as only the moves that 0.5.0
    /// has started do. The move may already have removed the link's target, but only if the target
    /// was copied under its own name.
    async fn is_target_copied(
        &self,
        link: &Entry,
        to: &Location,
        item: &MergedEntry,
    ) -> Result<bool> {
        if let Some(target) = self.task.from.stat(&link.key).await? {
            if self.task.select(&target) != Selection::Selected {
                return Ok(false);
            }
            let verified = self.verify_copy(&target, to, item).await;
            if verified.is_ok() || self.task.from.stat(&link.key).await?.is_some() {
                return verified.map(|()| true);
            }
        }
        if self.task.filter.select(&self.task.filter_path(&link.key), None) != Selection::Selected {
            return Ok(false);
        }
        if item.to.is_some() && self.task.from.leads_inside(&link.key).await {
            return Ok(true);
        }
        // Keep a link to a directory if some files behind it may not have been copied.
        Ok(!self.task.has_filters() && to.has_below(&link.key).await?)
    }
}
