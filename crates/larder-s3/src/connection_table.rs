// SPDX-License-Identifier: Apache-2.0
//! Tracks open connections. Clients pool connections that they may never reuse, so at the
//! connection limit the longest-idle ones are closed to admit new ones.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use larder_core::Clock;
use tokio::{sync::watch, task::Id};

/// Minimum interval between warnings about the connection limit.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum idle time before a connection may be evicted. A more recently used connection may have
/// its next request in flight.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// The `IdleSince` value while a request is in progress.
const BUSY: u64 = u64::MAX;

/// The open connections, by task id.
pub(crate) struct ConnectionTable {
    open: HashMap<Id, ConnectionEntry>,
    clock: Clock,
    last_warning: Option<Duration>,
    /// The connections that were open when keep-alive ended, and still are.
    retiring: Option<HashSet<Id>>,
}

struct ConnectionEntry {
    /// Dropping this sender closes the connection.
    running: Option<watch::Sender<()>>,
    idle: IdleSince,
}

/// The time at which a connection became idle, updated by the connection itself.
#[derive(Debug, Clone)]
pub(crate) struct IdleSince(Arc<AtomicU64>);

impl IdleSince {
    pub(crate) fn new(now: Duration) -> Self {
        let idle = Self(Arc::new(AtomicU64::new(BUSY)));
        idle.mark_idle(now);
        idle
    }

    /// Marks the connection as idle after a reply.
    pub(crate) fn mark_idle(&self, now: Duration) {
        self.0.store(nanos(now), Ordering::Relaxed);
    }

    /// Marks the connection as busy with a request.
    pub(crate) fn mark_busy(&self) {
        self.0.store(BUSY, Ordering::Relaxed);
    }
}

impl ConnectionTable {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { open: HashMap::new(), clock, last_warning: None, retiring: None }
    }

    /// Registers a connection, which runs until `running` is dropped or it closes by itself.
    pub(crate) fn insert(&mut self, connection: Id, running: watch::Sender<()>, idle: IdleSince) {
        if self.retiring.is_some() {
            running.send_replace(());
        }
        self.open.insert(connection, ConnectionEntry { running: Some(running), idle });
    }

    /// Unregisters a closed connection.
    pub(crate) fn remove(&mut self, connection: Id) {
        self.open.remove(&connection);
        if let Some(retiring) = &mut self.retiring {
            retiring.remove(&connection);
        }
    }

    /// Makes every connection, including later ones, close after its next reply.
    pub(crate) fn end_keep_alive(&mut self) {
        for running in self.open.values().filter_map(|entry| entry.running.as_ref()) {
            running.send_replace(());
        }
        self.retiring = Some(self.open.keys().copied().collect());
    }

    /// Returns how many connections from before the end of keep-alive are open, or `None` if it has
    /// not ended.
    pub(crate) fn retiring(&self) -> Option<usize> {
        self.retiring.as_ref().map(HashSet::len)
    }

    /// Closes the connections once they are idle. Spares the connections accepted after the end of
    /// keep-alive, which look idle only until their one request arrives.
    pub(crate) fn close(&mut self) {
        match &self.retiring {
            Some(retiring) => self.open.retain(|id, _| !retiring.contains(id)),
            None => self.open.clear(),
        }
    }

    /// Closes up to `count` connections, longest idle first. Returns the number closed.
    pub(crate) fn evict_idle(&mut self, count: usize) -> usize {
        let now = self.clock.elapsed();
        let until = nanos(now.saturating_sub(IDLE_MIN));
        let running = self.open.values_mut().filter(|entry| entry.running.is_some());
        let mut idle: Vec<_> =
            running.map(|entry| (entry.idle.0.load(Ordering::Relaxed), entry)).collect();
        idle.retain(|(since, _)| *since <= until);
        idle.sort_unstable_by_key(|(since, _)| *since);
        let count = count.min(idle.len());
        let idle_count = idle.len();
        idle.into_iter().take(count).for_each(|(_, entry)| entry.running = None);
        if self.last_warning.is_none_or(|last| now >= last + WARNING_INTERVAL) {
            self.last_warning = Some(now);
            tracing::warn!(
                connections = self.open.len(),
                idle = idle_count,
                "s3 connection limit reached; closing the longest-idle connections, or queueing \
                 new ones if none is idle"
            );
        }
        count
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(BUSY)
}
