// SPDX-License-Identifier: Apache-2.0
//! The directories that this node lists, and when the others must hear of them. No I/O; the caller
//! supplies the time.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    time::Duration,
};

use larder_client::QueuePermit;

use super::messages::LIST_BYTES_MAX;
use crate::names::PinnedDelegation;

/// How long a directory in which nothing is queued stays open.
const UNUSED_MAX: Duration = Duration::from_secs(2);
/// How long this node writes through in a directory after a recall.
const SUSPENSION: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct OwnDirectories {
    /// Those in which it queues or has lately queued, by their URIs.
    queues: BTreeMap<String, OwnDirectory>,
    /// Those with stranded changes, at the last publication.
    stranded: BTreeSet<String>,
    /// Whether a call waits for a publication that has not begun.
    is_publication_requested: bool,
    /// Whether the lists must be sent even if they are unchanged.
    is_repetition_due: bool,
}

#[derive(Debug, Default)]
struct OwnDirectory {
    phase: Phase,
    /// Each queued change has a clone.
    permit: QueuePermit,
    pin: Option<PinnedDelegation>,
    used: Duration,
    /// Until when it is not opened again.
    suspended_until: Duration,
    /// Whether it is closed, and the other nodes have not been told.
    needs_withdrawal: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// Not all nodes know of it yet.
    Announcing,
    /// Changes are queued.
    Open,
    /// It takes no more changes, but still has some.
    Draining,
    /// Nothing is queued. It is remembered for a while, so that a recall still suspends it.
    #[default]
    Closed,
}

impl OwnDirectories {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.stranded.is_empty()
    }

    /// Returns a permit if `directory` is open, and still delegated to this node.
    pub(super) fn permit(&mut self, directory: &str, now: Duration) -> Option<QueuePermit> {
        let own = self.queues.get_mut(directory).filter(|it| it.phase == Phase::Open)?;
        own.used = now;
        own.is_delegated(now).then(|| own.permit.clone())
    }

    pub(super) fn may_open(&self, directory: &str, now: Duration) -> bool {
        let is_free = |it: &OwnDirectory| it.phase == Phase::Closed && it.suspended_until <= now;
        let bytes: usize = self.listed().map(String::len).sum();
        self.queues.get(directory).is_none_or(is_free) && bytes < LIST_BYTES_MAX
    }

    /// Begins to open a directory, before it is announced.
    pub(super) fn begin_opening(&mut self, directory: &str, pin: PinnedDelegation, now: Duration) {
        let own = self.queues.entry(directory.to_owned()).or_default();
        own.phase = Phase::Announcing;
        own.pin = Some(pin);
        own.used = now;
    }

    /// Opens a directory of which all nodes know, unless it has been recalled meanwhile.
    pub(super) fn finish_opening(&mut self, directory: &str) {
        if let Some(own) = self.queues.get_mut(directory).filter(|it| it.phase == Phase::Announcing)
        {
            own.phase = Phase::Open;
        }
    }

    /// Returns the permit of a change that a previous process has queued.
    pub(super) fn resume(&mut self, directory: &str, now: Duration) -> QueuePermit {
        self.is_repetition_due = true;
        let own = self.queues.entry(directory.to_owned()).or_default();
        own.phase = Phase::Draining;
        own.used = now;
        own.permit.clone()
    }

    /// Closes the directories in which nothing is queued, however recently they were used.
    pub(super) fn close_idle(&mut self, now: Duration) {
        for own in self.queues.values_mut() {
            if own.phase != Phase::Announcing && !own.permit.is_in_use() {
                own.begin_draining();
                own.close_if_drained(now);
            }
        }
    }

    pub(super) fn request_publication(&mut self) {
        self.is_publication_requested = true;
    }

    /// Returns whether the list of queues must be sent, or `None` if another publication has begun
    /// since the last request.
    pub(super) fn begin_publication(&mut self) -> Option<bool> {
        take(&mut self.is_publication_requested).then(|| {
            let mut is_due = take(&mut self.is_repetition_due);
            self.queues.values_mut().for_each(|it| is_due |= take(&mut it.needs_withdrawal));
            is_due
        })
    }

    /// Returns whether `directories` differ from those of the last publication.
    pub(super) fn replace_stranded(&mut self, directories: &BTreeSet<String>) -> bool {
        let has_changed = self.stranded != *directories;
        self.stranded.clone_from(directories);
        has_changed
    }

    /// Stops queuing in `directory` for a while. Returns whether it must be drained now.
    pub(super) fn suspend(&mut self, directory: &str, now: Duration) -> bool {
        let Some(own) = self.queues.get_mut(directory) else { return false };
        own.suspended_until = now + SUSPENSION;
        own.begin_draining()
    }

    /// Closes `directory` if it is drained, and returns whether it is closed.
    pub(super) fn close_if_drained(&mut self, directory: &str, now: Duration) -> bool {
        self.queues.get_mut(directory).is_none_or(|it| it.close_if_drained(now))
    }

    /// Lets other nodes change a directory whose uploads fail. Those then rely on preconditions.
    pub(super) fn unpin(&mut self, directory: &str) {
        if let Some(own) = self.queues.get_mut(directory).filter(|it| it.phase == Phase::Draining) {
            own.pin = None;
        }
    }

    /// Closes the unused directories, and returns those that must be drained now. The lists are
    /// then due again.
    pub(super) fn sweep(&mut self, now: Duration) -> Vec<String> {
        let mut recalled = Vec::new();
        for (directory, own) in &mut self.queues {
            let is_unused = !own.permit.is_in_use() && own.used + UNUSED_MAX <= now;
            if is_unused {
                own.begin_draining();
            } else if !own.is_delegated(now) && own.begin_draining() {
                recalled.push(directory.clone());
            }
            own.close_if_drained(now);
        }
        self.queues.retain(|_, it| {
            it.phase != Phase::Closed || now < it.suspended_until.max(it.used + SUSPENSION)
        });
        self.is_repetition_due |= self.listed().next().is_some() || !self.stranded.is_empty();
        recalled
    }

    /// Returns the queues that the other nodes must know of.
    pub(super) fn listed(&self) -> impl Iterator<Item = &String> {
        self.queues
            .iter()
            .filter(|(_, it)| it.phase != Phase::Closed)
            .map(|(directory, _)| directory)
    }
}

impl OwnDirectory {
    fn is_delegated(&self, now: Duration) -> bool {
        self.pin.as_ref().is_some_and(|it| it.renew(now))
    }

    fn begin_draining(&mut self) -> bool {
        let was_open = matches!(self.phase, Phase::Announcing | Phase::Open);
        if was_open {
            self.phase = Phase::Draining;
        }
        was_open
    }

    fn close_if_drained(&mut self, now: Duration) -> bool {
        if self.phase == Phase::Draining && !self.permit.is_in_use() {
            self.phase = Phase::Closed;
            self.pin = None;
            self.needs_withdrawal = true;
            self.used = now;
        }
        self.phase == Phase::Closed
    }
}
