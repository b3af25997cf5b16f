// SPDX-License-Identifier: Apache-2.0
//! Counts reads and denied requests per caller and prefix. The counts accumulate until they are
//! collected for the statistics.
//!
//! Each combination of caller and prefix has its own set of counters, a [`UsageAccount`]. Counting
//! a read costs one hash, one map lookup and a few additions. An open file keeps a reference to its
//! counters and skips the lookup.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use larder_core::{
    Payer,
    request::{Phase, WaitAccount, note_account, note_payer},
};
use larder_protocol::wire::message::{CacheOutcome, ReadObserver};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

use crate::{Caller, FrontEndKind, Principal};

/// Limits the number of [`UsageAccount`]s. Beyond this limit, new callers and prefixes are counted
/// per mount instead of per prefix. Beyond twice the limit, they all share one catch-all entry.
const ACCOUNTS_MAX: usize = 8_192;
/// Maximum directory depth of a prefix. `PREFIX_MAX` limits its length in bytes.
const DEPTH_MAX: usize = 3;
const PREFIX_MAX: usize = 120;

/// Usage counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageCounts {
    /// The number of reads.
    pub reads: u64,
    /// Bytes returned by reads.
    pub bytes: u64,
    /// The number of reads that needed at least one byte from the backing store.
    pub misses: u64,
    /// The bytes that came from the store.
    pub missed_bytes: u64,
    /// Requests denied for lack of permission.
    pub refusals: u64,
    /// The time that requests have waited in each [`Phase`].
    #[serde(skip)]
    pub waited: [Duration; Phase::ALL.len()],
}

/// The usage counters of one caller under one prefix.
#[derive(Debug)]
pub struct UsageAccount {
    /// The mount name; empty if unknown.
    pub mount: String,
    /// The leading directories of the keys.
    pub prefix: String,
    /// The caller's identity: a key name, an access key ID, `uid:N`, or `-` for anonymous. `None`
    /// if the caller is a peer.
    pub key: Option<String>,
    /// The client's address, for network clients.
    pub address: Option<IpAddr>,
    counts: Mutex<UsageCounts>,
}

/// All usage accounts, keyed by a hash of mount, prefix, caller and address.
#[derive(Debug, Default)]
pub struct UsageTracker {
    hasher: RandomState,
    accounts: RwLock<HashMap<u64, Arc<UsageAccount>>>,
}

#[derive(Clone, Copy, Hash)]
enum Requester<'a> {
    Key(&'a str),
    User(u32),
    Node,
}

impl<'a> Requester<'a> {
    fn of(caller: &'a Caller) -> Self {
        match &caller.principal {
            _ if caller.front_end == FrontEndKind::Node => Self::Node,
            Principal::Anonymous => Self::Key("-"),
            Principal::Key(id) => Self::Key(id),
            Principal::Restricted(_, holder) => Self::Key(holder.name()),
            Principal::User(uid) => Self::User(*uid),
        }
    }

    fn name(self) -> Option<String> {
        match self {
            Self::Key(name) => Some(name.to_owned()),
            Self::User(uid) => Some(format!("uid:{uid}")),
            Self::Node => None,
        }
    }
}

/// Has `caller` pay for the store requests of the current request, which is not counted as a read.
pub(crate) fn charge_to(caller: &Caller) {
    note_payer(|| Requester::of(caller).name().as_deref().map(Payer::new));
}

impl UsageTracker {
    /// Returns the account to which a caller's accesses to a file are counted.
    pub fn account(&self, caller: &Caller, mount: &str, key: &str) -> Arc<UsageAccount> {
        let requester = Requester::of(caller);
        let account = self
            .find(mount, prefix_of(key), requester, caller.address, ACCOUNTS_MAX)
            .or_else(|| self.find(mount, "", requester, caller.address, 2 * ACCOUNTS_MAX))
            .or_else(|| self.find("", "", Requester::Key("-"), None, usize::MAX))
            .expect("the catch-all account has no limit");
        note_account(Arc::clone(&account) as _);
        account
    }

    fn find(
        &self,
        mount: &str,
        prefix: &str,
        requester: Requester<'_>,
        address: Option<IpAddr>,
        limit: usize,
    ) -> Option<Arc<UsageAccount>> {
        let hash = self.hasher.hash_one((mount, prefix, requester, address));
        {
            let accounts = self.accounts.read();
            let known = accounts.get(&hash);
            if known.is_some() || accounts.len() >= limit {
                return known.cloned();
            }
        }
        let new = UsageAccount {
            mount: mount.into(),
            prefix: prefix.into(),
            key: requester.name(),
            address,
            counts: Mutex::default(),
        };
        let mut accounts = self.accounts.write();
        Some(Arc::clone(accounts.entry(hash).or_insert_with(|| Arc::new(new))))
    }

    /// Returns and resets the counts accumulated since the last call.
    pub fn take(&self) -> Vec<(Arc<UsageAccount>, UsageCounts)> {
        let mut taken = Vec::new();
        self.accounts.write().retain(|_, account| {
            let is_held = Arc::strong_count(account) > 1;
            let counts = std::mem::take(&mut *account.counts.lock());
            if counts != UsageCounts::default() {
                taken.push((Arc::clone(account), counts));
            }
            is_held
        });
        taken
    }
}

impl ReadObserver for UsageAccount {
    fn observe(&self, outcome: CacheOutcome, bytes: u64, missed_bytes: u64) {
        let misses = u64::from(matches!(outcome, CacheOutcome::Part | CacheOutcome::Miss));
        let counts = UsageCounts { reads: 1, bytes, misses, missed_bytes, ..Default::default() };
        self.counts.lock().add(counts);
    }

    fn observe_hits(&self, reads: u64, bytes: u64) {
        self.counts.lock().add(UsageCounts { reads, bytes, ..UsageCounts::default() });
    }
}

impl WaitAccount for UsageAccount {
    fn add_wait(&self, phase: Phase, time: Duration) {
        self.counts.lock().waited[phase as usize] += time;
    }

    fn payer(&self) -> Option<Payer> {
        self.key.as_deref().map(Payer::new)
    }
}

impl UsageAccount {
    /// Counts a denied request.
    pub fn record_denial(&self) {
        self.counts.lock().refusals += 1;
    }
}

impl UsageCounts {
    /// Adds `more` to these counters.
    pub fn add(&mut self, more: Self) {
        self.reads += more.reads;
        self.bytes = self.bytes.saturating_add(more.bytes);
        self.misses += more.misses;
        self.missed_bytes = self.missed_bytes.saturating_add(more.missed_bytes);
        self.refusals += more.refusals;
    }
}

/// Returns the accounting prefix of a key. Partitions (`day=7/`) count toward their table.
fn prefix_of(key: &str) -> &str {
    let names = key.split_inclusive('/').take(DEPTH_MAX);
    let directories = names.take_while(|it| it.ends_with('/') && !it.contains(['=', '\0']));
    let ends = directories.scan(0, |end, it| {
        *end += it.len();
        Some(*end)
    });
    &key[..ends.take_while(|end| *end <= PREFIX_MAX).last().unwrap_or(0)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_the_table_and_not_its_partition() {
        assert_eq!(["f", "a/b/c/d/f", "t/day=7/x/f"].map(prefix_of), ["", "a/b/c/", "t/"]);
    }

    #[test]
    fn accounts_are_bounded_and_lose_no_reads() {
        let usage = UsageTracker::default();
        let caller = Caller::larder();
        let open = usage.account(&caller, "lake", "open/f");
        for at in 0..20_000 {
            usage.account(&caller, "lake", &format!("{at}/f")).observe(CacheOutcome::Miss, 1, 1);
        }
        let taken = usage.take();
        assert!(taken.len() <= ACCOUNTS_MAX + 1);
        assert_eq!(taken.iter().map(|it| it.1.misses).sum::<u64>(), 20_000);
        open.observe_hits(1, 1);
        assert_eq!(usage.take()[0].0.prefix, "open/");
    }
}
