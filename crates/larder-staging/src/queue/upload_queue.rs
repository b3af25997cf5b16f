// SPDX-License-Identifier: Apache-2.0
//! The queue of one mount. It knows the order of the changes, and nothing of their files.
//!
//! A [`Ticket`] keeps an entry in the queue. The entry's one [`Sender`] waits for its turns. The
//! first comes after a short delay, which lets a program set the file's mode, rename it or remove
//! it without a request. Whoever waits for an entry ends its delay or its backoff.
//!
//! Locking: one mutex guards the entries. It is never held across an await, or while another lock
//! is taken.

use std::{sync::Arc, time::Duration};

use larder_client::QueuePermit;
use larder_core::{Clock, Error, Path, Result, background::standby};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::{
    entries::{
        Demand, Entries, Entry, EntryId, Obstacle, Progress, QueuePlace, QueueSize, Standing,
        Writer,
    },
    retry::{FailedAttempt, Failure},
};

/// Maximum number of concurrent turns, besides one for each caller that waits.
const UPLOADS_MAX: usize = 64;
/// Why a follower is given up.
pub(super) const FOLLOWS_LOST_UPLOAD: &str =
    "it had to wait for an earlier file, whose upload was given up";

#[derive(Debug)]
pub(crate) struct UploadQueue {
    clock: Clock,
    entries: Mutex<Entries>,
    slots: Arc<Semaphore>,
    /// Notified when an entry ends, fails or moves.
    has_changed: Notify,
}

/// Which of the changes that were acknowledged before it a change waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// None.
    Any,
    /// All but the removals, because it is a removal too.
    AfterUploads,
    /// All, because it may replace data in the store, or point a reader to other files.
    AfterAll,
}

/// Keeps an entry in its queue.
#[derive(Debug)]
pub(super) struct Ticket {
    pub(super) queue: Arc<UploadQueue>,
    pub(super) id: EntryId,
}

/// The right to take the turns of an entry.
#[derive(Debug)]
pub struct Sender {
    queue: Arc<UploadQueue>,
    id: EntryId,
}

/// The permission for one attempt. Its entry stays in the queue while this exists.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    sender: &'a Sender,
    /// The value of the queue's counter when the turn began.
    began: u64,
    _slot: Option<OwnedSemaphorePermit>,
}

impl UploadQueue {
    pub(super) fn new(clock: Clock) -> Self {
        let slots = Arc::new(Semaphore::new(UPLOADS_MAX));
        Self { clock, entries: Mutex::default(), slots, has_changed: Notify::new() }
    }

    /// Returns a position at the tail of the queue.
    pub(super) fn last_place(&self, is_ordered: bool) -> QueuePlace {
        let sequence = self.entries.lock().next();
        let time = Some(self.clock.now());
        QueuePlace { sequence, is_ordered, is_removal: false, time, supersedes: None }
    }

    pub(super) fn insert(self: &Arc<Self>, standing: Standing, place: QueuePlace) -> Ticket {
        let id = self.entries.lock().add(standing, place, self.clock.elapsed());
        Ticket { queue: Arc::clone(self), id }
    }

    pub(super) fn size(&self) -> QueueSize {
        self.entries.lock().size(self.clock.elapsed())
    }

    /// Returns whether any entry is awaited or overdue.
    pub(super) fn has_unacknowledged(&self) -> bool {
        self.entries.lock().has_unacknowledged()
    }

    /// Enters a change whose call waits, and returns when its turn has come.
    ///
    /// Fails with `Unavailable` if an earlier upload fails, and permanently if one is given up.
    pub(super) async fn wait_in_line(self: &Arc<Self>, order: Order) -> Result<()> {
        let ticket = self.insert(Standing::Awaited, self.last_place(true));
        let earlier = match order {
            Order::Any => Vec::new(),
            Order::AfterUploads => self.entries.lock().uploads(),
            Order::AfterAll => self.entries.lock().acknowledged(),
        };
        self.wait_for(&earlier).await?;
        match ticket.is_cancelled() {
            true => Err(Error::unavailable(FOLLOWS_LOST_UPLOAD).permanent()),
            false => Ok(()),
        }
    }

    /// Like [`Self::wait_for`], for all entries that are acknowledged by now.
    pub(super) async fn wait_for_all(&self) -> Result<()> {
        let ids = self.entries.lock().acknowledged();
        self.wait_for(&ids).await
    }

    /// Waits until these entries have ended. One that has failed before is tried again at once.
    ///
    /// Fails if an upload fails that they need, or does not begin. An attempt that began before
    /// this call does not count, because the cause of its failure may be gone.
    pub(super) async fn wait_for(&self, ids: &[EntryId]) -> Result<()> {
        let demanded = self.entries.lock().demand_all(ids);
        for id in ids {
            let mut stalled_since = None;
            loop {
                let changed = self.has_changed.notified();
                let progress = self.entries.lock().advance(*id, demanded)?;
                match progress {
                    Progress::Ended => break,
                    Progress::Sending => {
                        stalled_since = None;
                        changed.await;
                    }
                    Progress::Stalled { patience, error } => {
                        let now = self.clock.elapsed();
                        let deadline = *stalled_since.get_or_insert(now) + patience;
                        if deadline <= now {
                            return Err(error);
                        }
                        self.clock.timeout(deadline - now, changed).await;
                    }
                }
            }
        }
        Ok(())
    }

    /// Cancels the entries that wait for `id`. Returns those that have a record.
    pub(super) fn cancel_followers(&self, id: EntryId) -> Vec<EntryId> {
        let mut entries = self.entries.lock();
        let mut followers = Vec::from_iter(entries.followers_of(id).map(|(id, _)| id));
        for follower in &followers {
            entries.update(*follower, |entry| entry.is_cancelled = true);
        }
        followers.retain(|it| entries.held(*it).standing == Standing::Acknowledged);
        followers
    }

    fn update(&self, id: EntryId, change: impl FnOnce(&mut Entry)) {
        self.entries.lock().update(id, change);
        self.has_changed.notify_waiters();
    }
}

impl Ticket {
    /// Returns the entry's sender, unless it has one already.
    pub(super) fn sender(&self) -> Option<Sender> {
        let has_sender = self.with_entry(|it| std::mem::replace(&mut it.has_sender, true));
        (!has_sender).then(|| Sender { queue: Arc::clone(&self.queue), id: self.id })
    }

    pub(super) fn place(&self) -> QueuePlace {
        self.with_entry(|it| it.place)
    }

    pub(super) fn queued_at(&self) -> Duration {
        self.with_entry(|it| it.queued_at)
    }

    /// Returns whether the entry must wait for an earlier one.
    pub(super) fn is_blocked(&self) -> bool {
        self.queue.entries.lock().is_blocked(self.id)
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.with_entry(|it| it.is_cancelled)
    }

    /// Returns whether the store has rejected the change, so that repeating it won't help.
    pub(super) fn is_rejected(&self) -> bool {
        self.with_entry(|it| it.failure.as_ref().is_some_and(Failure::is_rejection))
    }

    /// Returns why the entry's last turn has failed.
    pub(super) fn failure(&self) -> Option<String> {
        self.with_entry(|it| Some(it.failure.as_ref()?.error.to_string()))
    }

    /// Returns whether an acknowledged entry other than `except` waits for this one.
    pub(super) fn has_follower(&self, except: &[EntryId]) -> bool {
        let entries = self.queue.entries.lock();
        let mut followers = entries.followers_of(self.id);
        followers.any(|(id, it)| it.standing == Standing::Acknowledged && !except.contains(&id))
    }

    /// Keeps `permits` until the entry ends, instead of its earlier ones.
    pub(super) fn keep(&self, permits: Vec<QueuePermit>) {
        self.with_entry(|it| it.permits = permits);
    }

    pub(super) fn add_bytes(&self, bytes: u64) {
        self.queue.update(self.id, |entry| entry.bytes += bytes);
    }

    /// Gives the entry another place.
    pub(super) fn move_to(&self, place: QueuePlace) {
        self.queue.update(self.id, |entry| entry.place = place);
    }

    /// Counts the entry's delay from `time`, if `time` is earlier than the entry was queued.
    pub(super) fn backdate(&self, time: Duration) {
        self.queue.update(self.id, |entry| entry.queued_at = entry.queued_at.min(time));
    }

    /// Tells an overdue entry what its file's writer is doing.
    pub(super) fn set_writer(&self, writer: Writer) {
        let standing = Standing::Overdue(writer);
        if self.with_entry(|it| it.standing != standing) {
            self.queue.update(self.id, |entry| entry.standing = standing);
        }
    }

    /// Has a rejected file sent again if it has another path by now, or more `changes`.
    pub(super) fn retry_if_changed(&self, path: &Path, changes: u64) {
        self.with_entry(|entry| {
            if entry.failure.as_ref().is_some_and(|it| it.is_outdated(path, changes)) {
                entry.demand = entry.demand.max(Demand::Soon);
                entry.wake.notify_waiters();
            }
        });
    }

    fn with_entry<T>(&self, read: impl FnOnce(&mut Entry) -> T) -> T {
        read(self.queue.entries.lock().held(self.id))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.update(self.id, |entry| entry.has_ticket = false);
    }
}

impl Sender {
    pub(super) fn id(&self) -> EntryId {
        self.id
    }

    /// Waits until the entry may be sent. Returns `None` if it ends first.
    pub(super) async fn next_turn(&self) -> Option<Turn<'_>> {
        let UploadQueue { clock, entries, slots, has_changed } = &*self.queue;
        let wake = Arc::clone(&entries.lock().get(self.id)?.wake);
        let slot = loop {
            let woken = wake.notified();
            let obstacle = entries.lock().obstacle(self.id, clock.elapsed())?;
            match obstacle {
                Obstacle::Event => standby(woken).await,
                Obstacle::Delay(rest) => _ = clock.timeout(rest, woken).await,
                Obstacle::Backoff(rest) => _ = standby(clock.timeout(rest, woken)).await,
                Obstacle::Slot => tokio::select! {
                    biased;
                    slot = Arc::clone(slots).acquire_owned() => break slot.ok(),
                    () = woken => {}
                },
                Obstacle::None => break None,
            }
        };
        let mut entries = entries.lock();
        entries.get(self.id)?.is_in_turn = true;
        has_changed.notify_waiters();
        Some(Turn { sender: self, began: entries.next(), _slot: slot })
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if let Some(entry) = self.queue.entries.lock().get(self.id) {
            entry.has_sender = false;
        }
    }
}

impl Turn<'_> {
    pub(super) fn is_acknowledged(&self) -> bool {
        self.with_entry(|it| it.standing == Standing::Acknowledged)
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.with_entry(|it| it.is_cancelled)
    }

    /// Ends a turn that has succeeded. The entry stays if more is left to send.
    pub(super) fn succeed(self) {
        self.with_entry(|it| it.failure = None);
    }

    /// Ends a turn that has failed, and with it the waits for the entry. Returns the time until
    /// the next turn, if one is planned.
    pub(super) fn fail(self, attempt: FailedAttempt) -> Option<Duration> {
        let now = self.sender.queue.clock.elapsed();
        self.with_entry(|entry| {
            let failure = Failure::after(entry.failure.take(), attempt, self.began, now);
            entry.demand = Demand::None;
            entry.failure.insert(failure).retry_at.map(|time| time - now)
        })
    }

    fn with_entry<T>(&self, read: impl FnOnce(&mut Entry) -> T) -> T {
        read(self.sender.queue.entries.lock().held(self.sender.id))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.sender.queue.update(self.sender.id, |entry| entry.is_in_turn = false);
    }
}
