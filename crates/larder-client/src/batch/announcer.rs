// SPDX-License-Identifier: Apache-2.0
//! Prefetches the files that callers announce they will read.
//!
//! An entry is authorized as a read when it is announced, and again when its turn comes. One task
//! runs while any queue exists. It starts the prefetches, and polls the worker for which of them
//! have been read, so that reads themselves do no extra work.
//!
//! Locking: one lock guards the queues. The worker's record of unread bytes is locked under it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use larder_core::{
    Clock, Error, MountName, Path, Predictor, PrefetchScheduler, RangeSpec, Result, TaskKind,
    background::standby_if, prefetch::PrefetchPermit,
};
use larder_protocol::wire::{
    batch::BatchScope,
    prefetch::{PrefetchRequest, Prefetched},
    service::LoadService,
};
use larder_rights::{AccessRequest, Scope, action};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::{JoinSet, coop},
};

use super::queues::{LIFETIME, QueueId, Queues, Ticket};
use crate::{
    Caller,
    access::Action,
    auth::{Authorizer, DelegatedAuth, TransferLimiter},
    mount_table::MountTable,
    resources::Resources,
};

/// Unread data may fill the cache, or a key's quota, divided by this value.
const UNREAD_DIVISOR: u64 = 4;
/// Waiting entries may take the memory budget divided by this value.
const MEMORY_DIVISOR: u64 = 16;
/// The memory of a waiting entry without its key, in bytes.
const ENTRY_COST: u64 = 192;
/// The interval between sweeps while files are being read. It doubles while none is.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(50);
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The files that a caller will read next.
#[derive(Debug)]
pub struct Announcement {
    /// The caller's queue to which the entries are appended.
    pub queue: String,
    /// Whether the queue is emptied first.
    pub replace: bool,
    /// The files and ranges, in the order in which they will be read.
    pub entries: Vec<(Path, RangeSpec)>,
}

/// What became of an [`Announcement`].
#[derive(Debug)]
pub struct AnnouncementReply {
    /// The positions of the entries that were rejected as a read would be, with the errors.
    pub rejected: Vec<(usize, Error)>,
    /// The positions of the entries for which there was no room.
    pub overflow: Vec<usize>,
    /// The number of entries that wait in the queue.
    pub queued: usize,
    /// The number of entries of this queue that have expired since the last reply.
    pub expired: u64,
}

/// Queues and prefetches announced files.
#[derive(Debug)]
pub(crate) struct Announcer {
    state: Mutex<AnnouncerState>,
    announced: Notify,
    scheduler: Arc<PrefetchScheduler>,
    worker: Arc<dyn LoadService>,
    mounts: Arc<MountTable>,
    clock: Clock,
    authorizer: Arc<Authorizer>,
    delegated: Arc<DelegatedAuth>,
    transfers: Arc<TransferLimiter>,
}

#[derive(Debug)]
struct AnnouncerState {
    queues: Queues<AnnouncedFile>,
    /// The prefetches in flight, each with the sender that cancels it.
    running: Vec<(Path, watch::Sender<()>)>,
    is_dispatching: bool,
}

#[derive(Debug)]
struct AnnouncedFile {
    caller: Arc<Caller>,
    path: Path,
    span: RangeSpec,
}

/// Returns its ticket when it is dropped.
struct InFlight {
    announcer: Arc<Announcer>,
    ticket: Ticket,
    fetched: Option<Prefetched>,
    _permit: PrefetchPermit,
}

impl Announcer {
    pub(crate) fn new(
        resources: &Resources,
        authorizer: &Arc<Authorizer>,
        delegated: &Arc<DelegatedAuth>,
        transfers: &Arc<TransferLimiter>,
    ) -> Arc<Self> {
        let queues = Queues::new(resources.budget.total() / MEMORY_DIVISOR);
        Arc::new(Self {
            state: Mutex::new(AnnouncerState {
                queues,
                running: Vec::new(),
                is_dispatching: false,
            }),
            announced: Notify::new(),
            scheduler: Arc::clone(&resources.metrics.prefetch),
            worker: Arc::clone(&resources.worker.loads),
            mounts: Arc::clone(&resources.mounts),
            clock: resources.clock.clone(),
            authorizer: Arc::clone(authorizer),
            delegated: Arc::clone(delegated),
            transfers: Arc::clone(transfers),
        })
    }

    /// Authorizes the entries and queues them. Does not wait for any of them to be fetched.
    pub(crate) async fn announce(
        self: &Arc<Self>,
        caller: &Caller,
        Announcement { queue, replace, entries }: Announcement,
    ) -> AnnouncementReply {
        // Without the request's log entry, each denial gets a line of its own.
        let caller = Arc::new(Caller { entry: None, ..caller.clone() });
        let mut admitted = Vec::new();
        let mut rejected = Vec::new();
        let mut mounts = HashMap::new();
        for (index, (path, span)) in entries.into_iter().enumerate() {
            coop::consume_budget().await;
            match self.admit(&caller, &path, &mut mounts).await {
                Ok(()) => {
                    admitted
                        .push((index, AnnouncedFile { caller: Arc::clone(&caller), path, span }));
                }
                Err(error) => rejected.push((index, error)),
            }
        }
        // The temporary keys of a named key share its turn, but not its queues.
        let identity = self.authorizer.identity(&caller);
        let principal = caller.principal.to_string();
        let key = identity.as_ref().map_or(&*principal, |it| it.name()).to_owned();
        let id = QueueId { key, name: format!("{principal} {queue}") };
        let quota = identity.and_then(|it| it.limits().cache_bytes);
        let mut state = self.state.lock();
        let now = self.clock.elapsed();
        let mut overflow = Vec::new();
        if replace {
            state.queues.clear(&id);
        }
        for (index, file) in admitted {
            let cost = ENTRY_COST + file.path.key.as_str().len() as u64;
            if !overflow.is_empty() || !state.queues.push(&id, file, cost, now) {
                overflow.push(index);
            }
        }
        state.queues.limit_key(&id.key, quota.map_or(u64::MAX, |it| it.get() / UNREAD_DIVISOR));
        let (queued, expired) = state.queues.report(&id);
        let was_dispatching = std::mem::replace(&mut state.is_dispatching, true);
        drop(state);
        match was_dispatching {
            true => self.announced.notify_one(),
            false => drop(TaskKind::Prefetch.spawn(Arc::clone(self).dispatch())),
        }
        AnnouncementReply { rejected, overflow, queued, expired }
    }

    /// Drops the entries of the files that `path` covers, and waits until those that have started
    /// have ended.
    pub(crate) async fn cancel(&self, path: &Path) {
        let running: Vec<_> = {
            let mut state = self.state.lock();
            state.queues.remove(|file| path.covers(&file.path));
            state.running.extract_if(.., |(file, _)| path.covers(file)).collect()
        };
        for (_, cancel) in running {
            cancel.send_replace(());
            cancel.closed().await;
        }
    }

    /// Checks what a read would check before it looks for the file. `mounts` holds the results of
    /// looking for snapshots, so that a missing one costs only one request.
    async fn admit(
        &self,
        caller: &Caller,
        path: &Path,
        mounts: &mut HashMap<MountName, Result<()>>,
    ) -> Result<()> {
        if !mounts.contains_key(&path.mount) {
            mounts.insert(path.mount.clone(), self.mounts.discover(path.mount.as_str()).await);
        }
        if let Some(Err(error)) = mounts.get(&path.mount) {
            return Err(error.duplicate());
        }
        self.authorizer.reauthorize(caller, &read_access(path))?;
        self.mounts.with_mount(&path.mount, |_| ())
    }

    /// Starts prefetches as the queues allow, until no queue is left.
    async fn dispatch(self: Arc<Self>) {
        let mut running = JoinSet::new();
        let mut swept_at = None;
        let mut interval = SWEEP_INTERVAL_MIN;
        loop {
            let now = self.clock.elapsed();
            if swept_at.is_none_or(|then| now >= then + interval) {
                let unread_max = self.worker.cache_capacity() / UNREAD_DIVISOR;
                let mut state = self.state.lock();
                state.queues.unread_max = unread_max;
                let has_freed = state.queues.sweep(now, |it| self.worker.is_unread(it));
                if state.queues.is_empty() {
                    state.is_dispatching = false;
                    return;
                }
                let longer = (interval * 2).min(SWEEP_INTERVAL_MAX);
                (swept_at, interval) =
                    (Some(now), if has_freed { SWEEP_INTERVAL_MIN } else { longer });
            }
            // Without room, entries stay in their queues until the next turn of this loop.
            while let Some(_permit) = self.scheduler.try_admit(Predictor::Announced) {
                let Some((ticket, file, cancelled)) = self.start_next() else { break };
                let announcer = Arc::clone(&self);
                let in_flight = InFlight { announcer, ticket, fetched: None, _permit };
                running.spawn(in_flight.run(file, cancelled));
            }
            let next_sweep = (swept_at.unwrap_or(now) + interval).saturating_sub(now);
            let announced = standby_if(running.is_empty(), self.announced.notified());
            tokio::select! {
                Some(_) = running.join_next() => {}
                () = announced => interval = SWEEP_INTERVAL_MIN,
                () = self.clock.sleep(next_sweep) => {}
            }
        }
    }

    /// Takes the next entry, with the receiver that tells when it is cancelled.
    fn start_next(&self) -> Option<(Ticket, AnnouncedFile, watch::Receiver<()>)> {
        let mut state = self.state.lock();
        let (ticket, file) = state.queues.start_next()?;
        let (cancel, cancelled) = watch::channel(());
        state.running.retain(|(_, cancel)| !cancel.is_closed());
        state.running.push((file.path.clone(), cancel));
        Some((ticket, file, cancelled))
    }

    async fn prefetch(
        self: Arc<Self>,
        ticket: Ticket,
        AnnouncedFile { caller, path, span }: AnnouncedFile,
    ) -> Result<Option<Prefetched>> {
        self.mounts.discover(path.mount.as_str()).await?;
        if !self.authorizer.evaluate(&caller, &read_access(&path)).allowed {
            return Ok(None);
        }
        self.delegated.authorize_at_store(&caller, &path).await?;
        let guard = self.transfers.transfer_guard(&caller, Action::Read, &path);
        self.transfers.charge(guard.as_ref(), &path);
        let this = Arc::clone(&self);
        let grant = Box::new(move |length| this.state.lock().queues.grant(&ticket, length));
        BatchScope::run(self.worker.prefetch(PrefetchRequest { path, span, grant })).await
    }
}

impl InFlight {
    async fn run(mut self, file: AnnouncedFile, mut cancelled: watch::Receiver<()>) {
        let announcer = Arc::clone(&self.announcer);
        let path = file.path.clone();
        tokio::select! {
            biased;
            _ = cancelled.changed() => {}
            result = Arc::clone(&announcer).prefetch(self.ticket.clone(), file) => match result {
                Ok(fetched) => self.fetched = fetched,
                // The read of this file will report the error.
                Err(error) => tracing::debug!(%path, %error, "prefetch failed"),
            },
            () = announcer.clock.sleep(LIFETIME) => {}
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let now = self.announcer.clock.elapsed();
        self.announcer.state.lock().queues.finish(&self.ticket, self.fetched, now);
    }
}

fn read_access(path: &Path) -> AccessRequest<'_> {
    let scope = Scope::File(path.key.name());
    AccessRequest { action: action::GET, mount: path.mount.as_str(), scope }
}
