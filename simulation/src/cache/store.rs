// SPDX-License-Identifier: Apache-2.0
//! A store that has a fixed latency, and bills each top-level directory at Amazon's prices.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use larder_core::Result;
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
}

#[derive(Debug)]
pub(super) struct BilledStore {
    /// Other writers change these without a bill.
    pub(super) objects: MemoryStore,
    timer: Arc<Timer>,
    bills: Mutex<BTreeMap<String, Bill>>,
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
        Self { objects, timer: Arc::clone(timer), bills: Mutex::default() }
    }

    /// Returns the bill of a top-level directory, or for an empty name that of listing the root.
    pub(super) fn bill(&self, directory: &str) -> Bill {
        self.bills.lock().expect("no holder panics").get(directory).copied().unwrap_or_default()
    }

    fn charge(&self, operation: Operation, key: &str) {
        let mut bills = self.bills.lock().expect("no holder panics");
        let bill = bills.entry(key.split('/').next().unwrap_or_default().to_owned()).or_default();
        match operation {
            Operation::Stat | Operation::Read | Operation::Part => bill.reads += 1,
            Operation::List | Operation::Write | Operation::Copy => bill.lists += 1,
            Operation::Delete => {}
        }
    }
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
