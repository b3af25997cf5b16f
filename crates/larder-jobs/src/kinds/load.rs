// SPDX-License-Identifier: Apache-2.0
//! `larder load`: reads files into the cache. After the loss of a node, a second round loads what
//! is missing. If data may have been lost or evicted, a last round counts what is not cached.
//!
//! The files of an explicit list are loaded in its order, and without a lookup unless an option
//! needs their sizes or times beforehand.
//!
//! Each file is processed once for every zone that the job covers. It counts as one file, while
//! the bytes that are fetched or not kept add up over the zones.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use larder_async_trait::async_trait;
use larder_client::{
    Filesystem, Grant,
    dataset::RoomRequest,
    message::{LoadPart, LoadReply, LoadRequest, StatRequest},
    zone::Zone,
};
use larder_core::{ByteRange, ByteSize, Error, ErrorKind, FileStatus, Path, Result, UnixMillis};
use larder_protocol::wire::job::{JobCounters, JobError, JobOptions, JobReport};

use crate::{
    kinds::{
        kind::{FileWork, Kind, Properties, Work, reject_copy_options},
        load_table::{self, TableLoader},
    },
    location::directory::Entry,
    state::{
        range_table::{Coverage, RangeTable},
        rounds::{COUNT_UNCACHED, FIRST, SECOND},
    },
    task::{
        context::{JobContext, caller},
        dry_run::RequestEstimate,
        file_task::Task,
        step::{Step, StepOutcome, count_processed},
        throttle::Throttle,
    },
    zones,
};

/// Minimum and maximum part size for loading a file.
const PART_MIN: u64 = 1 << 20;
const PART_MAX: u64 = 16 << 20;
/// Ranges of one file that are loaded at once, without a bandwidth limit.
const CONCURRENT_RANGES: usize = 4;
/// A load of fewer files may leave a node without a range.
const FEW_FILES: u64 = 10_000;
const TOO_LARGE: &str = "of files do not fit in";

pub(super) struct Load {
    pub(super) path: String,
}

pub(super) struct Loader {
    pub(super) task: Task,
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) caller: Grant,
    path: Path,
    /// The cache space at the job's start. `None` if this process started later.
    room: Option<(u64, String)>,
    began: UnixMillis,
}

#[async_trait]
impl Kind for Load {
    fn properties(&self) -> Properties {
        Properties {
            needs_mounts: true,
            is_cache_only: true,
            keeps_list_order: true,
            ..Properties::default()
        }
    }

    fn check_options(&self, options: &JobOptions, files: Option<&[String]>) -> Result<()> {
        options.table.iter().try_for_each(|_| load_table::check_options(options, files))?;
        reject_copy_options(options)
    }

    async fn validate(&self, context: &JobContext) -> Result<()> {
        context.filesystem.mount(&context.filesystem.resolve(&self.path)?.mount).map(drop)
    }

    fn open(&self, context: &JobContext) -> Result<Work> {
        let task = Task::open(context)?;
        let is_ordered = task.file_list.as_ref().is_some_and(|list| !list.is_one_file());
        let JobOptions { is_dry_run, is_metadata_only, .. } = task.options;
        let needs_metadata =
            is_dry_run || is_metadata_only || task.throttle.is_some() || task.filters_by_metadata();
        let skips_lookups = is_ordered && !needs_metadata;
        // After a restart the node may not have met its peers yet.
        let clock = context.filesystem.clock();
        let is_new = clock.now().since(context.job.began) < clock.elapsed();
        let mut loader = Loader {
            task: Task {
                from: task.from.with_cached_metadata(),
                is_ordered,
                skips_lookups,
                ..task
            },
            filesystem: Arc::clone(&context.filesystem),
            caller: caller(&context.job),
            path: context.filesystem.resolve(&self.path)?,
            room: None,
            began: context.job.began,
        };
        loader.room = loader.current_room().filter(|_| is_new && !is_dry_run && !is_metadata_only);
        Ok(Work::PerFile(
            match context.job.options.table.as_ref().and_then(|it| it.snapshot.as_ref()) {
                Some(snapshot) => Box::new(TableLoader::new(loader, snapshot)),
                None => Box::new(loader),
            },
        ))
    }

    fn is_reported_mistake(&self, report: &JobReport) -> bool {
        report.job.schedule.is_none()
            && report.why.as_ref().is_some_and(|it| it.why.contains(TOO_LARGE))
    }

    fn counters(&self, table: &RangeTable) -> JobCounters {
        let mut counters = table.totals(FIRST).counters;
        let JobCounters { fetched_bytes, errors, .. } = table.totals(SECOND).counters;
        counters.fetched_bytes += fetched_bytes;
        errors
            .into_iter()
            .filter(|it| it.kind != ErrorKind::NotFound)
            .for_each(|it| counters.fail(it));
        // 0.3.0 counts in the second round.
        let is_complete = |round: &u8| table.coverage(*round, true) == Coverage::End;
        if let Some(last) = [COUNT_UNCACHED, SECOND].into_iter().find(is_complete) {
            counters.not_kept_bytes = table.totals(last).counters.not_kept_bytes;
        }
        counters
    }
}

#[async_trait]
impl FileWork for Loader {
    fn task(&self) -> &Task {
        &self.task
    }

    async fn process(&self, file: &Entry, step: Step<'_>) -> StepOutcome {
        // The marker of the job's own directory has no content, and the job's path does not name it
        // unless that path ends with a slash.
        if file.key.is_empty() && file.is_marker() {
            return self.conclude(file, step, Ok(count_processed(0)));
        }
        let result = async { self.run(self.task.from.path(&file.key)?, file, step.round).await };
        self.conclude(file, step, result.await)
    }

    fn round_blocker(&self, _round: u8, table: &RangeTable) -> Option<JobError> {
        check_room(table.totals(FIRST).bytes, self.room.as_ref())
            .err()
            .map(|it| JobError::new("", &it))
    }

    fn needs_round(&self, round: u8, first: &JobCounters) -> bool {
        // A node that takes no range reports no evictions, and its part of the room may overflow.
        let is_tight = || self.current_room().is_some_and(|(room, _)| first.bytes > room / 4);
        let is_needed = match round {
            SECOND => first.ranges_after_loss > 0,
            COUNT_UNCACHED if first.ranges_after_loss + first.evicted_pages > 0 => true,
            COUNT_UNCACHED => first.files < FEW_FILES && is_tight(),
            _ => false,
        };
        is_needed && !self.task.options.is_metadata_only && !self.task.options.is_dry_run
    }
}

impl Loader {
    /// Returns the most that the smallest zone can keep, and what limits that.
    fn current_room(&self) -> Option<(u64, String)> {
        let key = self.task.options.share.as_deref();
        let is_everywhere = self.task.options.is_everywhere;
        let request = RoomRequest { path: &self.path, key, pins: false, is_everywhere, zone: None };
        let zones = self.zones(&self.path);
        zones.iter().filter_map(|zone| zones::room_in(&self.filesystem, zone, request)).min()
    }

    /// Returns the zones that the file at `path` is loaded into.
    pub(super) fn zones(&self, path: &Path) -> Vec<Zone> {
        zones::covered(&self.filesystem, &path.mount, &self.task.options.zones)
    }

    /// Processes the file at `path` in one round.
    pub(super) async fn run(&self, path: Path, file: &Entry, round: u8) -> Result<JobCounters> {
        if self.task.options.is_metadata_only {
            // The listing has cached it.
            return Ok(count_processed(file.status.length));
        }
        let zones = self.zones(&path);
        sum_zones(join_all(zones.iter().map(|zone| self.run_in(zone, &path, file, round))).await)
    }

    async fn run_in(
        &self,
        zone: &Zone,
        path: &Path,
        file: &Entry,
        round: u8,
    ) -> Result<JobCounters> {
        if self.task.options.is_dry_run {
            self.estimate(zone, path, file).await
        } else if round == COUNT_UNCACHED {
            let not_kept_bytes = self.uncached_bytes(zone, path, file).await?;
            Ok(JobCounters { not_kept_bytes, ..JobCounters::default() })
        } else if zone.is_reachable() {
            self.load(zone, path, file).await.map(count_loaded)
        } else {
            Ok(count_unreachable(self.status(path, file).await?.length))
        }
    }

    pub(super) fn conclude(
        &self,
        file: &Entry,
        step: Step<'_>,
        result: Result<JobCounters>,
    ) -> StepOutcome {
        let mut outcome = self.task.conclude(file, step, result);
        if let Some(line) = outcome.line.as_mut().filter(|_| self.task.skips_lookups) {
            line.length = outcome.counters.bytes;
        }
        outcome
    }

    async fn load(&self, zone: &Zone, path: &Path, file: &Entry) -> Result<LoadReply> {
        let Self { task, filesystem, caller, .. } = self;
        task.options.share.iter().for_each(|key| filesystem.charge(path.clone(), key));
        let whole = self.request(zone, path);
        match &task.throttle {
            None => {
                filesystem
                    .load(caller, LoadRequest { revalidates: task.skips_lookups, ..whole })
                    .await
            }
            Some(throttle) if file.status.length <= part_length(throttle) => {
                let _permit = throttle.acquire(file.status.length).await;
                let reply = filesystem.load(caller, whole).await?;
                throttle.spend(reply.fetched_bytes).await;
                Ok(reply)
            }
            Some(_) => {
                // The listed metadata may be outdated, so stat the file again.
                let request = StatRequest { now: true, ..StatRequest::new(path.clone()) };
                let status = filesystem.stat(caller, request).await?.status;
                self.load_ranges(zone, path, &status, vec![ByteRange::new(0, status.length)]).await
            }
        }
    }

    /// Loads ranges of one version of a file, within the bandwidth limit.
    pub(super) async fn load_ranges(
        &self,
        zone: &Zone,
        path: &Path,
        status: &FileStatus,
        ranges: Vec<ByteRange>,
    ) -> Result<LoadReply> {
        let Self { task, filesystem, caller, .. } = self;
        let load = |range| {
            task.options.share.iter().for_each(|key| filesystem.charge(path.clone(), key));
            let part = Some(LoadPart { status: status.clone(), range });
            filesystem.load(caller, LoadRequest { part, ..self.request(zone, path) })
        };
        let mut sum = LoadReply::default();
        let Some(throttle) = &task.throttle else {
            let mut replies = stream::iter(ranges).map(load).buffer_unordered(CONCURRENT_RANGES);
            while let Some(reply) = replies.try_next().await? {
                sum += reply;
            }
            return Ok(sum);
        };
        let most = part_length(throttle);
        let _permit = throttle.acquire(most.min(status.length)).await;
        for ByteRange { start, end } in ranges {
            for start in (start..end).step_by(most as usize) {
                let reply = load(ByteRange::new(start, end.min(start + most))).await?;
                throttle.spend(reply.fetched_bytes).await;
                sum += reply;
            }
        }
        Ok(sum)
    }

    async fn estimate(&self, zone: &Zone, path: &Path, file: &Entry) -> Result<JobCounters> {
        let fetched_bytes = self.uncached_bytes(zone, path, file).await?;
        let requests = match fetched_bytes {
            0 => RequestEstimate::default(),
            bytes => RequestEstimate::read(bytes),
        };
        Ok(JobCounters { fetched_bytes, ..self.task.estimate(file, &requests) })
    }

    /// Returns how many bytes of a file a zone has not cached.
    async fn uncached_bytes(&self, zone: &Zone, path: &Path, file: &Entry) -> Result<u64> {
        let status = self.status(path, file).await?;
        if status.modified > self.began && !self.task.options.is_dry_run {
            // The load may not have seen this version.
            return Ok(0);
        }
        let admin = self.filesystem.admin();
        let JobOptions { is_everywhere, is_dry_run, .. } = self.task.options;
        // A dry run estimates the traffic of the store, which the replicas don't add to.
        let cached = match is_everywhere && !is_dry_run {
            true => admin.cached_bytes_everywhere(path, &status, zone.remote_name()).await?,
            false => admin.cached_bytes(path, &status, zone.remote_name()).await?,
        };
        Ok(status.length.saturating_sub(cached))
    }

    /// Returns the metadata of a file, and looks it up if the job has not.
    async fn status(&self, path: &Path, file: &Entry) -> Result<FileStatus> {
        if !self.task.skips_lookups {
            return Ok(file.status.clone());
        }
        Ok(self.filesystem.stat(&self.caller, StatRequest::new(path.clone())).await?.status)
    }

    fn request(&self, zone: &Zone, path: &Path) -> LoadRequest {
        LoadRequest {
            zone: zone.remote_name().map(str::to_owned),
            is_everywhere: self.task.options.is_everywhere,
            ..LoadRequest::whole(path.clone())
        }
    }
}

/// Adds up the results of one file in each zone. The file and its length count once.
pub(super) fn sum_zones(results: Vec<Result<JobCounters>>) -> Result<JobCounters> {
    results.into_iter().try_fold(JobCounters::default(), |mut sum, counters| {
        let counters = counters?;
        (sum.files, sum.bytes) = (0, 0);
        sum.add(&counters);
        Ok(sum)
    })
}

/// Returns the counters for `length` bytes of a file that an unreachable zone has missed.
pub(super) fn count_unreachable(length: u64) -> JobCounters {
    JobCounters { not_kept_bytes: length, ..count_processed(length) }
}

pub(super) fn count_loaded(
    LoadReply { length, fetched_bytes, not_kept_bytes }: LoadReply,
) -> JobCounters {
    let uncacheable_bytes = if (fetched_bytes, not_kept_bytes) == (0, length) { length } else { 0 };
    JobCounters { fetched_bytes, not_kept_bytes, uncacheable_bytes, ..count_processed(length) }
}

fn part_length(throttle: &Throttle) -> u64 {
    throttle.bytes_per_second.clamp(PART_MIN, PART_MAX) / PART_MIN * PART_MIN
}

/// Fails if `bytes` exceed the room for a load.
pub(crate) fn check_room(bytes: u64, room: Option<&(u64, String)>) -> Result<()> {
    let Some((room, limit)) = room.filter(|(room, _)| bytes > *room) else { return Ok(()) };
    let bytes = ByteSize(bytes);
    let room = ByteSize(*room);
    Err(Error::internal(format!("{bytes} {TOO_LARGE} {limit}, {room}; load fewer, or make room")))
}
