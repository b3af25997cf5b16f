// SPDX-License-Identifier: Apache-2.0
//! The entries of one queue, and the rules that decide when each may be sent. No I/O, and no waits.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use larder_client::QueuePermit;
use larder_core::{Error, Path, Result, UnixMillis};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::retry::Failure;

/// How long an acknowledged change waits unless somebody needs it.
const DELAY: Duration = Duration::from_secs(1);
/// How long a wait lasts while no attempt is running.
const STALL_MAX: Duration = Duration::from_secs(600);
/// The same if the file is still open. After a failed `close`, the kernel is about to release it.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Where an entry stands. Its record has this, so that the order survives a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueuePlace {
    pub(crate) sequence: u64,
    /// Whether it waits for all acknowledged entries before it.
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

/// What the program has been told of an entry's change.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Nothing yet. Its call waits for its turn, and then sends the change itself.
    Awaited,
    /// That the change is made. Only such entries are followed by others, and count for the limits.
    Acknowledged,
    /// That its save has failed, or nothing, because no call was left to tell.
    Overdue(Writer),
}

/// What the writer of an overdue file is doing. It may be in the middle of a change, so the queue
/// sends the file only once it is gone.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Writer {
    Gone,
    /// One of its calls is sending the file.
    Saving,
    /// It has the file open at this path.
    Idle(Path),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct EntryId(u64);

/// The sequence number of an entry, and its id.
type OrderKey = (u64, EntryId);

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) standing: Standing,
    pub(super) place: QueuePlace,
    pub(super) bytes: u64,
    pub(super) queued_at: Duration,
    pub(super) demand: Demand,
    /// Whether an upload that it had to follow was given up. Its turn then gives it up too.
    pub(super) is_cancelled: bool,
    /// The failure of its last turn.
    pub(super) failure: Option<Failure>,
    pub(super) has_ticket: bool,
    pub(super) has_sender: bool,
    pub(super) is_in_turn: bool,
    /// Notified when its turn may have come, and when it ends.
    pub(super) wake: Arc<Notify>,
    pub(super) permits: Vec<QueuePermit>,
}

/// How much an upload is needed. A failure resets this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Demand {
    None,
    /// It has no delay.
    Soon,
    /// It needs no slot either, because a caller waits for this very entry.
    Now,
}

/// What an entry waits for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Obstacle {
    /// An earlier entry, its writer, or a change that makes the store accept it.
    Event,
    Delay(Duration),
    Backoff(Duration),
    Slot,
    None,
}

/// How far an entry is that somebody waits for.
#[derive(Debug)]
pub(super) enum Progress {
    Ended,
    Sending,
    /// No attempt is running. If that lasts for `patience`, the wait fails with `error`.
    Stalled {
        patience: Duration,
        error: Error,
    },
}

/// The entries of a queue. The sets have them in their order.
#[derive(Debug, Default)]
pub(super) struct Entries {
    by_id: HashMap<EntryId, Entry>,
    acknowledged: BTreeSet<OrderKey>,
    /// The acknowledged entries that are not removals.
    uploads: BTreeSet<OrderKey>,
    /// The entries that wait for earlier ones.
    followers: BTreeSet<OrderKey>,
    bytes: u64,
    /// The source of ids, of sequence numbers and of the times of turns.
    counter: u64,
}

/// The acknowledged changes in a queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueueSize {
    pub(super) entries: usize,
    pub(super) bytes: u64,
    /// How long the first has waited.
    pub(super) age: Duration,
}

impl Entries {
    pub(super) fn next(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    pub(super) fn add(&mut self, standing: Standing, place: QueuePlace, now: Duration) -> EntryId {
        self.counter = self.counter.max(place.sequence);
        let id = EntryId(self.next());
        let entry = Entry {
            standing,
            place,
            bytes: 0,
            queued_at: now,
            demand: Demand::None,
            is_cancelled: false,
            failure: None,
            has_ticket: true,
            has_sender: false,
            is_in_turn: false,
            wake: Arc::default(),
            permits: Vec::new(),
        };
        self.insert(id, entry);
        id
    }

    pub(super) fn get(&mut self, id: EntryId) -> Option<&mut Entry> {
        self.by_id.get_mut(&id)
    }

    pub(super) fn held(&mut self, id: EntryId) -> &mut Entry {
        self.get(id).expect("a ticket or a turn keeps its entry")
    }

    /// Changes an entry, and ends it if it has neither its ticket nor a turn.
    pub(super) fn update(&mut self, id: EntryId, change: impl FnOnce(&mut Entry)) {
        let mut entry = self.remove(id);
        change(&mut entry);
        entry.wake.notify_waiters();
        if entry.has_ticket || entry.is_in_turn {
            self.insert(id, entry);
        }
    }

    pub(super) fn acknowledged(&self) -> Vec<EntryId> {
        self.acknowledged.iter().map(|(_, id)| *id).collect()
    }

    /// Returns the acknowledged entries that are not removals.
    pub(super) fn uploads(&self) -> Vec<EntryId> {
        self.uploads.iter().map(|(_, id)| *id).collect()
    }

    pub(super) fn has_unacknowledged(&self) -> bool {
        self.by_id.len() > self.acknowledged.len()
    }

    pub(super) fn size(&self, now: Duration) -> QueueSize {
        let since = self.first().map_or(now, |id| self.by_id[&id].queued_at);
        QueueSize { entries: self.acknowledged.len(), bytes: self.bytes, age: now - since }
    }

    /// Returns the entries that wait for `id`.
    pub(super) fn followers_of(&self, id: EntryId) -> impl Iterator<Item = (EntryId, &Entry)> {
        let followed = self.by_id.get(&id).filter(|it| it.standing == Standing::Acknowledged);
        let own = followed.map(|it| (it.place.sequence, id));
        let later = own.into_iter().flat_map(|own| self.followers.range(own..));
        later.filter(move |(_, it)| *it != id).map(|(_, it)| (*it, &self.by_id[it]))
    }

    pub(super) fn is_blocked(&self, id: EntryId) -> bool {
        let entry = &self.by_id[&id];
        let QueuePlace { sequence, is_ordered, is_removal, .. } = entry.place;
        let is_behind = (is_ordered && self.first() != Some(id))
            || (is_removal && self.follows_upload((sequence, id)));
        is_behind && !entry.is_cancelled
    }

    /// Returns `None` if the entry has ended.
    pub(super) fn obstacle(&self, id: EntryId, now: Duration) -> Option<Obstacle> {
        let entry = self.by_id.get(&id)?;
        let is_open = matches!(entry.standing, Standing::Overdue(Writer::Saving | Writer::Idle(_)));
        Some(match (entry.demand, &entry.failure) {
            _ if is_open || self.is_blocked(id) => Obstacle::Event,
            (Demand::Now, _) => Obstacle::None,
            (Demand::None, Some(failure)) => match failure.retry_at {
                Some(time) if time <= now => Obstacle::Slot,
                Some(time) => Obstacle::Backoff(time - now),
                None => Obstacle::Event,
            },
            (Demand::None, None)
                if entry.standing == Standing::Acknowledged && now < entry.queued_at + DELAY =>
            {
                Obstacle::Delay(entry.queued_at + DELAY - now)
            }
            (Demand::None | Demand::Soon, _) => Obstacle::Slot,
        })
    }

    /// Ends the delay of these entries and of those that they wait for. Returns the counter.
    pub(super) fn demand_all(&mut self, ids: &[EntryId]) -> u64 {
        let entries = ids.iter().filter_map(|id| self.by_id.get(id));
        let places = entries.filter(|it| !it.is_cancelled).map(|it| it.place);
        let last = places.filter(|it| it.is_follower()).map(|it| it.sequence).max().unwrap_or(0);
        let earlier = self.acknowledged.iter().take_while(|(sequence, _)| *sequence < last);
        for id in Vec::from_iter(earlier.map(|(_, id)| *id).chain(ids.iter().copied())) {
            self.demand(id, Demand::Soon);
        }
        self.counter
    }

    /// Returns how far an entry is, and demands the upload that it needs next.
    ///
    /// Fails if that upload has failed in a turn that began after the counter was at `demanded`.
    pub(super) fn advance(&mut self, id: EntryId, demanded: u64) -> Result<Progress> {
        if !self.by_id.contains_key(&id) {
            return Ok(Progress::Ended);
        }
        let next = self.first().filter(|_| self.is_blocked(id)).unwrap_or(id);
        if let Some(failure) = self.by_id[&next].failure.as_ref().filter(|it| it.began > demanded) {
            return Err(upload_failed(&failure.path).with_source(failure.error.duplicate()));
        }
        self.demand(next, Demand::Now);
        let entry = &self.by_id[&next];
        Ok(match &entry.standing {
            _ if entry.is_in_turn => Progress::Sending,
            Standing::Overdue(Writer::Saving) => Progress::Sending,
            Standing::Overdue(Writer::Idle(path)) => {
                Progress::Stalled { patience: RELEASE_WAIT_MAX, error: upload_failed(path) }
            }
            _ => Progress::Stalled {
                patience: STALL_MAX,
                error: Error::unavailable("an upload has not begun; see `larder status --verbose`"),
            },
        })
    }

    fn demand(&mut self, id: EntryId, demand: Demand) {
        if let Some(entry) = self.by_id.get_mut(&id).filter(|it| it.demand < demand) {
            entry.demand = demand;
            entry.wake.notify_waiters();
        }
    }

    fn first(&self) -> Option<EntryId> {
        self.acknowledged.first().map(|(_, id)| *id)
    }

    fn follows_upload(&self, key: OrderKey) -> bool {
        self.uploads.first().is_some_and(|first| *first < key)
    }

    fn insert(&mut self, id: EntryId, entry: Entry) {
        let key = (entry.place.sequence, id);
        if entry.standing == Standing::Acknowledged {
            self.acknowledged.insert(key);
            self.uploads.extend((!entry.place.is_removal).then_some(key));
        }
        self.followers.extend(entry.place.is_follower().then_some(key));
        self.bytes += entry.bytes;
        self.by_id.insert(id, entry);
    }

    /// Takes an entry out, and wakes those that have waited only for it.
    fn remove(&mut self, id: EntryId) -> Entry {
        let entry = self.by_id.remove(&id).expect("a ticket or a turn keeps its entry");
        let key = (entry.place.sequence, id);
        self.acknowledged.remove(&key);
        self.followers.remove(&key);
        self.bytes -= entry.bytes;
        if self.uploads.remove(&key) {
            let later = self.acknowledged.range(key..).take_while(|it| !self.follows_upload(**it));
            let unblocked = later.map(|(_, id)| &self.by_id[id]);
            unblocked.take_while(|it| it.place.is_removal).for_each(|it| it.wake.notify_waiters());
        }
        if let Some(first) = self.first().filter(|first| self.by_id[first].place.is_ordered) {
            self.by_id[&first].wake.notify_waiters();
        }
        entry
    }
}

impl QueuePlace {
    fn is_follower(self) -> bool {
        self.is_ordered || self.is_removal
    }
}

fn upload_failed(path: &Path) -> Error {
    Error::unavailable(format!(
        "{path} is queued, but its upload has failed; `larder status --verbose` has the remedy"
    ))
}
