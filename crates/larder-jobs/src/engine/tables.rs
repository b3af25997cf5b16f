// SPDX-License-Identifier: Apache-2.0
//! The steps before and after the load of a table: resolving it to a file list, and evicting the
//! files that a schedule's previous run loaded and that are no longer live.

use std::{collections::HashSet, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use larder_client::message::FreeRequest;
use larder_core::Result;
use larder_protocol::wire::job::{Job, JobKind, JobOptions};
use larder_tables::TableReader;

use crate::{
    engine::{scheduler::Scheduler, start::JobSpec},
    kinds::load_table::{self, ResolvedTable},
    task::context::user,
};

/// Files that are evicted at once.
const EVICTIONS_MAX: usize = 8;

impl Scheduler {
    /// Turns the load of a table into the load of its files. Other jobs are returned unchanged.
    pub(crate) async fn resolve_table(&self, uid: u32, spec: JobSpec) -> Result<JobSpec> {
        let (JobKind::Load { path }, Some(table)) = (&spec.work, &spec.options.table) else {
            return Ok(spec);
        };
        let reader = TableReader::new(Arc::clone(&self.filesystem), user(uid));
        let pins = (!spec.options.is_dry_run).then_some(&*self.pins);
        let ResolvedTable { directory, options, keys } =
            load_table::resolve(&reader, pins, path, table, &spec.options).await?;
        let options = JobOptions { table: Some(options.into()), ..spec.options };
        Ok(JobSpec { work: JobKind::Load { path: directory }, options, files: Some(keys), ..spec })
    }

    /// Evicts the files that were in the previous run of a scheduled table load, but not in `job`.
    pub(crate) async fn evict_dead_files(&self, job: &Job) -> Result<()> {
        let (JobKind::Load { path: directory }, Some(_)) = (&job.work, &job.options.table) else {
            return Ok(());
        };
        let is_earlier = |other: &Job| other.schedule == job.schedule && other.began < job.began;
        let earlier = self.registry.filter_map(|it| is_earlier(&it.job).then(|| it.job.clone()));
        let Some(previous) = earlier.iter().max_by_key(|it| it.began) else { return Ok(()) };
        let Some((before, now)) = self.file_list(previous).await?.zip(self.file_list(job).await?)
        else {
            return Ok(());
        };
        let live: HashSet<&String> = now.keys.iter().collect();
        let dead = before.keys.iter().filter(|key| !live.contains(key));
        let dead: Vec<String> = dead.map(|key| load_table::path_of(directory, key)).collect();
        let caller = &user(job.uid);
        let evict = |path: String| async move {
            let request = FreeRequest { path: self.filesystem.resolve(&path)?, recursive: false };
            self.filesystem.free(caller, request).await.map(drop)
        };
        stream::iter(dead).map(evict).buffer_unordered(EVICTIONS_MAX).try_collect().await
    }
}
