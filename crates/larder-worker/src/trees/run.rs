// SPDX-License-Identifier: Apache-2.0
//! The work on one tree. Each step waits until the reads justify it, so the run stops when its
//! reader does.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use futures::{FutureExt, future::OptionFuture};
use larder_core::{
    ErrorKind, FileContent, Key, MachineSize, Path, Predictor, TaskKind, Timestamp,
    background::standby, path::directories,
};
use larder_pages::LoadKind;
use larder_protocol::wire::message::{ListEntry, ListRequest, ListStart};
use tokio::task::JoinSet;

use super::{
    evidence::{IDLE_TIME, ReaderPath, Tree, Trees},
    prefetcher::{TreeResources, loaded_part},
    walk::Walk,
};
use crate::{mount::Mount, resident::disks, rules::Room};

/// The loads in flight for one tree. Each file that has come from the store allows one more, so
/// that a new owner does not flood the peers that still have its files. The maximum is that of
/// a small machine.
const CONCURRENCY_MIN: usize = 4;
const CONCURRENCY_MAX: usize = 64;
/// More loads of large files at once would only slow down the reader's own.
const BYTES_IN_FLIGHT_MAX: u64 = 256 << 20;
/// Loading ends after this many files that the store has failed to send, or the cache has not kept.
const LOSSES_MAX: u32 = 8;
/// Maximum number of loaded files that are watched for their eviction.
const WATCHED_MAX: usize = 256;
/// A directory is left out after this many files that the store has refused in it, and loading ends
/// after this many such directories.
const REFUSALS_MAX: u32 = 2;
const REFUSING_DIRECTORIES_MAX: usize = 256;

/// The run of one tree. Its steps return `None` once it must end.
pub(super) struct TreeRun {
    pub(super) shared: Arc<TreeResources>,
    pub(super) mount: Arc<Mount>,
    pub(super) root: ReaderPath,
    /// Where the cache keeps the tree's files.
    pub(super) room: Room,
    /// Whether a rule asks for prefetching, even if the store charges for what nobody reads.
    is_requested: bool,
    /// When files of the mount were last freed or purged. They must not return.
    freed_at: Timestamp,
}

/// A file to load.
pub(super) struct Wanted {
    pub(super) path: Path,
    pub(super) content: FileContent,
    /// A directory to list along with it.
    pub(super) directory: Option<Path>,
}

/// The loads that a run has started.
#[derive(Default)]
pub(super) struct Loads {
    running: JoinSet<(Wanted, Outcome)>,
    bytes_in_flight: u64,
    losses: u32,
    from_store: usize,
    /// The first loaded files, which the cache is likely to evict first.
    watched: VecDeque<FileContent>,
    /// The directories in which the store has refused files.
    refusals: Vec<Refusals>,
}

/// How many files the store has refused in one directory.
struct Refusals {
    directory: Box<str>,
    count: u32,
}

/// How the load of a file has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Cached,
    /// The file is gone, or may not be read.
    Refused,
    Lost,
}

impl TreeRun {
    /// Prepares the run for `root`, under the rules of a file that was just `read` there.
    pub(super) fn new(
        shared: &Arc<TreeResources>,
        mount: &Arc<Mount>,
        root: ReaderPath,
        read: &Path,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            mount: Arc::clone(mount),
            root,
            room: shared.rules.room_of(read, disks::capacity(&shared.pages)),
            is_requested: shared.rules.prefetch_setting(read) == Some(true),
            freed_at: mount.freed_at(),
        }
    }

    /// Serves the reader until it has been idle for a while. So it starts no other run.
    pub(super) async fn run(self) {
        let TreeResources { surveys, clock, .. } = &*self.shared;
        let has_lost = surveys.has_lost(&self.root, clock.elapsed());
        self.with_tree(|it| it.follows_loss = has_lost);
        self.load_epoch().await;
        self.wait_for(|_| false).await;
        if self.with_tree(|it| it.is_lost()) == Some(true) {
            surveys.record_loss(&self.root, clock.elapsed());
        }
        self.shared.trees.lock().end_run(&self.root);
    }

    /// Returns whether files may be loaded that the reader may never ask for.
    pub(super) fn may_bet(&self) -> bool {
        let record = &self.mount.record;
        self.is_requested
            || !(record.is_requester_paid || record.prices.is_some_and(|it| it.per_gib > 0.0))
    }

    /// Returns whether loading a listed file would incur a retrieval fee that no rule allows.
    pub(super) fn is_charged(&self, entry: &ListEntry) -> bool {
        !self.is_requested && entry.charges_for_retrieval()
    }

    /// Returns whether this node would load a file for the reader.
    pub(super) fn is_own(&self, path: &Path, length: u64) -> bool {
        self.shared.is_eligible(&self.mount, path, length)
            && self.shared.may_read(self.root.reader.as_deref(), path)
    }

    pub(super) fn path_of(&self, key: &Key) -> Path {
        Path::new(self.root.path.mount.clone(), key.clone())
    }

    pub(super) fn walk(&self) -> Walk {
        Walk::new(&self.shared.lister, &self.mount, &self.root.path)
    }

    /// Makes readers look for loads in flight, until the guard is dropped.
    pub(super) fn announce_loads(&self) -> impl Send {
        self.mount.tree_loads.fetch_add(1, Relaxed);
        scopeguard::guard((), |()| _ = self.mount.tree_loads.fetch_sub(1, Relaxed))
    }

    /// Starts to load a file, as soon as the reads and the other loads allow it.
    pub(super) async fn start_load(&self, file: Wanted, loads: &mut Loads) -> Option<()> {
        let bytes = loaded_part(file.content.length).end;
        self.make_room(loads, bytes).await?;
        if loads.is_refused(&file.path.key) {
            return Some(());
        }
        self.wait_until(|trees| trees.take_file(&self.root, bytes)).await?;
        let permit = self.shared.fetcher.scheduler.admit(Predictor::Siblings).await;
        self.wait_for(|_| true).await?;
        loads.bytes_in_flight += bytes;
        loads
            .running
            .spawn(TaskKind::TreeLoad.track(self.load_file(file).inspect(|_| drop(permit))));
        Some(())
    }

    /// Waits until a load of `bytes` may start, and checks that the cache keeps the earlier ones.
    async fn make_room(&self, loads: &mut Loads, bytes: u64) -> Option<()> {
        let concurrency_max = MachineSize::current().scale(CONCURRENCY_MAX);
        loop {
            let is_full = loads.running.len()
                >= (CONCURRENCY_MIN + loads.from_store).min(concurrency_max)
                || loads.bytes_in_flight + bytes > BYTES_IN_FLIGHT_MAX;
            let ended = if is_full {
                loads.running.join_next().await
            } else {
                loads.running.try_join_next()
            };
            let Some(ended) = ended else { break };
            let (file, outcome) = ended.ok()?;
            let part = loaded_part(file.content.length);
            loads.from_store +=
                usize::from(self.shared.fetcher.unread.overlaps(file.content.id, part));
            loads.record(&file, outcome);
        }
        match loads.watched.pop_front() {
            Some(content) if self.shared.has(content) => loads.watched.push_back(content),
            Some(content) => {
                // After its read, a file competes for its place like any other.
                let is_unread =
                    self.shared.fetcher.unread.overlaps(content.id, loaded_part(content.length));
                loads.losses += u32::from(is_unread);
            }
            None => {}
        }
        let is_futile =
            loads.losses >= LOSSES_MAX || loads.refusals.len() >= REFUSING_DIRECTORIES_MAX;
        (!is_futile && !self.shared.trees.lock().is_crowded_out(&self.root)).then_some(())
    }

    fn load_file(&self, file: Wanted) -> impl Future<Output = (Wanted, Outcome)> + use<> {
        let shared = Arc::clone(&self.shared);
        let mount = Arc::clone(&self.mount);
        let reader = self.root.reader.clone();
        async move {
            let Wanted { path, content, directory } = &file;
            let _held = shared.pages.begin_load(content.id, LoadKind::Predicted);
            let list =
                directory.as_ref().map(|it| ListRequest::for_directory(it, ListStart::Beginning));
            let list = OptionFuture::from(list.map(|it| Box::pin(shared.lister.handle_list(it))));
            let load = OptionFuture::from((!shared.has(*content)).then(|| {
                shared.rules.charge_to(path, reader.as_deref());
                Box::pin(shared.loader.load_predicted(
                    &mount,
                    path.clone(),
                    loaded_part(content.length),
                ))
            }));
            let (loaded, _listed) = tokio::join!(load, list);
            // The reader of a file or directory gets its error.
            let outcome = match loaded {
                Some(Err(error))
                    if !error.is_transient() && error.kind() != ErrorKind::Internal =>
                {
                    Outcome::Refused
                }
                _ if shared.has(*content) => Outcome::Cached,
                _ => Outcome::Lost,
            };
            (file, outcome)
        }
    }

    /// Returns what `read` finds in the tree.
    pub(super) fn with_tree<T>(&self, read: impl FnOnce(&mut Tree) -> T) -> Option<T> {
        self.shared.trees.lock().get_mut(&self.root).map(read)
    }

    /// Waits until the tree's reads are `enough`.
    pub(super) async fn wait_for(&self, enough: impl Fn(&Tree) -> bool) -> Option<()> {
        self.wait_until(|trees| trees.get(&self.root).is_some_and(&enough)).await
    }

    async fn wait_until(&self, is_done: impl Fn(&mut Trees) -> bool) -> Option<()> {
        let on_read = self.with_tree(|it| Arc::clone(&it.on_read))?;
        while !self.mount.is_retired() && self.mount.freed_at() == self.freed_at {
            let read = on_read.notified();
            let rest = (self.with_tree(|it| it.last_read)? + IDLE_TIME)
                .checked_sub(self.shared.clock.elapsed())
                .filter(|it| !it.is_zero())?;
            if is_done(&mut self.shared.trees.lock()) {
                return Some(());
            }
            standby(self.shared.clock.timeout(rest, read)).await;
        }
        None
    }
}

impl Loads {
    /// Waits for the loads that have started. Dropping them would waste their requests.
    pub(super) async fn finish(mut self) {
        while self.running.join_next().await.is_some() {}
    }

    fn record(&mut self, file: &Wanted, outcome: Outcome) {
        self.bytes_in_flight -= loaded_part(file.content.length).end;
        match outcome {
            Outcome::Cached if self.watched.len() < WATCHED_MAX => {
                self.watched.push_back(file.content)
            }
            Outcome::Cached => {}
            Outcome::Lost => self.losses += 1,
            Outcome::Refused => {
                let directory = directories(file.path.key.as_str()).next().unwrap_or_default();
                match self.refusals.iter_mut().find(|it| *it.directory == *directory) {
                    Some(refusals) => refusals.count += 1,
                    None => self.refusals.push(Refusals { directory: directory.into(), count: 1 }),
                }
            }
        }
    }

    fn is_refused(&self, key: &Key) -> bool {
        let directory = directories(key.as_str()).next().unwrap_or_default();
        self.refusals.iter().any(|it| *it.directory == *directory && it.count >= REFUSALS_MAX)
    }
}
