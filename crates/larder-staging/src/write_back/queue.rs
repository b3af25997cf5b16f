// SPDX-License-Identifier: Apache-2.0
//! The upload queue of one mount. It knows the order of the uploads, and nothing of their files.
//!
//! The task that saves a queued draft waits here for its *turn*. That comes after a short delay,
//! which lets a program set the file's mode, rename it or remove it without a request. Whoever
//! waits for an entry ends its delay.
//!
//! Locking: one mutex guards the state. It is never held across an await, or while another lock is
//! taken.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use larder_client::QueuePermit;
use larder_core::{Clock, Error, Path, Result, UnixMillis, background::standby};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// How long an upload waits unless somebody needs it.
const DELAY: Duration = Duration::from_secs(1);
/// Maximum number of concurrent uploads, besides one for each caller that waits.
const UPLOADS_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct UploadQueue {
    clock: Clock,
    state: Mutex<QueueState>,
    slots: Arc<Semaphore>,
    /// Notified when an entry ends, fails or moves.
    has_changed: Notify,
}

/// Where an entry stands. A draft's record has this, so that the order survives a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueuePlace {
    pub(crate) sequence: u64,
    /// Whether it waits for all entries before it.
    pub(crate) is_ordered: bool,
    /// A removal waits at least for the uploads before it, but not for other removals.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_removal: bool,
    /// When it took this place.
    #[serde(default)]
    pub(crate) time: Option<UnixMillis>,
    /// The sequence number of the queued draft that this one was renamed over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) supersedes: Option<u64>,
}

/// What a queue holds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueSize {
    pub(crate) entries: usize,
    pub(crate) bytes: u64,
    /// How long the first entry has waited.
    pub(crate) age: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct EntryId(u64);

/// Keeps an entry in its queue.
#[derive(Debug)]
pub(crate) struct Ticket {
    pub(crate) queue: Arc<UploadQueue>,
    pub(crate) id: EntryId,
}

/// The queue entry of one `close` whose data is not uploaded yet.
///
/// A draft has several if a program appends to it and closes it during its upload.
#[derive(Debug)]
pub(crate) struct QueuedClose {
    pub(super) ticket: Ticket,
    /// The draft's count of changes, and its length, at that close.
    pub(super) changes: u64,
    pub(super) length: u64,
}

/// The permission to upload a queued draft. Its entry stays in the queue while this exists.
#[derive(Debug)]
pub struct UploadTurn {
    queue: Arc<UploadQueue>,
    id: EntryId,
    /// The value of the queue's counter when the turn began.
    began: u64,
    _slot: Option<OwnedSemaphorePermit>,
}

#[derive(Debug, Default)]
struct QueueState {
    entries: HashMap<EntryId, Entry>,
    /// All entries, by their sequence numbers.
    all: BTreeSet<(u64, EntryId)>,
    /// Those that wait for earlier ones.
    followers: BTreeSet<(u64, EntryId)>,
    /// Those that are not removals.
    uploads: BTreeSet<(u64, EntryId)>,
    bytes: u64,
    /// The source of ids, of sequence numbers and of the times of turns.
    counter: u64,
}

#[derive(Debug)]
struct Entry {
    place: QueuePlace,
    bytes: u64,
    queued_at: Duration,
    demand: Demand,
    /// Whether an upload that it had to follow was given up. Its turn then gives it up too.
    is_cancelled: bool,
    /// The failure of its last turn.
    failure: Option<Failure>,
    /// How many of its ticket and its turn exist.
    holders: u8,
    /// Notified when its turn may have come, and when it ends.
    wake: Arc<Notify>,
    permits: Vec<QueuePermit>,
}

/// How much an upload is needed. A failure resets this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Demand {
    None,
    /// It has no delay.
    Soon,
    /// It needs no slot either, because a caller waits for this very entry.
    Now,
}

#[derive(Debug)]
struct Failure {
    path: Path,
    error: Error,
    /// The value of the counter when the failed turn began.
    began: u64,
}

/// What an upload waits for.
#[derive(Debug, Clone, Copy)]
enum Obstacle {
    EarlierEntry,
    Delay(Duration),
    Slot,
    None,
}

impl UploadQueue {
    pub(crate) fn new(clock: Clock) -> Self {
        let slots = Arc::new(Semaphore::new(UPLOADS_MAX));
        Self { clock, state: Mutex::default(), slots, has_changed: Notify::new() }
    }

    /// Returns a position at the tail of the queue.
    pub(crate) fn last_place(&self, is_ordered: bool) -> QueuePlace {
        let sequence = self.state.lock().next();
        let time = Some(self.clock.now());
        QueuePlace { sequence, is_ordered, is_removal: false, time, supersedes: None }
    }

    pub(crate) fn insert(self: &Arc<Self>, place: QueuePlace, bytes: u64) -> Ticket {
        let entry = Entry {
            place,
            bytes,
            queued_at: self.clock.elapsed(),
            demand: Demand::None,
            is_cancelled: false,
            failure: None,
            holders: 1,
            wake: Arc::default(),
            permits: Vec::new(),
        };
        let mut state = self.state.lock();
        state.counter = state.counter.max(place.sequence);
        let id = EntryId(state.next());
        state.insert(id, entry);
        Ticket { queue: Arc::clone(self), id }
    }

    pub(crate) fn size(&self) -> QueueSize {
        let state = self.state.lock();
        let now = self.clock.elapsed();
        let since = state.first().map_or(now, |id| state.entries[&id].queued_at);
        QueueSize { entries: state.entries.len(), bytes: state.bytes, age: now - since }
    }

    /// Waits until an entry may be uploaded. Returns `None` if it ends first.
    pub(crate) async fn wait_for_turn(self: &Arc<Self>, id: EntryId) -> Option<UploadTurn> {
        let wake = Arc::clone(&self.state.lock().entries.get(&id)?.wake);
        let slot = loop {
            let woken = wake.notified();
            let obstacle = self.state.lock().obstacle(id, self.clock.elapsed())?;
            match obstacle {
                Obstacle::EarlierEntry => standby(woken).await,
                Obstacle::Delay(rest) => _ = self.clock.timeout(rest, woken).await,
                Obstacle::Slot => tokio::select! {
                    biased;
                    slot = Arc::clone(&self.slots).acquire_owned() => break slot.ok(),
                    () = woken => {}
                },
                Obstacle::None => break None,
            }
        };
        let mut state = self.state.lock();
        state.entries.get_mut(&id)?.holders += 1;
        Some(UploadTurn { queue: Arc::clone(self), id, began: state.next(), _slot: slot })
    }

    /// Waits until somebody needs the upload of an entry that has failed, or the entry ends.
    pub(crate) async fn wait_for_demand(&self, id: EntryId) {
        let Some(wake) = self.state.lock().entries.get(&id).map(|it| Arc::clone(&it.wake)) else {
            return;
        };
        loop {
            let woken = wake.notified();
            if self.state.lock().entries.get(&id).is_none_or(|it| it.demand > Demand::None) {
                return;
            }
            woken.await;
        }
    }

    /// Like [`Self::wait_for`], for all present entries.
    pub(crate) async fn wait_for_all(&self) -> Result<()> {
        let ids = Vec::from_iter(self.state.lock().all.iter().map(|(_, id)| *id));
        self.wait_for(&ids).await
    }

    /// Waits until these entries have ended. One that has failed before is tried again at once.
    ///
    /// Fails if an upload fails that they need. An attempt that began before this call does not
    /// count, because the cause of its failure may be gone.
    pub(crate) async fn wait_for(&self, ids: &[EntryId]) -> Result<()> {
        let demanded = self.state.lock().demand_all(ids);
        for id in ids {
            loop {
                let changed = self.has_changed.notified();
                if self.state.lock().has_ended(*id, demanded)? {
                    break;
                }
                changed.await;
            }
        }
        Ok(())
    }

    /// Cancels the entries that wait for `id`, and returns them.
    pub(crate) fn cancel_followers(&self, id: EntryId) -> Vec<EntryId> {
        let mut state = self.state.lock();
        let Some(own) = state.entries.get(&id).map(|it| it.place.sequence) else {
            return Vec::new();
        };
        let followers = state.followers.range((own, id)..).map(|(_, it)| *it);
        let followers = Vec::from_iter(followers.filter(|it| *it != id));
        for follower in &followers {
            let entry = state.entry(*follower);
            entry.is_cancelled = true;
            entry.wake.notify_waiters();
        }
        followers
    }

    /// Ends an entry, unless its ticket or its turn still exists.
    fn release(&self, id: EntryId) {
        let mut state = self.state.lock();
        let entry = state.entry(id);
        entry.holders -= 1;
        if entry.holders == 0 {
            state.remove(id).wake.notify_waiters();
            self.has_changed.notify_waiters();
        }
    }
}

impl QueuePlace {
    fn is_follower(self) -> bool {
        self.is_ordered || self.is_removal
    }
}

impl Ticket {
    pub(crate) fn place(&self) -> QueuePlace {
        self.queue.state.lock().entry(self.id).place
    }

    /// Returns whether the entry must wait for an earlier one.
    pub(crate) fn is_blocked(&self) -> bool {
        self.queue.state.lock().is_blocked(self.id)
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.queue.state.lock().entry(self.id).is_cancelled
    }

    /// Returns whether the store has rejected the file, so that repeating its upload won't help.
    pub(crate) fn is_rejected(&self) -> bool {
        let is_lasting = |error: &Error| !error.is_transient() || error.is_marked_permanent();
        let mut state = self.queue.state.lock();
        state.entry(self.id).failure.as_ref().is_some_and(|it| is_lasting(&it.error))
    }

    /// Returns whether an entry other than `except` waits for this one.
    pub(crate) fn has_follower(&self, except: &[EntryId]) -> bool {
        let mut state = self.queue.state.lock();
        let own = (state.entry(self.id).place.sequence, self.id);
        state.followers.range(own..).any(|(_, id)| *id != self.id && !except.contains(id))
    }

    /// Keeps `permits` until the entry ends, instead of its earlier ones.
    pub(crate) fn keep(&self, permits: Vec<QueuePermit>) {
        self.queue.state.lock().entry(self.id).permits = permits;
    }

    pub(crate) fn add_bytes(&self, bytes: u64) {
        self.update(|entry| entry.bytes += bytes);
    }

    /// Gives the entry another place.
    pub(crate) fn move_to(&self, place: QueuePlace) {
        self.update(|entry| entry.place = place);
    }

    pub(crate) fn queued_at(&self) -> Duration {
        self.queue.state.lock().entry(self.id).queued_at
    }

    /// Counts the entry's delay from `time`, if `time` is earlier than the entry was queued.
    pub(crate) fn backdate(&self, time: Duration) {
        self.update(|entry| entry.queued_at = entry.queued_at.min(time));
    }

    fn update(&self, change: impl FnOnce(&mut Entry)) {
        let mut state = self.queue.state.lock();
        let mut entry = state.remove(self.id);
        change(&mut entry);
        entry.wake.notify_waiters();
        state.insert(self.id, entry);
        self.queue.has_changed.notify_waiters();
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.release(self.id);
    }
}

impl UploadTurn {
    pub(super) fn is_cancelled(&self) -> bool {
        self.queue.state.lock().entry(self.id).is_cancelled
    }

    /// Ends the turn. If the upload of `path` has failed, the calls that wait for the upload fail
    /// too.
    pub fn finish(self, path: Path, uploaded: &Result<()>) {
        let mut state = self.queue.state.lock();
        let entry = state.entry(self.id);
        let failure = |error: &Error| Failure { path, error: error.duplicate(), began: self.began };
        entry.failure = uploaded.as_ref().err().map(failure);
        if entry.failure.is_some() {
            entry.demand = Demand::None;
            self.queue.has_changed.notify_waiters();
        }
    }
}

impl Drop for UploadTurn {
    fn drop(&mut self) {
        self.queue.release(self.id);
    }
}

impl QueueState {
    fn next(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn first(&self) -> Option<EntryId> {
        self.all.first().map(|(_, id)| *id)
    }

    fn entry(&mut self, id: EntryId) -> &mut Entry {
        self.entries.get_mut(&id).expect("a ticket or a turn keeps its entry")
    }

    fn insert(&mut self, id: EntryId, entry: Entry) {
        let key = (entry.place.sequence, id);
        self.all.insert(key);
        self.followers.extend(entry.place.is_follower().then_some(key));
        self.uploads.extend((!entry.place.is_removal).then_some(key));
        self.bytes += entry.bytes;
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: EntryId) -> Entry {
        let entry = self.entries.remove(&id).expect("a ticket or a turn keeps its entry");
        let key = (entry.place.sequence, id);
        self.all.remove(&key);
        self.followers.remove(&key);
        if self.uploads.remove(&key) {
            let unblocked = self.all.range(key..).take_while(|it| !self.follows_upload(**it));
            unblocked.take_while(|(_, id)| self.entries[id].place.is_removal).for_each(
                |(_, id)| {
                    self.entries[id].wake.notify_waiters();
                },
            );
        }
        self.bytes -= entry.bytes;
        if let Some(first) = self.first().filter(|first| self.entries[first].place.is_ordered) {
            self.entries[&first].wake.notify_waiters();
        }
        entry
    }

    fn is_blocked(&self, id: EntryId) -> bool {
        let entry = &self.entries[&id];
        let QueuePlace { sequence, is_ordered, is_removal, .. } = entry.place;
        let is_behind = (is_ordered && self.first() != Some(id))
            || (is_removal && self.follows_upload((sequence, id)));
        is_behind && !entry.is_cancelled
    }

    fn follows_upload(&self, key: (u64, EntryId)) -> bool {
        self.uploads.first().is_some_and(|first| *first < key)
    }

    /// Returns `None` if the entry has ended.
    fn obstacle(&self, id: EntryId, now: Duration) -> Option<Obstacle> {
        let entry = self.entries.get(&id)?;
        let rest = (entry.queued_at + DELAY).saturating_sub(now);
        Some(match entry.demand {
            _ if self.is_blocked(id) => Obstacle::EarlierEntry,
            Demand::None if !rest.is_zero() => Obstacle::Delay(rest),
            Demand::None | Demand::Soon => Obstacle::Slot,
            Demand::Now => Obstacle::None,
        })
    }

    /// Ends the delay of these entries and of those that they wait for. Returns the counter.
    fn demand_all(&mut self, ids: &[EntryId]) -> u64 {
        let entries = ids.iter().filter_map(|id| self.entries.get(id));
        let places = entries.filter(|it| !it.is_cancelled).map(|it| it.place);
        let last = places.filter(|it| it.is_follower()).map(|it| it.sequence).max().unwrap_or(0);
        let earlier = self.all.iter().take_while(|(sequence, _)| *sequence < last);
        for id in Vec::from_iter(earlier.map(|(_, id)| *id).chain(ids.iter().copied())) {
            self.demand(id, Demand::Soon);
        }
        self.counter
    }

    fn demand(&mut self, id: EntryId, demand: Demand) {
        if let Some(entry) = self.entries.get_mut(&id).filter(|it| it.demand < demand) {
            entry.demand = demand;
            entry.wake.notify_waiters();
        }
    }

    /// Returns whether an entry has ended, and otherwise demands the upload that it needs next.
    ///
    /// Fails if that upload has failed in a turn that began after the counter was at `demanded`.
    fn has_ended(&mut self, id: EntryId, demanded: u64) -> Result<bool> {
        if !self.entries.contains_key(&id) {
            return Ok(true);
        }
        let next = self.first().filter(|_| self.is_blocked(id)).unwrap_or(id);
        match &self.entries[&next].failure {
            Some(Failure { path, error, began }) if *began > demanded => {
                let message = format!(
                    "{path} is queued, but its upload has failed; `larder status --verbose` has \
                     the remedy"
                );
                Err(Error::unavailable(message).with_source(error.duplicate()))
            }
            Some(_) | None => {
                self.demand(next, Demand::Now);
                Ok(false)
            }
        }
    }
}
