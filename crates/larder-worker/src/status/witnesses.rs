// SPDX-License-Identifier: Apache-2.0
//! Confirms that a name is a directory by a *witness*, a file below it, instead of by a listing of
//! its parent. A listing costs as much as a dozen requests for files, and a program that knows its
//! paths needs nothing else of it.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, FixedCache, Key, Path, StoreKind, path::directories};
use larder_meta::{MetaStore, MetadataEntry};
use larder_protocol::wire::{
    message::{CacheOutcome, StatRequest},
    service::KnownMarker,
};

use super::stat::StatResolver;
use crate::{
    foundation::Foundation,
    invalidation::Invalidator,
    listing::Lister,
    mount::{Mount, Subject},
    resources::Resources,
};

/// How many of the first entries below a name are examined.
const WITNESSES_MAX: usize = 4;
/// Maximum number of directories whose revalidations are counted.
const DIRECTORIES_MAX: usize = 16_384;
/// This many witnesses are revalidated for the subdirectories of one directory in this time. That
/// is the price of listing it, which follows.
const REVALIDATIONS_MAX: u32 = 12;
const REVALIDATION_PERIOD: Duration = Duration::from_secs(60);
/// The listing, which has fallbacks of its own, follows after this time.
const REVALIDATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves lookups of directories.
#[derive(Debug)]
pub(crate) struct DirectoryWitnesses {
    revalidations: FixedCache<Path, Revalidations, DIRECTORIES_MAX>,
    invalidator: Arc<Invalidator>,
    meta: Arc<MetaStore>,
    stats: Arc<StatResolver>,
    clock: Clock,
}

#[derive(Debug, Clone, Copy)]
struct Revalidations {
    since: Duration,
    count: u32,
}

struct WitnessFile {
    path: Path,
    known: MetadataEntry,
}

impl DirectoryWitnesses {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        stats: &Arc<StatResolver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            invalidator: Arc::clone(&foundation.invalidator),
            revalidations: FixedCache::default(),
            meta: Arc::clone(&resources.meta),
            stats: Arc::clone(stats),
            clock: resources.clock.clone(),
        })
    }

    /// Returns the age of the evidence that `name` is a directory, if there is any.
    pub(crate) async fn confirm(&self, name: &Path) -> Option<Duration> {
        let mount = self.stats.mounts.get(&name.mount).ok()?;
        if mount.record.kind != StoreKind::Objects {
            return None;
        }
        let witnesses = self.witnesses(name)?;
        if let Some(age) = witnesses.iter().find_map(|it| self.age_if_fresh(&mount, it)) {
            return Some(age);
        }
        let WitnessFile { path, known } = witnesses.into_iter().next()?;
        let now = self.clock.steady();
        // Listings do not outlast a restart, so only a witness may be able to bridge an outage.
        let has_fallback = mount.allows_stale(path.key.name(), now.since(known.checked_at));
        if !(has_fallback && mount.outage.is_ongoing(now)) {
            self.take_revalidation(name)?;
        }
        let stat = Box::pin(self.stats.handle_stat(StatRequest::new(path.clone())));
        let reply = match has_fallback {
            true => stat.await.ok()?,
            false => self.clock.timeout(REVALIDATION_TIMEOUT, stat).await?.ok()?,
        };
        if reply.outcome == CacheOutcome::StaleIfError {
            return Some(reply.age);
        }
        self.age_if_fresh(&mount, &self.witness(path)?)
    }

    /// Returns what is known of a directory's marker without a request.
    pub(crate) async fn known_marker(&self, marker: &Path, lister: &Lister) -> KnownMarker {
        self.stats.known_marker(marker, lister, &self.meta).await
    }

    /// Returns some files that were below `name` when they were last seen, the latest first.
    fn witnesses(&self, name: &Path) -> Option<Vec<WitnessFile>> {
        let path_of = |key| Path::new(name.mount.clone(), key);
        let directory = path_of(Key::new(&format!("{}/", name.key)).ok()?);
        let latest = self.invalidator.latest_files.below(&directory);
        let latest = latest.and_then(|key| self.witness(path_of(key)));
        let first = self.meta.statuses(&name.mount, directory.key.as_str(), None, WITNESSES_MAX);
        let first =
            first.ok()?.into_iter().map(|(key, known)| WitnessFile { path: path_of(key), known });
        Some(latest.into_iter().chain(first.filter(WitnessFile::is_file)).collect())
    }

    fn witness(&self, path: Path) -> Option<WitnessFile> {
        let known = self.stats.metadata.cached_metadata(&path)?;
        Some(WitnessFile { path, known }).filter(WitnessFile::is_file)
    }

    fn age_if_fresh(
        &self,
        mount: &Mount,
        WitnessFile { path, known }: &WitnessFile,
    ) -> Option<Duration> {
        let now = self.clock.steady();
        // The longer freshness of a table's files does not extend to its directories.
        let verdict = mount.verdict(Subject::File, path.key.name(), known.trusted_at(), now);
        let never_expires = verdict.lifetime? == Duration::MAX;
        Some(if never_expires { Duration::ZERO } else { now.since(known.checked_at) })
    }

    /// Counts a revalidation for the parent of `name`, unless the parent has used up its
    /// revalidations.
    fn take_revalidation(&self, name: &Path) -> Option<()> {
        let parent = Key::new(directories(name.key.as_str()).next()?).ok()?;
        let parent = Path::new(name.mount.clone(), parent);
        let now = self.clock.elapsed();
        let recent =
            self.revalidations.get(&parent).filter(|it| now < it.since + REVALIDATION_PERIOD);
        let Revalidations { since, count } =
            recent.unwrap_or(Revalidations { since: now, count: 0 });
        (count < REVALIDATIONS_MAX)
            .then(|| self.revalidations.insert(parent, Revalidations { since, count: count + 1 }))
    }
}

impl WitnessFile {
    fn is_file(&self) -> bool {
        self.known.state.status().is_some() && self.path.key.version_id().is_none()
    }
}
