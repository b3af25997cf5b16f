// SPDX-License-Identifier: Apache-2.0
//! Decides which reads and files count for a tree, and starts the runs.
//!
//! Locking: one mutex guards the trees. A read of cached data takes it only while a tree of its
//! mount is being loaded, and then for one file in sixteen.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use larder_core::{
    ByteRange, Clock, FileContent, FileStatus, Path, Predictor, StoreKind, TaskKind,
};
use larder_meta::MetaStore;
use larder_pages::PageStore;
use larder_protocol::wire::{
    batch::BatchScope, message::CacheOutcome, peer::Piece, service::ReadPermissions,
};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::task::JoinSet;

use super::{
    evidence::{FirstRead, IDLE_TIME, ReaderPath, Trees},
    run::TreeRun,
    surveys::Surveys,
};
use crate::{
    foundation::Foundation,
    listing::Lister,
    listing_cache::Walks,
    miss::Fetcher,
    mount::Mount,
    peers::PeerRouter,
    read::{ObservedRead, ReadListener},
    resident::{Loader, disks},
    resources::Resources,
    rules::RuleEngine,
};

/// With a shorter freshness, a loaded file would have to be revalidated before it is read.
const LIFETIME_MIN: Duration = Duration::from_secs(10);
/// Queries choose their files and columns, so those of tables are neither counted nor loaded.
const COLUMNAR: [&str; 2] = [".parquet", ".orc"];
/// One in this many hits is counted.
const HIT_SAMPLING: u64 = 16;
/// How many files are remembered, so that one that changes or is evicted counts only once.
const COUNTED_MAX: usize = 4_096;
/// The most bytes that a client may read from its own extents between two requests to the worker.
const UNSEEN_MAX: u64 = 4 << 20;
/// The most bytes that are loaded ahead of a scan, however large the eviction policy's window is.
const SCAN_BYTES_MAX: u64 = 512 << 20;

/// Loads the trees that programs are reading. Dropping it ends all runs.
#[derive(Debug)]
pub(crate) struct TreePrefetcher {
    shared: Arc<TreeResources>,
    progress: Cache<Path, Progress>,
    walks: Arc<Walks>,
    runs: Mutex<JoinSet<()>>,
}

/// How far a file has been read from its beginning.
#[derive(Debug, Clone, Copy, Default)]
struct Progress {
    reached: u64,
    is_counted: bool,
    last_read: Duration,
}

/// What the runs share.
#[derive(Debug)]
pub(super) struct TreeResources {
    pub(super) trees: Mutex<Trees>,
    pub(super) surveys: Surveys,
    router: Arc<PeerRouter>,
    permissions: OnceLock<Arc<dyn ReadPermissions>>,
    pub(super) rules: Arc<RuleEngine>,
    pub(super) meta: Arc<MetaStore>,
    pub(super) pages: Arc<PageStore>,
    pub(super) clock: Clock,
    pub(super) fetcher: Arc<Fetcher>,
    pub(super) lister: Arc<Lister>,
    pub(super) loader: Arc<Loader>,
}

impl TreePrefetcher {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        fetcher: &Arc<Fetcher>,
        lister: &Arc<Lister>,
        loader: &Arc<Loader>,
    ) -> Self {
        let shared = Arc::new(TreeResources {
            trees: Mutex::default(),
            surveys: Surveys::default(),
            router: Arc::clone(&foundation.router),
            permissions: OnceLock::new(),
            rules: Arc::clone(&foundation.rules),
            meta: Arc::clone(&resources.meta),
            pages: Arc::clone(&resources.pages),
            clock: resources.clock.clone(),
            fetcher: Arc::clone(fetcher),
            lister: Arc::clone(lister),
            loader: Arc::clone(loader),
        });
        let walks = Arc::clone(&resources.walks);
        Self { shared, progress: Cache::new(COUNTED_MAX), walks, runs: Mutex::default() }
    }

    /// Sets what keys may read. Only the first call has an effect.
    pub(crate) fn set_permissions(&self, permissions: Arc<dyn ReadPermissions>) {
        _ = self.shared.permissions.set(permissions);
    }

    /// Returns how many bytes a client may load ahead of a scan that is reading this file, or
    /// `None` if the file's tree is not loaded.
    pub(crate) fn room_for_scan(
        &self,
        mount: &Mount,
        path: &Path,
        status: &FileStatus,
    ) -> Option<u64> {
        let shared = &self.shared;
        let content = mount.content(&path.key, status);
        let predictor = shared.fetcher.unread.predictor(content.id, loaded_part(content.length));
        (!is_planned(predictor) && shared.allows_prefetch(mount, path)).then(|| {
            let room = shared.rules.room_of(path, disks::capacity(&shared.pages));
            (room.bytes / disks::UNREAD_DIVISOR).min(SCAN_BYTES_MAX)
        })
    }

    /// Returns whether this read makes its file count: half of it has now been read from the
    /// beginning, for the first time in a while. A header or a footer is no reason to load files.
    fn completes_file(&self, read: &ObservedRead<'_>, is_cached: bool, now: Duration) -> bool {
        let known = self.progress.get(read.path).filter(|it| now <= it.last_read + IDLE_TIME);
        let mut progress = Progress { last_read: now, ..known.unwrap_or_default() };
        let wanted = loaded_part(read.content.length).end;
        if read.range.start <= progress.reached + (wanted / 4).min(UNSEEN_MAX) {
            progress.reached = progress.reached.max(read.range.end.saturating_add(read.ahead));
        }
        let completes = !progress.is_counted && (is_cached || progress.reached >= wanted / 2);
        progress.is_counted |= completes;
        self.progress.insert(read.path.clone(), progress);
        completes
    }
}

impl ReadListener for TreePrefetcher {
    fn on_read(&self, read: ObservedRead<'_>) {
        let ObservedRead { mount, path, content, range, outcome, .. } = read;
        let shared = &self.shared;
        let unread = &self.shared.fetcher.unread;
        let is_first = matches!(outcome, CacheOutcome::Miss | CacheOutcome::Part)
            || unread.overlaps(content.id, range);
        let is_sampled = range.start == 0 && content.id.0.is_multiple_of(HIT_SAMPLING.into());
        if !(is_first || is_sampled && mount.is_loading_trees())
            || range.start >= loaded_part(content.length).end
        {
            return;
        }
        let predictor = unread.predictor(content.id, range);
        let now = shared.clock.elapsed();
        let was_prefetched = predictor == Some(Predictor::Siblings);
        if is_planned(predictor)
            || !shared.is_eligible(mount, path, content.length)
            || !self.completes_file(&read, was_prefetched || !is_first, now)
        {
            return;
        }
        let file =
            ReaderPath { reader: shared.rules.share_of(path).map(Arc::from), path: path.clone() };
        if !is_first {
            return shared.trees.lock().record_hits(&file, HIT_SAMPLING, now);
        }
        let length = loaded_part(content.length).end;
        let is_listed = self.walks.includes(path, now);
        let due = shared.trees.lock().record_read(
            &file,
            FirstRead { length, is_listed, was_prefetched },
            now,
        );
        for root in due {
            let mut runs = self.runs.lock();
            while runs.try_join_next().is_some() {}
            runs.spawn(TaskKind::TreeLoad.track(TreeRun::new(shared, mount, root, path).run()));
        }
    }
}

impl TreeResources {
    /// Returns whether a file belongs to this node's share of its trees.
    pub(super) fn is_eligible(&self, mount: &Mount, path: &Path, length: u64) -> bool {
        length > 0 && self.allows_prefetch(mount, path) && self.router.owns(mount, &path.key, 0)
    }

    /// Returns whether a file may be loaded because others of its tree are read.
    fn allows_prefetch(&self, mount: &Mount, path: &Path) -> bool {
        mount.record.kind != StoreKind::Directory
            && path.key.version_id().is_none()
            && !COLUMNAR.iter().any(|it| path.key.as_str().ends_with(it))
            && !self.rules.has_write_once_name(mount, path)
            && self.rules.lifetime(mount, path, Duration::ZERO) >= Some(LIFETIME_MIN)
            && self.rules.prefetch_setting(path) != Some(false)
    }

    /// Returns whether the policy of a reader's key allows it to read a file.
    pub(super) fn may_read(&self, reader: Option<&str>, path: &Path) -> bool {
        reader.zip(self.permissions.get()).is_none_or(|(key, it)| it.may_read(key, path))
    }

    /// Returns whether what would be loaded of a file is cached or on its way.
    pub(super) fn has(&self, content: FileContent) -> bool {
        let part = loaded_part(content.length);
        self.fetcher.fetches.covers(content.id, 0)
            || self.loader.resident_bytes(content, part) == part.end
    }
}

/// Returns whether the current reader sends batches or announces its files, and so needs no
/// guesses. `predictor` has fetched its data.
fn is_planned(predictor: Option<Predictor>) -> bool {
    BatchScope::current().is_some() || predictor == Some(Predictor::Announced)
}

/// Returns the part of a file that is loaded: its first piece. Read-ahead fetches the rest.
pub(super) fn loaded_part(length: u64) -> ByteRange {
    ByteRange::new(0, Piece::at(0, length).end)
}
