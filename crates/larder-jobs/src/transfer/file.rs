// SPDX-License-Identifier: Apache-2.0
//! Copies one source file: decides whether a copy is needed, checks for conflicts, backs up the
//! file it replaces, and confirms the result.

use std::time::Duration;

use futures::{FutureExt, future::BoxFuture};
use larder_client::access::with_copy_source;
use larder_core::{
    Attribute, Error, FileStatus, PosixMetadata, Result, TransferProgress,
    attribute::{Carried, StoreFamily},
    path::snapshot_folder,
};
use larder_protocol::wire::job::{JobCounters, SkipCriterion};
use larder_ufs::mount::requests_to_write;
use parking_lot::Mutex;

use crate::{
    location::{
        directory::{Entry, Location},
        merge::MergedEntry,
        metadata::permissions,
    },
    state::{
        ledger::{VersionDigest, confirms, dated_digest, presumed_digest},
        rounds::FIRST,
    },
    task::{
        dry_run::RequestEstimate,
        step::{count_processed, count_same},
    },
    transfer::{
        attributes::replacement_mode,
        conflict::CopyReadiness,
        copier::{Copier, CopyTarget, Transfer},
        equality::{MatchResult, is_one_file},
    },
};

/// Listings have whole seconds, and the store's clock may differ from this node's.
const MARKER_SETTLING_TIME: Duration = Duration::from_secs(2);

/// The counters for one file and the digest to record in the ledger.
pub(crate) type TransferOutcome = (JobCounters, Option<VersionDigest>);

impl Copier {
    /// Ensures that the destination has a copy of a file, unless the copy is deferred to a later
    /// round.
    pub(crate) async fn transfer(&self, transfer: Transfer<'_>) -> Result<TransferOutcome> {
        let Transfer { from, to, item, .. } = transfer;
        if let Some(counters) = Box::pin(self.restore_link(transfer)).await? {
            return Ok((counters, None));
        }
        let is_protected = snapshot_folder(&format!("{}{}", to.uri(), from.key)).is_some();
        let existing = match &item.to {
            // Mounts do not list the files of snapshots.
            None if is_protected => to.stat(&from.key).await?,
            existing => existing.clone(),
        };
        if existing.is_some() && Box::pin(self.is_restored_with_its_target(from, to)).await? {
            return Ok((count_same(from.status.length), None));
        }
        let result = self.match_destination(transfer, existing.as_ref()).await?;
        let result =
            Box::pin(self.compare_restored_metadata(result, from, to, existing.as_ref())).await?;
        if result == MatchResult::Differs {
            Box::pin(self.refuse_restore_through_link(to, &from.key)).await?;
            if is_protected && existing.is_some() {
                return Err(Error::denied(format!(
                    "{} belongs to a snapshot and cannot be replaced; exclude \
                     .snapshots-of-larder/",
                    to.name(&from.key)
                )));
            }
            return Box::pin(self.replace(transfer, existing.as_ref())).await;
        }
        let mut counters = count_same(from.status.length);
        let checks_access = self.may_have_new_access(transfer);
        if checks_access {
            let lost = Box::pin(self.prepare_directories(transfer, &from.key)).await?;
            count_dropped(&mut counters, &lost);
        }
        if self.task.options.is_dry_run {
            self.task.from.charge(&self.estimate_move(), &mut counters);
        }
        // The job's own directory may have been left as it is, which each run has to report.
        let is_checked_marker = checks_access
            && from.is_marker()
            && !from.key.is_empty()
            && !self.task.options.is_dry_run;
        let known = existing.and_then(|to| match result {
            MatchResult::Same if is_checked_marker => {
                dated_digest(&from.status, &to.status.version)
            }
            MatchResult::FoundSame => dated_digest(&from.status, &to.status.version),
            MatchResult::Presumed => presumed_digest(&from.status, &to.status.version),
            MatchResult::Same | MatchResult::Differs => None,
        });
        Ok((counters, known.filter(|_| !self.is_fresh_marker(from))))
    }

    /// Returns whether the directories of an up-to-date file or marker have to be compared.
    fn may_have_new_access(&self, transfer: Transfer<'_>) -> bool {
        let Transfer { from, item, .. } = transfer;
        match self.match_policy.chosen {
            Some(SkipCriterion::Name) => false,
            _ if !self.task.from.lists_all_markers() => true,
            // Each marker has a step of its own, unless a filter excludes it.
            _ if !from.is_marker() => self.task.has_filters(),
            Some(SkipCriterion::Checksum) => true,
            _ => {
                let is_known = |to: &Entry| confirms(item.ledger_digest, &from.status, &to.status);
                self.moves || !item.to.as_ref().is_some_and(is_known)
            }
        }
    }

    /// Copies a destination file to `--backup-dir`, if that is set.
    pub(crate) fn back_up<'a>(&'a self, file: &'a Entry) -> BoxFuture<'a, Result<()>> {
        let save = async move {
            let Some(backup) = self.backup.as_ref().filter(|_| !file.is_marker()) else {
                return Ok(());
            };
            let to = &backup.to;
            let item = MergedEntry { to: to.stat(&file.key).await?, ..MergedEntry::default() };
            backup
                .transfer(Transfer { from: file, to, item: &item, round: FIRST, uploads: None })
                .await?;
            to.confirm_listed(&file.key).await
        };
        // The backup's bytes are not part of the job's total.
        let save = TransferProgress::default().scope(save);
        save.map(|saved| saved.map_err(|error| error.context("--backup-dir"))).boxed()
    }

    async fn match_destination(
        &self,
        transfer: Transfer<'_>,
        existing: Option<&Entry>,
    ) -> Result<MatchResult> {
        let Transfer { from, to, item, .. } = transfer;

        Ok(match existing {
            // Replace a hard link with a separate file, which proves that it is not the source
            // itself.
            Some(existing) if self.moves && is_one_file(&from.status, &existing.status) => {
                MatchResult::Differs
            }
            Some(existing) => {
                Box::pin(self.match_existing(from, to, existing, item.ledger_digest)).await?
            }
            // A mount's root needs no marker and cannot have one.
            None if from.is_marker() && from.key.is_empty() && to.is_mount_root() => {
                MatchResult::Same
            }
            None if from.is_marker() && self.keep_directory(to, from).await? => MatchResult::Same,
            None => MatchResult::Differs,
        })
    }

    async fn replace(
        &self,
        transfer: Transfer<'_>,
        existing: Option<&Entry>,
    ) -> Result<TransferOutcome> {
        let Transfer { from, to, uploads, .. } = transfer;
        let deferred = || Ok((JobCounters { deferred_files: 1, ..JobCounters::default() }, None));
        if let Some(existing) = existing {
            self.refuse_link_over_its_target(from, to, existing).await?;
        }
        if !self.task.options.is_dry_run {
            self.overlap.ensure_distinct().await?;
        }
        let readiness = self.check_conflicts(transfer, existing).await?;
        if self.task.options.is_dry_run {
            return Ok((self.estimate_copy(from, to), None));
        }
        if readiness == CopyReadiness::Deferred {
            return deferred();
        }
        if let Some(existing) = existing {
            self.back_up(existing).await?;
        }
        let parent = from.key.trim_end_matches('/').rfind('/').map_or("", |at| &from.key[..=at]);
        let mut lost = Box::pin(self.prepare_directories(transfer, parent)).await?;
        let carried = Mutex::default();
        let target =
            CopyTarget { location: to, key: &from.key, existing, carried: &carried, uploads };
        let name = || self.task.from.name(&from.key);
        let copied = match with_copy_source(name(), self.copy(target, from)).await {
            Err(error) if self.is_blocked_by_extra_parent(transfer, &error).await => {
                return deferred();
            }
            Err(error) => {
                with_copy_source(name(), Box::pin(self.copy_after_conflict(target, from, error)))
                    .await
            }
            copied => copied,
        };
        let carried: Carried = carried.into_inner();
        let (source, mut copy) = copied.map_err(|it| self.carrier.route.explain(&carried, it))?;
        if existing.is_some() {
            copy = Box::pin(self.copy_permissions(&source, &carried, copy)).await?;
        }
        self.confirm_visible(to, Entry { key: from.key.clone(), status: copy.clone() }, readiness)
            .await?;
        Box::pin(self.finish_restore(from, to)).await?;
        // Between object stores, the copy of a marker has its access already.
        if to.is_directory() || self.carrier.route.from == StoreFamily::Directory {
            lost.extend(Box::pin(self.prepare_directories(transfer, &from.key)).await?);
        }
        let dropped = Box::pin(self.carrier.check(&from.key, carried)).await?;
        let mut counters = count_processed(copy.length);
        // A move counts what a file loses when it removes the source.
        lost.extend(dropped.into_iter().filter(|_| !self.moves));
        count_dropped(&mut counters, &lost);
        let known = dated_digest(&source.status, &copy.version);
        Ok((counters, known.filter(|_| !self.is_fresh_marker(&source))))
    }

    /// Returns whether a marker could still get another mode without getting another date. The
    /// ledger must not vouch for it then.
    fn is_fresh_marker(&self, source: &Entry) -> bool {
        source.is_marker() && self.task.began.since(source.status.modified) < MARKER_SETTLING_TIME
    }

    /// Applies the source's permissions to a copy that replaced a local file. The write itself
    /// preserves most of the old permissions, as it does for every writer.
    async fn copy_permissions(
        &self,
        source: &Entry,
        carried: &Carried,
        copy: FileStatus,
    ) -> Result<FileStatus> {
        let Some(now) = permissions(&copy).filter(|_| self.to.is_directory()) else {
            return Ok(copy);
        };
        let stated = PosixMetadata::from_attributes(&carried.attributes).permissions;
        let Some(wanted) = stated.map(|it| replacement_mode(now, it)).filter(|it| *it != now)
        else {
            return Ok(copy);
        };
        let mut attributes = *copy.attributes.unwrap_or_default();
        PosixMetadata { permissions: Some(wanted), modified: None }.apply_to(&mut attributes);
        // With these the store narrows the mode again if it cannot set the group or the ACL.
        attributes.absorb(&carried.attributes);
        self.to.set_attributes(&source.key, copy.version, attributes).await
    }

    /// Returns what a dry run counts for copying or moving a file.
    fn estimate_copy(&self, from: &Entry, to: &Location) -> JobCounters {
        let length = from.status.length;
        let mut source = self.estimate_move();
        let destination = if self.task.from.is_in_store_of(to) {
            // A server-side copy first stats both sides.
            source.cheap += 1;
            RequestEstimate { cheap: 1, expensive: 1, read_bytes: 0 }
        } else {
            let expensive = requests_to_write(length);
            // A multipart copy stats the file, then reads each part separately.
            let reads = expensive.saturating_sub(2).max(1);
            source.cheap += if to.uses_multipart(length) { reads } else { 1 };
            source.read_bytes = length;
            RequestEstimate { expensive, ..RequestEstimate::default() }
        };
        let mut counters = self.task.estimate(from, &source);
        to.charge(&destination, &mut counters);
        counters
    }

    /// Returns the requests that a move adds for each file: it stats source and copy, then checks
    /// and removes the source.
    fn estimate_move(&self) -> RequestEstimate {
        RequestEstimate::cheap(if self.moves { 4 } else { 0 })
    }
}

/// Counts a file or directory for each attribute that its copy has not kept.
pub(super) fn count_dropped(counters: &mut JobCounters, dropped: &[Attribute]) {
    for kind in dropped {
        *counters.dropped_attributes.entry(kind.to_string()).or_default() += 1;
    }
}
