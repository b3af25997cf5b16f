// SPDX-License-Identifier: Apache-2.0
//! One at a time works on the copies of a store, in all clusters: else a removal would take a copy
//! that a snapshot in the making counts on.
//!
//! Each try leaves a mark of its own, `busy/NAME@NODE-TRY`, before it looks for others, so of two
//! at least one gives way. It writes the mark again and again, and ends if it can't. So a mark is
//! left over when it is old by the store's clock, or when its node knows nothing of its try.

use std::{
    collections::HashSet,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::TryStreamExt;
use larder_core::{Clock, Error, Key, Random, Result, path::SNAPSHOTS};

use crate::shelf::Shelf;

const RENEW_EVERY: Duration = Duration::from_secs(60);
/// Without a renewal for so long the work ends, …
const HOLDS_FOR: Duration = Duration::from_secs(5 * 60);
/// … well before others take its mark for left over.
const LEFT_AFTER: Duration = Duration::from_secs(15 * 60);

/// The tries of one node.
#[derive(Debug)]
pub(crate) struct Turns {
    node: String,
    clock: Clock,
    random: Random,
    under_way: Mutex<HashSet<String>>,
}

fn key_of(mark: &str) -> Result<Key> {
    Key::new(&format!("{SNAPSHOTS}busy/{mark}"))
}

impl Turns {
    pub(crate) fn new(node: String, clock: Clock) -> Self {
        Self { node, clock, random: Random::new(), under_way: Mutex::default() }
    }

    /// Does work on the copies of the snapshot `name`, unless somebody else works on copies.
    pub(crate) async fn alone(
        &self,
        shelf: &Shelf,
        name: &str,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        // A mark does not wait behind the work that it is for.
        let shelf = &Shelf { mounted: shelf.mounted.clone(), store: shelf.mounted.foreground() };
        let mark = format!("{name}@{}-{:016x}", self.node, self.random.next());
        let key = key_of(&mark)?;
        self.under_way().insert(mark.clone());
        let work = async {
            shelf.write_empty(&key).await?;
            self.look_for_others(shelf, name, &mark).await?;
            work.await
        };
        let done = tokio::select! {
            biased;
            error = self.renew(shelf, &key) => Err(error),
            done = work => done,
        };
        self.under_way().remove(&mark);
        done.and(shelf.store.delete(&key).await)
    }

    async fn look_for_others(&self, shelf: &Shelf, name: &str, own: &str) -> Result<()> {
        let all: Vec<_> = shelf.files(key_of("")?.as_str(), "").try_collect().await?;
        let now = all.iter().find(|it| it.key.as_str() == own).map(|it| it.status.modified);
        let now = now.ok_or_else(|| Error::unavailable("the store's listing lags; repeat it"))?;
        for other in &all {
            let mark = other.key.as_str();
            let (whose, is_left) = match mark.split_once('@') {
                _ if mark == own => continue,
                Some((whose, by)) if by.starts_with(&self.node) => {
                    (whose, !self.under_way().contains(mark))
                }
                Some((whose, _)) => (whose, now.since(other.status.modified) > LEFT_AFTER),
                // Earlier releases write the name alone, and once.
                None => (mark, mark == name),
            };
            if !is_left {
                return Err(Error::unavailable(format!(
                    "the snapshot {whose} is being made or removed; wait, or if that broke off, \
                     repeat it, on its node or after 15 minutes"
                )));
            }
            shelf.store.delete(&key_of(mark)?).await?;
        }
        Ok(())
    }

    /// Ends when the mark can't be counted on. Time is the calendar's, which goes on while a
    /// machine sleeps.
    async fn renew(&self, shelf: &Shelf, key: &Key) -> Error {
        let mut renewed = self.clock.now();
        loop {
            self.clock.sleep(RENEW_EVERY).await;
            let began = self.clock.now();
            if began.since(renewed) > HOLDS_FOR {
                return Error::unavailable("the store took no writes for minutes; repeat it");
            }
            if let Ok(Ok(())) = tokio::time::timeout(RENEW_EVERY, shelf.write_empty(key)).await {
                renewed = began;
            }
        }
    }

    fn under_way(&self) -> MutexGuard<'_, HashSet<String>> {
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
