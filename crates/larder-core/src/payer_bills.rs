// SPDX-License-Identifier: Apache-2.0
//! Counts the store requests of each [`Payer`].

use std::{collections::HashMap, mem, sync::Arc};

use parking_lot::Mutex;

use crate::{metric::StoreTotals, payer::Payer};

/// The most pairs of mount and payer between two samples. Further requests have no payer.
const BILLS_MAX: usize = 16_384;

/// The store requests of each payer since they were last taken.
#[derive(Debug, Default)]
pub struct PayerBills(Mutex<HashMap<(Arc<str>, Payer), StoreTotals>>);

impl PayerBills {
    /// Adds requests or bytes to the bill that `payer` has in `mount`.
    pub fn add(&self, mount: &Arc<str>, payer: &Payer, more: StoreTotals) {
        let mut bills = self.0.lock();
        let key = (Arc::clone(mount), payer.clone());
        if bills.len() < BILLS_MAX || bills.contains_key(&key) {
            let bill = bills.entry(key).or_default();
            bill.requests += more.requests;
            bill.lists += more.lists;
            bill.read_bytes += more.read_bytes;
        }
    }

    /// Returns and resets the bills, by mount and payer.
    pub fn take(&self) -> HashMap<(Arc<str>, Payer), StoreTotals> {
        mem::take(&mut self.0.lock())
    }
}
