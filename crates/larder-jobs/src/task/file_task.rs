// SPDX-License-Identifier: Apache-2.0
//! The runtime form of a job over files: its open locations and compiled options.

use std::sync::Arc;

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use larder_client::write::FetchReply;
use larder_core::{
    Clock, Error, FileStatus, Random, Result, TransferProgress, UnixMillis, tree::Symlinks,
};
use larder_protocol::wire::job::{JobOptions, KeyRange};
use tokio::sync::SemaphorePermit;

use crate::{
    location::{
        directory::{Entry, Location, LocationView},
        merge::{MergedEntry, find_unmarked, merge},
        metadata::written_at,
    },
    select::{
        file_list::FileList,
        filter::{Filter, Selection},
    },
    state::{ledger::LocationPair, rounds::REMOVE_SOURCES},
    task::{context::JobContext, throttle::Throttle, window::TimeWindow},
};

/// What every job over files needs, whatever its kind.
#[derive(Debug, Clone)]
pub(crate) struct Task {
    pub(crate) from: Location,
    /// The location that files are copied to or compared with.
    pub(crate) to: Option<Location>,
    pub(crate) source_use: SourceUse,
    /// Identifies the job's ledger entries, if it keeps any.
    pub(crate) ledger_pair: Option<LocationPair>,
    pub(crate) filter: Arc<Filter>,
    pub(crate) throttle: Option<Arc<Throttle>>,
    pub(crate) window: Option<TimeWindow>,
    pub(crate) file_list: Option<FileList>,
    /// Whether the files of the list start in its order.
    pub(crate) is_ordered: bool,
    /// Whether the files of the list are processed without a lookup, as [`Entry::unknown`].
    pub(crate) skips_lookups: bool,
    pub(crate) options: JobOptions,
    pub(crate) began: UnixMillis,
    pub(crate) clock: Clock,
    pub(crate) random: Arc<Random>,
}

/// What a job does to its source files, which decides how excludes apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceUse {
    /// The files are only read.
    Read,
    /// The files are copied. Files that other tools would exclude are copied too, and are counted.
    Copy,
    /// The files are removed or moved, except those that other tools would exclude or that belong
    /// to a snapshot.
    Remove,
}

impl Task {
    /// Opens a job's locations and compiles its options. The task only reads its source.
    pub(crate) fn open(context: &JobContext) -> Result<Self> {
        let JobContext { job, file_list, filesystem, seams, .. } = context;
        let (_, paths) = job.work.command_line();
        let names = paths.into_iter();
        let locations = names.map(|name| context.open(name)).collect::<Result<Vec<_>>>()?;
        let roots: Vec<String> = locations.iter().flat_map(|it| [it.name(""), it.uri()]).collect();
        let options = job.options.clone();
        let clock = filesystem.clock().clone();
        let filter = Arc::new(Filter::new(&options, job.began, &roots)?);
        let view = LocationView {
            symlinks: if options.links { Symlinks::Keep } else { Symlinks::Follow },
            filter: Some(Arc::clone(&filter)),
            began: job.began,
            hard_links: Arc::default(),
        };
        let mut locations = locations.into_iter().map(|it| it.with_view(view.clone()));
        Ok(Self {
            from: locations.next().ok_or_else(|| Error::internal("the job has no source"))?,
            to: locations.next(),
            source_use: SourceUse::Read,
            ledger_pair: None,
            filter,
            throttle: Throttle::from_options(&options, &clock)?,
            window: options.window.as_deref().map(str::parse).transpose()?,
            file_list: file_list.clone(),
            is_ordered: false,
            skips_lookups: false,
            options,
            began: job.began,
            clock,
            random: Arc::clone(&seams.random),
        })
    }

    /// Returns the destination of a job that has two locations.
    pub(crate) fn destination(&self) -> Result<&Location> {
        self.to.as_ref().ok_or_else(|| Error::internal("the job has no destination"))
    }

    /// Streams the merged entries of a range. `listed` holds the source files if they are already
    /// known.
    pub(crate) fn items(
        &self,
        range: &KeyRange,
        listed: Option<Vec<Entry>>,
    ) -> BoxStream<'static, Result<MergedEntry>> {
        let KeyRange { after, end, round, .. } = range;
        let entries = |location: &Location| {
            let Some(file_list) = &self.file_list else {
                return location.entries(after, end.clone());
            };
            let location = location.clone();
            let keys = file_list.between(after, end.as_deref()).to_vec();
            if self.skips_lookups {
                return stream::iter(keys).map(|key| Ok(Entry::unknown(key))).boxed();
            }
            let found = stream::once(async move { location.look_up(keys).await });
            found.map_ok(|(entries, _)| stream::iter(entries).map(Ok)).try_flatten().boxed()
        };
        let from = match listed {
            Some(listed) => stream::iter(listed).map(Ok).boxed(),
            None if *round == REMOVE_SOURCES => entries(&self.from.keeping_links()),
            None => entries(&self.from),
        };
        if self.is_ordered {
            let alone = |entry| MergedEntry { from: Some(entry), ..MergedEntry::default() };
            return from.map_ok(alone).boxed();
        }
        let to = self.to.as_ref().map_or_else(|| stream::empty().boxed(), entries);
        let items = merge(from, to, end.clone());
        if self.to.is_some() && self.file_list.is_none() && self.from.lists_all_markers() {
            return items.map_ok(find_unmarked(after.clone())).boxed();
        }
        items
    }

    /// Returns the path that patterns are matched against. A single-file job has an empty key, so
    /// its file name is used.
    pub(crate) fn filter_path(&self, key: &str) -> String {
        match key {
            "" => self.from.name("").rsplit('/').next().unwrap_or_default().to_owned(),
            key => key.to_owned(),
        }
    }

    /// Applies the job's filters to a file.
    pub(crate) fn select(&self, entry: &Entry) -> Selection {
        self.filter.select(&self.filter_path(&entry.key), Some(&entry.status))
    }

    /// Returns whether the job processes this source file.
    pub(crate) fn includes(&self, entry: &Entry) -> bool {
        match self.source_use {
            SourceUse::Remove => self.select(entry) == Selection::Selected,
            SourceUse::Read | SourceUse::Copy => self.select(entry) != Selection::Excluded,
        }
    }

    /// Whether the job has filters of any kind.
    pub(crate) fn has_filters(&self) -> bool {
        let JobOptions { include, exclude, sample, .. } = &self.options;
        let has_patterns = !include.is_empty() || !exclude.is_empty();
        has_patterns || sample.is_some() || self.file_list.is_some() || self.filters_by_metadata()
    }

    /// Returns whether files are selected by size or age, which may have changed since listing.
    pub(crate) fn filters_by_metadata(&self) -> bool {
        let JobOptions { min_size, max_size, min_age_seconds, max_age_seconds, .. } = self.options;
        min_size.or(max_size).or(min_age_seconds).or(max_age_seconds).is_some()
    }

    /// Returns whether a file in `location` was written after the job started.
    pub(crate) fn is_recent(&self, location: &Location, status: &FileStatus) -> bool {
        written_at(status) > self.began && !location.view().hard_links.contains(status)
    }

    /// Acquires a throttle permit, to be held while a file's data is transferred.
    pub(crate) async fn acquire_permit(&self) -> Option<SemaphorePermit<'_>> {
        Some(self.throttle.as_ref()?.acquire(0).await)
    }

    /// Applies the job's bandwidth limit to a file or part.
    pub(crate) fn throttled(&self, file: FetchReply) -> FetchReply {
        match &self.throttle {
            Some(throttle) => throttle.limit(file),
            None => file,
        }
    }
}

/// Counts a source file's bytes as the job's progress while they are read. `start` is the offset of
/// the first.
pub(crate) fn counted(file: FetchReply, start: u64) -> FetchReply {
    let record = TransferProgress::current().chunk_recorder(start);
    FetchReply { body: file.body.inspect_ok(record).boxed(), ..file }
}
