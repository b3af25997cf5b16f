// SPDX-License-Identifier: Apache-2.0
//! Starts jobs, either on request or to retry the failures of an earlier job.

use larder_client::UploadScope;
use larder_core::{Clock, Error, Path, Result, UnixMillis};
use larder_protocol::wire::job::{
    CompareSpec, CopySpec, Job, JobKind, JobOptions, JobReport, JobState, JobUpdate, StateChange,
};

use crate::{
    engine::{jobs::Jobs, scheduler::Scheduler},
    kinds::{
        self,
        kind::{Properties, RetryScope},
    },
    location::directory::is_local,
    safety::{history::refuse_incomplete_source, whole_mount::refuse_whole_mount},
    select::{file_list::FileList, filter::Filter},
    state::rounds::{REVISION, ZONE_REVISION},
    task::{throttle::Throttle, window::TimeWindow},
    zones,
};

/// The alphabet of job ids, without easily confused characters.
const LETTERS: &[u8] = b"abcdefghjkmnpqrstuvwxyz23456789";
const ID_LENGTH: usize = 6;

/// The specification of a job to start.
#[derive(Debug, Clone)]
pub struct JobSpec {
    /// The operation to perform.
    pub work: JobKind,
    /// The job's options.
    pub options: JobOptions,
    /// Restricts the job to these keys, relative to its directory.
    pub files: Option<Vec<String>>,
    /// Whether `files` may also hold full paths, and paths that start with `./` or `/`.
    pub has_full_paths: bool,
    /// Whether to remove extra files even if the source is a snapshot that may lack files.
    pub trusts_history: bool,
    /// Whether the job may remove or move the files of a whole mount.
    pub is_confirmed: bool,
    /// Whether to record a per-file report.
    pub reports_files: bool,
}

impl JobSpec {
    /// Creates a spec with default options.
    pub fn new(work: JobKind) -> Self {
        Self {
            work,
            options: JobOptions::default(),
            files: None,
            has_full_paths: false,
            trusts_history: false,
            is_confirmed: false,
            reports_files: false,
        }
    }

    /// Ends the path of each directory with a slash, so that a job does the same however its paths
    /// were written. Only a load, an eviction and a job for a single file can name a file.
    fn with_directory_paths(mut self) -> Self {
        let is_one_file = matches!(self.files.as_deref(), Some([key]) if key.is_empty());
        let directories = match &mut self.work {
            _ if is_one_file => Vec::new(),
            JobKind::Load { .. } | JobKind::Free { .. } | JobKind::Leave => Vec::new(),
            JobKind::Copy(CopySpec { from, to, .. })
            | JobKind::Verify(CompareSpec { from, to, .. }) => vec![from, to],
            JobKind::Scan { path }
            | JobKind::Check { path }
            | JobKind::Remove { path }
            | JobKind::Snapshot { path, .. } => vec![path],
        };
        directories.into_iter().filter(|it| !it.ends_with('/')).for_each(|it| it.push('/'));
        self
    }

    /// Makes a move preserve symbolic links, which it would destroy by following them. The option
    /// is stored with the job, so a move that 0.5.0 has started resumes as it began.
    fn with_implied_options(mut self) -> Self {
        self.options.links |= matches!(self.work, JobKind::Copy(CopySpec { moves: true, .. }));
        self
    }

    /// Validates the spec as far as possible without contacting a store.
    ///
    /// Fails with `Invalid`, with a one-line message.
    pub fn validate(&self) -> Result<()> {
        let Self { work, options, files, .. } = self;
        Filter::new(options, UnixMillis(0), &[])?;
        Throttle::from_options(options, &Clock::system())?;
        options.window.as_deref().map(str::parse::<TimeWindow>).transpose()?;
        if options.table.is_some() && !matches!(work, JobKind::Load { .. }) {
            return Err(Error::invalid("--table only applies to load"));
        }
        if options.allows_unchecked && !matches!(work, JobKind::Scan { .. }) {
            return Err(Error::invalid("--allow-unchecked only applies to verify with one path"));
        }
        if options.is_metadata_only
            && (options.table.is_some() || !matches!(work, JobKind::Load { .. }))
        {
            return Err(Error::invalid("only a load without --table can be limited to metadata"));
        }
        if (options.pin_seconds.is_some() || options.share.is_some())
            && !matches!(work, JobKind::Load { .. })
        {
            return Err(Error::invalid("--pin and --as only apply to load"));
        }
        if !options.zones.is_empty()
            && (options.is_metadata_only || !matches!(work, JobKind::Load { .. }))
        {
            return Err(Error::invalid("--zone only applies to a load without --metadata"));
        }
        if options.is_everywhere
            && (options.is_metadata_only || !matches!(work, JobKind::Load { .. }))
        {
            return Err(Error::invalid("--everywhere only applies to a load without --metadata"));
        }
        kinds::of(work).check_options(options, files.as_deref())
    }
}

impl Jobs {
    /// Starts a job. It is persisted before this returns.
    ///
    /// Fails with a one-line message if the job cannot run at all.
    pub async fn start(&self, uid: u32, spec: JobSpec) -> Result<JobReport> {
        // Users load a directory again because it has changed, which no rule may hide from a node.
        if let JobKind::Load { path } = &spec.work
            && let Ok(path) = path.parse()
            && spec.files.is_none()
            && !spec.options.is_dry_run
        {
            self.0.pins.renew_freshness(&path).await?;
        }
        self.start_for(uid, spec, None).await
    }

    /// Returns the job that removes this node from its cluster, starting it if necessary.
    pub async fn leave(&self, uid: u32) -> Result<JobReport> {
        let is_leaving = |report: &JobReport| {
            let job = &report.job;
            job.work == JobKind::Leave && job.node == self.0.id && !report.state.has_ended()
        };
        match self.reports().into_iter().find(is_leaving) {
            Some(report) => Ok(report),
            None => self.start(uid, JobSpec::new(JobKind::Leave)).await,
        }
    }

    pub(crate) async fn start_for(
        &self,
        uid: u32,
        spec: JobSpec,
        schedule: Option<String>,
    ) -> Result<JobReport> {
        let spec = spec.with_directory_paths().with_implied_options();
        spec.validate()?;
        let is_confirmed = spec.is_confirmed;
        let scheduler = &self.0;
        scheduler.discover(&spec.work).await?;
        super::inner_mounts::refuse_inner_mounts(&scheduler.filesystem, &spec)?;
        let revision = Some(if scheduler.check_zones(&spec)? { ZONE_REVISION } else { REVISION });
        let spec = scheduler.resolve_full_paths(uid, spec).await?;
        let JobSpec { work, options, files, reports_files: names_files, trusts_history, .. } =
            scheduler.resolve_table(uid, spec).await?;
        let kind = kinds::of(&work);
        let Properties { keeps_list_order, .. } = kind.properties();
        let order = if keeps_list_order { FileList::in_given_order } else { FileList::sorted };
        let file_list = files.map(order).transpose()?;
        let (places, is_alone) = scheduler.resolve_mounts(&work, &options)?;
        let named_files = file_list.as_ref().map(|it| it.keys.len() as u64);
        // A per-file report is stored on one node only.
        let is_local = is_alone || names_files || options.is_metadata_only;
        let is_shared =
            |list: &&FileList| !is_local && list.keys.len() > 1 && scheduler.peers.get().is_some();
        let named_files_digest = file_list.as_ref().filter(is_shared).map(FileList::digest);
        let mut job = Job {
            id: scheduler.new_job_id(),
            is_local: is_local || (file_list.is_some() && named_files_digest.is_none()),
            places,
            work,
            uid,
            began: scheduler.clock().now(),
            node: scheduler.id,
            names_files,
            options: JobOptions { named_files, named_files_digest, revision, ..options },
            schedule,
            voters: Vec::new(),
        };
        if kinds::needs_lease(&job) {
            job.voters = scheduler.choose_voters();
        }
        scheduler.check_no_cycle(&job).await?;
        let context = scheduler.context(&job);
        kind.open(&context)?;
        kind.validate(&context).await?;
        if !is_confirmed {
            refuse_whole_mount(&context)?;
        }
        if !trusts_history {
            refuse_incomplete_source(&context).await?;
        }
        self.prepare_load(&job).await?;
        self.record(job, file_list).await
    }

    /// Persists a validated job, and hands it to the scheduler.
    async fn record(&self, job: Job, file_list: Option<FileList>) -> Result<JobReport> {
        let scheduler = &self.0;
        let is_cache_only = kinds::of(&job.work).properties().is_cache_only;
        let id = job.id.clone();
        if let Some(file_list) = file_list {
            let id = id.clone();
            scheduler.store.unblock(move |store| store.write_file_list(&id, &file_list)).await?;
        }
        let at = job.began;
        let state = JobState::Running;
        let state_change = StateChange { number: 0, at, state, ending: None, why: None };
        let update = JobUpdate { job, state_change, ranges: Vec::new() };
        let persisted = update.clone();
        match scheduler.store.unblock(move |store| store.write(&persisted)).await {
            // A cache-only job can run without being persisted, because it leaves nothing that must
            // be completed after a restart.
            Err(error) if is_cache_only => {
                tracing::warn!(
                    %error,
                    "failed to persist job; it will not resume after a restart"
                );
            }
            persisted => persisted?,
        }
        scheduler.log_scheduled(&update.job);
        scheduler.registry.add(update);
        self.report(&id)
    }

    /// Starts a job that retries the failed files of job `id`. If some failures were not recorded
    /// by name, or other work remains, the new job goes through all files again and skips those
    /// that are up to date.
    ///
    /// Fails with `Invalid` if the job has not finished, no file failed, or only another node can
    /// run it.
    pub async fn retry(&self, uid: u32, id: &str, names_files: bool) -> Result<JobReport> {
        let scheduler = &self.0;
        let report = self.report(id)?;
        let job = &report.job;
        let id = &report.job.id;
        if !report.state.has_ended() {
            return Err(Error::invalid(format!("job {id} has not ended; wait for it, or stop it")));
        }
        if report.counters.failed_files == 0 {
            return Err(Error::invalid(format!("job {id} has no failed files")));
        }
        if let RetryScope::Nothing(remedy) = kinds::of(&job.work).properties().retry {
            return Err(Error::invalid(format!("job {id} can't be retried; {remedy}")));
        }
        if !scheduler.can_run(job) {
            return Err(Error::invalid(format!("retry on node {}, which ran job {id}", job.node)));
        }
        scheduler.check_mounts(job)?;
        let options = options_for_retry(job, scheduler.clock().now());
        let (files, options) = match failed_keys(&report) {
            // A table is resolved again, because its snapshot may have expired.
            _ if options.table.is_some() => (None, options),
            None => {
                (scheduler.file_list(job).await?.map(|file_list| file_list.keys.to_vec()), options)
            }
            // The failed files were already sampled.
            failed => (failed, JobOptions { sample: None, ..options }),
        };
        let spec = JobSpec {
            options,
            files,
            reports_files: names_files,
            // The first job would not have started otherwise.
            is_confirmed: true,
            ..JobSpec::new(job.work.clone())
        };
        self.start(uid, spec).await
    }
}

/// Returns the keys of the failed files, or `None` if retrying only those is not enough.
fn failed_keys(JobReport { job, state, counters, .. }: &JobReport) -> Option<Vec<String>> {
    if kinds::of(&job.work).properties().retry == RetryScope::Everything {
        return None;
    }
    let (_, paths) = job.work.command_line();
    let from = *paths.first()?;
    if *state != JobState::Done || counters.errors.len() as u64 != counters.failed_files {
        return None;
    }
    let directory = format!("{}/", from.strip_suffix('/').unwrap_or(from));
    counters.errors.iter().map(|it| it.path.strip_prefix(&directory).map(str::to_owned)).collect()
}

/// Shifts a job's age filters so that they select the same files now. A retried removal must not
/// remove files written since the original job started.
fn options_for_retry(job: &Job, now: UnixMillis) -> JobOptions {
    let older = |age: u64| age.saturating_add(now.since(job.began).as_secs());
    let spares_new = kinds::of(&job.work).properties().retry == RetryScope::FailedOldFiles;
    let least = job.options.min_age_seconds.or(spares_new.then_some(0));
    let max_age_seconds = job.options.max_age_seconds.map(|age| older(age).saturating_add(1));
    let pin_seconds = job.options.pin_seconds.filter(|_| job.options.table.is_some());
    let min_age_seconds = least.map(older);
    JobOptions { min_age_seconds, max_age_seconds, pin_seconds, ..job.options.clone() }
}

impl Scheduler {
    /// Mounts any snapshot that the job reads, since this node may not have mounted it yet. Also
    /// has the files uploaded that FUSE mounts have queued where the job works.
    pub(crate) async fn discover(&self, work: &JobKind) -> Result<()> {
        let (_, locations) = work.command_line();
        for location in locations {
            if !is_local(location) {
                let Path { mount, key } = &self.filesystem.path_of(location).await?;
                self.filesystem.recall(None, UploadScope::Mount(mount)).await?;
                self.filesystem.recall(None, UploadScope::Prefix(mount, key.as_str())).await?;
            }
        }
        Ok(())
    }

    /// Rejects a load into an unknown zone. Returns whether the job is a load that involves zones.
    fn check_zones(&self, JobSpec { work, options, .. }: &JobSpec) -> Result<bool> {
        let JobKind::Load { path } = work else { return Ok(false) };
        let mount = self.filesystem.resolve(path)?.mount;
        zones::check_known(&self.filesystem, &mount, &options.zones)?;
        Ok(!options.zones.is_empty() || self.filesystem.admin().zones(&mount).len() > 1)
    }

    fn new_job_id(&self) -> String {
        loop {
            let letter = |_| {
                let at = self.seams.random.below(LETTERS.len() as u64);
                char::from(LETTERS[usize::try_from(at).unwrap_or(0)])
            };
            let name: String = (0..ID_LENGTH).map(letter).collect();
            if self.registry.with_job(&name, |_| ()).is_none() {
                return name;
            }
        }
    }
}
