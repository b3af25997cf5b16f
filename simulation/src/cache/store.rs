// SPDX-License-Identifier: Apache-2.0
//! A store that has a fixed latency, and bills each top-level directory at Amazon's prices.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex},
    time::Duration,
};

use larder_core::{Cause, Result};
use larder_doubles::MemoryStore;
use larder_protocol::mounts::Prices;
use larder_ufs::layer::{Layer, Operation};

use super::timer::Timer;

pub(super) const LATENCY: Duration = Duration::from_millis(20);

/// The requests that a store charges for.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Bill {
    pub(super) reads: u64,
    /// Listings and writes.
    pub(super) lists: u64,
    /// How many of the reads have prefetched a file that nobody has read since.
    pub(super) lost_bets: u64,
}

#[derive(Debug)]
pub(super) struct BilledStore {
    /// Other writers change these without a bill.
    pub(super) objects: MemoryStore,
    timer: Arc<Timer>,
    bills: Mutex<BTreeMap<String, Bill>>,
    bets: Mutex<HashMap<String, Bets>>,
}

/// The prefetches of one file.
#[derive(Debug, Default)]
struct Bets {
    /// Whether the file has not been read since the last one.
    is_open: bool,
    /// The earlier ones that no read has followed.
    lost: u64,
}

impl Bill {
    /// Returns the price in US dollars.
    pub(super) fn cost(self) -> f64 {
        Prices::AMAZON_S3.cost(self.reads as f64, 0.0)
            + Prices::AMAZON_S3.cost_of_lists(self.lists as f64)
    }
}

impl BilledStore {
    pub(super) fn new(timer: &Arc<Timer>) -> Self {
        let objects = MemoryStore::new("lake", timer.clock.clone());
        Self { objects, timer: Arc::clone(timer), bills: Mutex::default(), bets: Mutex::default() }
    }

    /// Returns the bill of a top-level directory, or for an empty name that of listing the root.
    pub(super) fn bill(&self, directory: &str) -> Bill {
        let bill = self.bills.lock().expect("no holder panics").get(directory).copied();
        let bets = self.bets.lock().expect("no holder panics");
        let own = bets.iter().filter(|(key, _)| top_directory(key) == directory);
        let lost_bets = own.map(|(_, it)| it.lost + u64::from(it.is_open)).sum();
        Bill { lost_bets, ..bill.unwrap_or_default() }
    }

    /// Records that a program has read a file.
    pub(super) fn record_read(&self, key: &str) {
        if let Some(bets) = self.bets.lock().expect("no holder panics").get_mut(key) {
            bets.is_open = false;
        }
    }

    fn charge(&self, operation: Operation, key: &str) {
        let mut bills = self.bills.lock().expect("no holder panics");
        let bill = bills.entry(top_directory(key).to_owned()).or_default();
        match operation {
            Operation::Stat | Operation::Read | Operation::Part => bill.reads += 1,
            Operation::List | Operation::Write | Operation::Copy => bill.lists += 1,
            Operation::Delete => {}
        }
        if matches!(operation, Operation::Read) && Cause::current() == Some(Cause::Prefetch) {
            let mut bets = self.bets.lock().expect("no holder panics");
            let bets = bets.entry(key.to_owned()).or_default();
            bets.lost += u64::from(std::mem::replace(&mut bets.is_open, true));
        }
    }
}

fn top_directory(key: &str) -> &str {
    key.split('/').next().unwrap_or_default()
}

impl Layer for BilledStore {
    type Inner = MemoryStore;

    fn inner(&self) -> &MemoryStore {
        &self.objects
    }

    async fn once<T: Send>(
        &self,
        operation: Operation,
        key: &str,
        call: impl Future<Output = Result<T>> + Send,
    ) -> Result<T> {
        self.charge(operation, key);
        self.timer.sleep(LATENCY).await;
        call.await
    }
}
