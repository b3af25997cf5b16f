// SPDX-License-Identifier: Apache-2.0
//! Chooses the data of each row from the start of the path's listing. Reads only metadata.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use larder_client::message::{ListRequest, ListStart};
use larder_control::{BenchMode, BenchPlan};
use larder_core::{Error, ErrorKind, Key, Path, Random, Result};

use super::{
    context::{RunContext, RunOptions},
    room::CacheRoom,
    sample::{Chunk, Sample, SampleBounds, SampledFile, total_bytes},
};

/// The comparison has one part in this many of the direct row's connections, data and time.
pub(super) const COMPARISON_DIVISOR: usize = 4;
/// How long a directory is searched for uncached files.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);
/// How many files are looked up in the cluster's caches at once.
const CONCURRENT_LOOKUPS: usize = 32;
/// The storage classes whose objects must be restored before they can be read.
const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// The data of each row.
pub(super) struct Plan {
    path: Path,
    file_count: u64,
    pub(super) direct: Vec<Chunk>,
    /// What is read directly once more, with fewer connections.
    pub(super) comparison: Vec<Chunk>,
    pub(super) through_cache: CachePlan,
    /// What the paths of the temporary files start with.
    pub(super) write_prefix: Option<Path>,
    skipped: BTreeMap<BenchMode, String>,
}

/// The chunks that the cold and the warm mode read, by how much of them is cached.
pub(super) enum CachePlan {
    /// It is read cold, and then warm.
    Uncached(Vec<Chunk>),
    /// It is read warm.
    Cached(Vec<Chunk>),
    /// Its gaps are loaded, and it is read warm.
    PartlyCached(Vec<Chunk>),
    Nothing,
}

/// The files found so far, by how much of them is cached.
struct Candidates {
    any: Sample,
    uncached: Sample,
    partly_cached: Sample,
    cached: Sample,
}

impl Plan {
    pub(super) async fn choose(context: &RunContext, room: &CacheRoom) -> Result<Self> {
        let RunOptions { size_bytes, readers, writes, .. } = context.options;
        let mut found = Candidates::new(SampleBounds::of_bytes(size_bytes), room.bounds);
        let path = found.search(context).await?;
        if found.any.is_empty() {
            return Err(Error::not_found(format!(
                "found no data to read at {}: it is missing, empty or archived; check it with \
                 `larder ls --long`",
                context.options.path
            )));
        }
        let mut skipped = BTreeMap::new();
        if room.bounds.is_zero() {
            skipped.insert(BenchMode::Cold, room.shortage.clone());
        } else if found.uncached.is_empty() {
            let reason =
                "found no uncached file; name another path, or evict this one with `larder free`";
            skipped.insert(BenchMode::Cold, reason.to_owned());
        }
        let through_cache = found.cache_plan(readers);
        if matches!(through_cache, CachePlan::Nothing) {
            skipped.insert(BenchMode::Warm, "found no fully cached file".to_owned());
        }
        // The rows compare best on the same files, unless few of them are uncached.
        let has_enough_uncached = found.uncached.bytes() > found.any.bytes() / 2;
        let sample = if has_enough_uncached { &found.uncached } else { &found.any };
        let direct = sample.chunks(readers);
        Ok(Self {
            file_count: sample.file_count(),
            comparison: direct.iter().step_by(COMPARISON_DIVISOR).cloned().collect(),
            direct,
            through_cache,
            write_prefix: writes.then(|| unique_prefix(&path)).transpose()?,
            path,
            skipped,
        })
    }

    pub(super) fn announcement(&self, options: &RunOptions) -> BenchPlan {
        let cold_bytes = match &self.through_cache {
            CachePlan::Uncached(chunks) => total_bytes(chunks),
            CachePlan::PartlyCached(_) | CachePlan::Cached(_) | CachePlan::Nothing => 0,
        };
        // A slow disk may keep nothing of the cold row, which is then loaded for the warm row.
        let loaded_bytes = match &self.through_cache {
            CachePlan::Uncached(chunks) | CachePlan::PartlyCached(chunks) => total_bytes(chunks),
            CachePlan::Cached(_) | CachePlan::Nothing => 0,
        };
        let sample_bytes = total_bytes(&self.direct);
        let direct_bytes = sample_bytes + total_bytes(&self.comparison);
        BenchPlan {
            path: self.path.to_string(),
            files: self.file_count,
            sample_bytes,
            fetch_bytes_max: direct_bytes + cold_bytes + loaded_bytes,
            cache_bytes_max: loaded_bytes,
            write_bytes_max: if options.writes { options.size_bytes } else { 0 },
            write_prefix: self.write_prefix.as_ref().map(Path::to_string),
            skipped: self.skipped.clone(),
        }
    }
}

impl Candidates {
    fn new(wanted: SampleBounds, room: SampleBounds) -> Self {
        Self {
            any: Sample::new(wanted),
            uncached: Sample::new(wanted.min(room)),
            partly_cached: Sample::new(wanted.min(room)),
            cached: Sample::new(wanted),
        }
    }

    /// Collects the files at the run's path. Returns that path, with a slash if it is a directory.
    async fn search(&mut self, context: &RunContext) -> Result<Path> {
        let mut path = context.options.path.clone();
        let deadline = context.filesystem.clock().elapsed() + SEARCH_TIME_MAX;
        if !path.key.is_root() && !path.key.as_str().ends_with('/') {
            match context.filesystem.bulk_stat(&context.caller, path.clone()).await {
                Ok(status) => {
                    let file = SampledFile { path: path.clone(), status };
                    self.classify(context, vec![file], deadline).await?;
                    return Ok(path);
                }
                Err(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {}
                Err(error) => return Err(error),
            }
            path.key = Key::new(&format!("{}/", path.key))?;
        }
        let mut start = ListStart::Beginning;
        loop {
            let request = ListRequest::for_directory(&path, start);
            let request = ListRequest { delimiter: None, now: true, ..request };
            let page = context.filesystem.list(&context.caller, request).await?.page;
            let readable = page.entries.iter().filter(|it| {
                !ARCHIVE_CLASSES.contains(&it.storage_class.as_deref().unwrap_or_default())
            });
            let files = Vec::from_iter(readable.map(|it| SampledFile {
                path: Path::new(path.mount.clone(), it.key.clone()),
                status: it.status.clone(),
            }));
            self.classify(context, files, deadline).await?;
            match page.next.clone().filter(|_| !self.is_done(context, deadline)) {
                Some(token) => start = ListStart::Token(token),
                None => return Ok(path),
            }
        }
    }

    async fn classify(
        &mut self,
        context: &RunContext,
        mut files: Vec<SampledFile>,
        deadline: Duration,
    ) -> Result<()> {
        files.retain(|it| it.status.length > 0);
        let admin = context.filesystem.admin();
        let lookups = stream::iter(files).map(|file| async move {
            (admin.cached_bytes(&file.path, &file.status, None).await, Arc::new(file))
        });
        let mut lookups = lookups.buffered(CONCURRENT_LOOKUPS);
        while let Some((cached_bytes, file)) = lookups.next().await {
            self.any.add(&file);
            match cached_bytes? {
                0 => self.uncached.add(&file),
                bytes if bytes < file.status.length => self.partly_cached.add(&file),
                _ => self.cached.add(&file),
            }
            if self.is_done(context, deadline) {
                break;
            }
        }
        Ok(())
    }

    fn is_done(&self, context: &RunContext, deadline: Duration) -> bool {
        let has_warm_data = !self.uncached.is_empty() || self.cached.is_full();
        let has_enough = self.any.is_full() && self.uncached.is_full() && has_warm_data;
        has_enough || context.filesystem.clock().elapsed() >= deadline
    }

    fn cache_plan(&self, readers: usize) -> CachePlan {
        if !self.uncached.is_empty() {
            CachePlan::Uncached(self.uncached.chunks(readers))
        } else if !self.cached.is_empty() {
            CachePlan::Cached(self.cached.chunks(readers))
        } else if !self.partly_cached.is_empty() {
            CachePlan::PartlyCached(self.partly_cached.chunks(readers))
        } else {
            CachePlan::Nothing
        }
    }
}

/// Returns the start of a new name in the directory `path`, or next to the file `path`.
fn unique_prefix(path: &Path) -> Result<Path> {
    let directory = path.key.as_str().trim_end_matches(|it| it != '/');
    let key = format!("{directory}.larder-bench-{:016x}-", Random::new().next());
    Ok(Path::new(path.mount.clone(), Key::new(&key)?))
}
