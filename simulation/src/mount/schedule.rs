// SPDX-License-Identifier: Apache-2.0
//! Decides the order of concurrent store requests.
//!
//! A request passes two gates: one before the store sees it, and one before the node sees the
//! response. It is held at each until everything else waits too.

use larder_core::Random;
use tokio::sync::oneshot::{Receiver, Sender, channel};

/// Which of the held requests goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// The one that came last, so that a writer does all it can between two steps of another.
    Newest,
    /// Any, by this seed.
    Random(u64),
}

/// A moment at which a request is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    /// This many gates have been reached.
    Gate(u64),
    /// This many gates have been reached by requests that change the store.
    GateOfChange(u64),
    /// A server has crashed.
    Crash,
}

/// The default holds no request.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    pub(crate) is_holding: bool,
    random: Option<Random>,
    held: Vec<Sender<()>>,
    pub(crate) has_crashed: bool,
    gates: u64,
    gates_of_changes: u64,
}

impl Schedule {
    pub(crate) fn new(order: Order) -> Self {
        let random = match order {
            Order::Newest => None,
            Order::Random(seed) => Some(Random::seeded(seed)),
        };
        Self { is_holding: true, random, ..Self::default() }
    }

    /// Counts a request at a gate, and returns what it must wait for.
    pub(crate) fn arrive(&mut self, is_change: bool) -> Option<Receiver<()>> {
        self.gates += 1;
        self.gates_of_changes += u64::from(is_change);
        let (open, opened) = self.is_holding.then(channel)?;
        self.held.push(open);
        Some(opened)
    }

    pub(crate) fn has_reached(&self, moment: Moment) -> bool {
        match moment {
            Moment::Gate(count) => self.gates >= count,
            Moment::GateOfChange(count) => self.gates_of_changes >= count,
            Moment::Crash => self.has_crashed,
        }
    }

    /// Lets a request go on, and returns whether one was held.
    pub(crate) fn release_one(&mut self) -> bool {
        let Some(newest) = self.held.len().checked_sub(1) else { return false };
        let chosen = self.random.as_ref().map_or(newest, |it| it.below(newest as u64 + 1) as usize);
        _ = self.held.remove(chosen).send(());
        true
    }
}
