// SPDX-License-Identifier: Apache-2.0
//! The queues of announced files: decides which file is prefetched next. Does no I/O.
//!
//! Prefetching too far ahead would evict files before they are read. Each queue therefore records
//! what it has fetched until that is read or expires, and pauses at its share of a limit. The
//! limit is divided equally among the keys, and a key's share among its queues.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use larder_protocol::wire::prefetch::Prefetched;

/// Maximum entries that one key may have waiting.
pub const QUEUED_MAX: usize = 100_000;
/// How long an entry may wait, and how long an unread file counts against its queue.
pub(super) const LIFETIME: Duration = Duration::from_secs(600);
/// Maximum queues of one key.
const QUEUES_MAX: usize = 1_024;
/// The memory of an empty queue with its name, in bytes.
const QUEUE_COST: u64 = 1_024;
/// Maximum prefetched files that are unread. The worker tracks only a limited number of them.
const UNREAD_FILES_MAX: usize = 10_000;
/// A file up to this size is fetched entirely even if that exceeds the share, because its rest
/// would cost another request. A file of unknown size is assumed to be this large.
const WHOLE_MAX: u64 = 8 << 20;

/// Names a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct QueueId {
    /// The key that owns the queue.
    pub(super) key: String,
    pub(super) name: String,
}

/// Identifies a prefetch in flight.
#[derive(Debug, Clone)]
pub(super) struct Ticket {
    queue: QueueId,
    number: u64,
}

/// The queues of all keys.
#[derive(Debug)]
pub(super) struct Queues<T> {
    keys: BTreeMap<String, KeyQueues<T>>,
    /// The bytes of memory that waiting entries may still take.
    free: u64,
    /// Maximum bytes that are prefetched and unread.
    pub(super) unread_max: u64,
    /// The number of prefetches started.
    turn: u64,
}

#[derive(Debug)]
struct KeyQueues<T> {
    queues: BTreeMap<String, Queue<T>>,
    /// The key's own limit for unread bytes.
    unread_max: u64,
    waiting: usize,
    memory: u64,
    in_flight: usize,
    last_turn: u64,
}

#[derive(Debug)]
struct Queue<T> {
    waiting: VecDeque<WaitingEntry<T>>,
    /// The bytes reserved for each ticket.
    in_flight: BTreeMap<u64, u64>,
    /// The fetched ranges with their deadline.
    unread: Vec<(Prefetched, Duration)>,
    /// The bytes that are being prefetched, or were prefetched and have not been read yet.
    ahead: u64,
    /// A moving average of the entries' lengths.
    length: Option<u64>,
    /// The number of expired entries that have not been reported.
    expired: u64,
    /// When an entry last expired.
    last_expiry: Duration,
    last_turn: u64,
}

/// An entry whose prefetch has not started.
#[derive(Debug)]
struct WaitingEntry<T> {
    entry: T,
    /// The memory that the entry takes, in bytes.
    cost: u64,
    /// When the entry expires.
    deadline: Duration,
}

impl<T> Queues<T> {
    /// Creates queues whose waiting entries may take `memory` bytes.
    pub(super) fn new(memory: u64) -> Self {
        Self { keys: BTreeMap::new(), free: memory, unread_max: 0, turn: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Appends an entry that takes `cost` bytes of memory. Returns `false` if there is no room. A
    /// key may take as much memory as it leaves to others.
    pub(super) fn push(&mut self, id: &QueueId, entry: T, cost: u64, now: Duration) -> bool {
        let known = self.keys.get(&id.key);
        let is_new = !known.is_some_and(|key| key.queues.contains_key(&id.name));
        let (waiting, memory, queues) =
            known.map_or((0, 0, 0), |key| (key.waiting, key.memory, key.queues.len()));
        let needed = cost + if is_new { QUEUE_COST } else { 0 };
        if waiting >= QUEUED_MAX || memory + needed > self.free || (is_new && queues >= QUEUES_MAX)
        {
            return false;
        }
        let key = self.keys.entry(id.key.clone()).or_insert_with(KeyQueues::new);
        let queue = key.queues.entry(id.name.clone()).or_insert_with(Queue::new);
        queue.waiting.push_back(WaitingEntry { entry, cost, deadline: now + LIFETIME });
        (key.waiting, key.memory, self.free) = (waiting + 1, memory + needed, self.free - needed);
        true
    }

    /// Limits the unread bytes of one key.
    pub(super) fn limit_key(&mut self, key: &str, unread_max: u64) {
        self.keys.get_mut(key).into_iter().for_each(|key| key.unread_max = unread_max);
    }

    /// Empties a queue, and stops counting what it has fetched.
    pub(super) fn clear(&mut self, id: &QueueId) {
        let Some(key) = self.keys.get_mut(&id.key) else { return };
        let Some(queue) = key.queues.get_mut(&id.name) else { return };
        let (count, memory) = queue.remove_first(queue.waiting.len());
        queue.retain_unread(|_, _| false);
        (key.waiting, key.memory) = (key.waiting - count, key.memory - memory);
        self.free += memory;
    }

    /// Removes the waiting entries that match from all queues.
    pub(super) fn remove(&mut self, is_match: impl Fn(&T) -> bool) {
        for key in self.keys.values_mut() {
            for queue in key.queues.values_mut() {
                queue.waiting.retain(|WaitingEntry { entry, cost, .. }| {
                    let is_removed = is_match(entry);
                    if is_removed {
                        (key.waiting, key.memory) = (key.waiting - 1, key.memory - cost);
                        self.free += cost;
                    }
                    !is_removed
                });
            }
        }
    }

    /// Returns how many entries wait in a queue, and how many have expired since the last call.
    pub(super) fn report(&mut self, id: &QueueId) -> (usize, u64) {
        self.queue(id)
            .map_or((0, 0), |queue| (queue.waiting.len(), std::mem::take(&mut queue.expired)))
    }

    /// Takes the entry to prefetch next, from the key with the fewest prefetches in flight.
    pub(super) fn start_next(&mut self) -> Option<(Ticket, T)> {
        let keys = self.keys.len();
        let unread_max = self.unread_max;
        // Shares shrink as keys arrive, so what was fetched under earlier shares can exceed the
        // limit.
        let queues = self.keys.values().flat_map(|key| key.queues.values());
        if queues.map(|queue| queue.ahead).sum::<u64>() >= unread_max.saturating_mul(2) {
            return None;
        }
        let ready = self.keys.iter().filter_map(|(name, key)| {
            let (bytes, files) = key.queue_share(unread_max, keys);
            let ready = key.queues.iter().filter(|(_, queue)| queue.is_ready(bytes, files));
            let (queue, _) = ready.min_by_key(|(_, queue)| queue.last_turn)?;
            Some(((key.in_flight, key.last_turn), name, queue))
        });
        let (_, key, name) = ready.min_by_key(|(order, ..)| *order)?;
        let id = QueueId { key: key.clone(), name: name.clone() };
        let key = self.keys.get_mut(&id.key)?;
        let queue = key.queues.get_mut(&id.name)?;
        let WaitingEntry { entry, cost, .. } = queue.waiting.pop_front()?;
        self.turn += 1;
        queue.reserve(self.turn, queue.length.unwrap_or(WHOLE_MAX));
        (queue.last_turn, key.last_turn) = (self.turn, self.turn);
        (key.waiting, key.memory) = (key.waiting - 1, key.memory - cost);
        key.in_flight += 1;
        self.free += cost;
        Some((Ticket { queue: id, number: self.turn }, entry))
    }

    /// Returns how many of its `length` bytes a prefetch may fetch, and reserves them.
    pub(super) fn grant(&mut self, ticket: &Ticket, length: u64) -> u64 {
        let key = self.keys.get(&ticket.queue.key);
        let (share, _) =
            key.map_or((0, 0), |key| key.queue_share(self.unread_max, self.keys.len()));
        let Some(queue) = self.queue(&ticket.queue) else { return 0 };
        queue.reserve(ticket.number, 0);
        let granted = length.min(share.saturating_sub(queue.ahead).max(WHOLE_MAX));
        queue.reserve(ticket.number, granted);
        queue.length = Some(queue.length.map_or(length, |mean| mean - mean / 4 + length / 4));
        granted
    }

    /// Ends a prefetch. The fetched bytes count against the ticket's queue until they are read.
    pub(super) fn finish(&mut self, ticket: &Ticket, fetched: Option<Prefetched>, now: Duration) {
        let Some(key) = self.keys.get_mut(&ticket.queue.key) else { return };
        let Some(queue) = key.queues.get_mut(&ticket.queue.name) else { return };
        key.in_flight -= 1;
        queue.ahead -= queue.in_flight.remove(&ticket.number).unwrap_or(0);
        if let Some(fetched) = fetched {
            queue.ahead += fetched.range.length();
            queue.unread.push((fetched, now + LIFETIME));
        }
    }

    /// Drops what has expired or has been read, and the queues that are then empty. Returns
    /// whether that made room for more prefetches.
    pub(super) fn sweep(&mut self, now: Duration, is_unread: impl Fn(Prefetched) -> bool) -> bool {
        let mut has_freed = false;
        for key in self.keys.values_mut() {
            let memory_before = key.memory;
            key.queues.retain(|_, queue| {
                let due = queue.waiting.partition_point(|entry| entry.deadline <= now);
                let (count, memory) = queue.remove_first(due);
                if count > 0 {
                    queue.expired += count as u64;
                    queue.last_expiry = now;
                }
                has_freed |= queue.retain_unread(|it, deadline| now < deadline && is_unread(it));
                let is_idle = queue.is_idle(now);
                key.waiting -= count;
                key.memory -= memory + if is_idle { QUEUE_COST } else { 0 };
                !is_idle
            });
            self.free += memory_before - key.memory;
        }
        self.keys.retain(|_, key| !key.queues.is_empty());
        has_freed
    }

    fn queue(&mut self, id: &QueueId) -> Option<&mut Queue<T>> {
        self.keys.get_mut(&id.key)?.queues.get_mut(&id.name)
    }
}

impl<T> KeyQueues<T> {
    fn new() -> Self {
        let queues = BTreeMap::new();
        let unread_max = u64::MAX;
        Self { queues, unread_max, waiting: 0, memory: 0, in_flight: 0, last_turn: 0 }
    }

    /// Returns the unread bytes and files that each queue may have, if there are `keys` keys.
    fn queue_share(&self, unread_max: u64, keys: usize) -> (u64, usize) {
        let queues = self.queues.len().max(1);
        let bytes = (unread_max / keys as u64).min(self.unread_max) / queues as u64;
        (bytes, (UNREAD_FILES_MAX / keys / queues).max(1))
    }
}

impl<T> Queue<T> {
    fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            in_flight: BTreeMap::new(),
            unread: Vec::new(),
            ahead: 0,
            length: None,
            expired: 0,
            last_expiry: Duration::ZERO,
            last_turn: 0,
        }
    }

    fn is_ready(&self, bytes: u64, files: usize) -> bool {
        let has_room = self.ahead < bytes && self.in_flight.len() + self.unread.len() < files;
        has_room && !self.waiting.is_empty()
    }

    fn is_idle(&self, now: Duration) -> bool {
        let has_news = self.expired > 0 && now < self.last_expiry + LIFETIME;
        self.waiting.is_empty() && self.in_flight.is_empty() && self.unread.is_empty() && !has_news
    }

    /// Sets the bytes that are reserved for a ticket.
    fn reserve(&mut self, ticket: u64, bytes: u64) {
        self.ahead = self.ahead + bytes - self.in_flight.insert(ticket, bytes).unwrap_or(0);
    }

    /// Removes the first `count` waiting entries. Returns their number and their memory.
    fn remove_first(&mut self, count: usize) -> (usize, u64) {
        let memory = self.waiting.drain(..count).map(|entry| entry.cost).sum();
        self.waiting.shrink_to(2 * self.waiting.len());
        (count, memory)
    }

    /// Keeps counting the fetched ranges that `keep` accepts. Returns whether any was dropped.
    fn retain_unread(&mut self, keep: impl Fn(Prefetched, Duration) -> bool) -> bool {
        let dropped = self.unread.extract_if(.., |(it, deadline)| !keep(*it, *deadline));
        let bytes: u64 = dropped.map(|(it, _)| it.range.length()).sum();
        self.ahead -= bytes;
        bytes > 0
    }
}

#[cfg(test)]
mod tests {
    use larder_core::{ByteRange, ContentId, Random};

    use super::*;

    const MIB: u64 = 1 << 20;
    const START: Duration = Duration::ZERO;

    fn id(key: &str, name: &str) -> QueueId {
        QueueId { key: key.into(), name: name.into() }
    }

    fn queues(unread_max: u64) -> Queues<u64> {
        Queues { unread_max, ..Queues::new(MIB) }
    }

    fn fill(queues: &mut Queues<u64>, id: &QueueId, entries: std::ops::Range<u64>) -> usize {
        entries.filter(|entry| queues.push(id, *entry, 100, START)).count()
    }

    fn fetched(entry: u64, length: u64) -> Option<Prefetched> {
        Some(Prefetched { content: ContentId(entry.into()), range: ByteRange::new(0, length) })
    }

    /// Prefetches files of `length` bytes until the queues pause.
    fn run(queues: &mut Queues<u64>, length: u64) -> Vec<u64> {
        let next = || {
            let (ticket, entry) = queues.start_next()?;
            let granted = queues.grant(&ticket, length);
            queues.finish(&ticket, fetched(entry, granted), START);
            Some(entry)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn keys_take_turns_and_so_do_their_queues() {
        let mut queues = queues(1_000 * MIB);
        fill(&mut queues, &id("a", "x"), 0..2);
        fill(&mut queues, &id("a", "y"), 10..12);
        fill(&mut queues, &id("b", ""), 20..23);
        assert_eq!(run(&mut queues, 1), [0, 20, 10, 21, 1, 22, 11]);
    }

    #[test]
    fn a_queue_pauses_until_its_files_are_read_and_leaves_room_for_others() {
        let mut queues = queues(4 * MIB);
        fill(&mut queues, &id("a", ""), 0..10);
        assert_eq!(run(&mut queues, MIB), [0, 1, 2, 3]);
        assert!(!queues.sweep(START, |_| true));
        assert!(queues.sweep(START, |it| it.content != ContentId(1)));
        assert_eq!(run(&mut queues, MIB), [4]);
        fill(&mut queues, &id("b", ""), 20..30);
        assert_eq!(run(&mut queues, MIB), [20, 21]);
        queues.sweep(LIFETIME, |_| true);
        assert_eq!([queues.report(&id("a", "")), queues.report(&id("a", ""))], [(0, 5), (0, 0)]);
    }

    #[test]
    fn a_huge_file_is_fetched_only_up_to_the_share() {
        let mut queues = queues(100 * MIB);
        fill(&mut queues, &id("a", ""), 0..10);
        let (ticket, _) = queues.start_next().expect("room");
        assert_eq!(queues.grant(&ticket, 5_000 * MIB), 100 * MIB);
        assert!(queues.start_next().is_none());
    }

    #[test]
    fn a_full_key_leaves_memory_to_others() {
        let mut queues = queues(0);
        let first = fill(&mut queues, &id("a", ""), 0..20_000);
        let second = fill(&mut queues, &id("b", ""), 0..20_000);
        assert!((5_000..5_300).contains(&first) && second > 2_500, "{first} {second}");
    }

    #[test]
    fn all_memory_returns_after_any_sequence_of_calls() {
        let mut queues = queues(64 * MIB);
        let random = Random::seeded(1);
        let mut now = START;
        let mut tickets = Vec::new();
        for step in 0..20_000 {
            let id = id(&random.below(3).to_string(), &random.below(3).to_string());
            match random.below(20) {
                0 => queues.clear(&id),
                1 => _ = queues.sweep(now, |_| random.below(2) == 0),
                2 => now += Duration::from_secs(random.below(100)),
                3..7 => tickets.extend(queues.start_next().map(|(ticket, _)| ticket)),
                7..11 if let Some(ticket) = tickets.pop() => {
                    let granted = queues.grant(&ticket, random.below(20 * MIB));
                    queues.finish(&ticket, fetched(step, granted + 1), now);
                }
                _ => _ = queues.push(&id, step, random.below(2_000), now),
            }
        }
        tickets.iter().for_each(|ticket| queues.finish(ticket, None, now));
        (1..=2).for_each(|times| _ = queues.sweep(now + times * LIFETIME, |_| true));
        assert!(queues.is_empty());
        assert_eq!(queues.free, MIB);
    }
}
