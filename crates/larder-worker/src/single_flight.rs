// SPDX-License-Identifier: Apache-2.0
//! Request deduplication: concurrent calls with the same key run the work once and share the
//! result. The work runs in its own task, so it continues if the caller that started it is
//! cancelled. If a foreground reader joins work that a background job started, the work gets the
//! reader's priority.

use std::{collections::HashMap, hash::Hash, sync::Arc};

use larder_core::{Error, Result, TaskKind, request::SharedWork};
use larder_protocol::wire::batch::BatchScope;
use larder_ufs::priority::{Priority, Urgency};
use parking_lot::Mutex;
use tokio::sync::watch;

type Shared<T> = Option<Arc<Result<T>>>;
type Table<K, T> = HashMap<K, Flight<T>>;

struct Flight<T> {
    result: watch::Receiver<Shared<T>>,
    priority: Priority,
    waits: SharedWork,
}

/// In-flight work by key.
#[derive(derive_more::Debug)]
#[debug("SingleFlight")]
pub(crate) struct SingleFlight<K, T> {
    in_flight: Arc<Mutex<Table<K, T>>>,
}

impl<K, T> SingleFlight<K, T>
where
    K: Eq + Hash + Clone + Send + 'static,
    T: Clone + Send + Sync + 'static,
{
    pub(crate) fn new() -> Self {
        Self { in_flight: Arc::default() }
    }

    /// Returns the result of the in-flight work for `key`, or starts `work` if there is none.
    pub(crate) async fn run<F>(
        &self,
        key: K,
        urgency: Urgency,
        work: impl FnOnce(Priority) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (mut result, waits) = self.join_or_start(key, urgency, work);
        let _following = waits.follow();
        let result = result.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        match result.as_deref() {
            Some(Ok(value)) => Ok(value.clone()),
            Some(Err(error)) => Err(error.duplicate()),
            None => Err(Error::internal("the store request was aborted")),
        }
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.in_flight.lock().contains_key(key)
    }

    fn join_or_start<F>(
        &self,
        key: K,
        urgency: Urgency,
        work: impl FnOnce(Priority) -> F,
    ) -> (watch::Receiver<Shared<T>>, SharedWork)
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let mut in_flight = self.in_flight.lock();
        if let Some(flight) = in_flight.get(&key) {
            flight.priority.join(urgency);
            return (flight.result.clone(), flight.waits.clone());
        }
        let (sender, result) = watch::channel(None);
        let priority = Priority::new(urgency);
        let waits = SharedWork::for_current_request();
        let flight =
            Flight { result: result.clone(), priority: priority.clone(), waits: waits.clone() };
        in_flight.insert(key.clone(), flight);
        let guard = FlightGuard { in_flight: Arc::clone(&self.in_flight), key };
        let work = BatchScope::inherit(waits.run(work(priority)));
        TaskKind::Fetch.spawn(async move {
            let result = work.await;
            // Remove the entry before publishing the result, so that later callers start new work.
            drop(guard);
            let _no_receivers = sender.send(Some(Arc::new(result)));
        });
        (result, waits)
    }
}

/// Removes the key from the table on drop, even if the work panics.
struct FlightGuard<K: Eq + Hash, T> {
    in_flight: Arc<Mutex<Table<K, T>>>,
    key: K,
}

impl<K: Eq + Hash, T> Drop for FlightGuard<K, T> {
    fn drop(&mut self) {
        self.in_flight.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn concurrent_callers_share_one_run() {
        let flights = Arc::new(SingleFlight::<u8, u32>::new());
        let runs = Arc::new(AtomicU32::new(0));
        let (open, gate) = watch::channel(false);
        let mut waiting = Vec::new();
        for _ in 0..8 {
            let flights = flights.clone();
            let runs = runs.clone();
            let mut gate = gate.clone();
            waiting.push(tokio::spawn(async move {
                let work = move |_| async move {
                    gate.wait_for(|open| *open).await.expect("the sender is alive");
                    Ok(runs.fetch_add(1, Ordering::SeqCst))
                };
                flights.run(1, Urgency::Bulk, work).await
            }));
        }
        tokio::task::yield_now().await;
        // Cancelling the first caller must not affect the others.
        waiting.remove(0).abort();
        open.send(true).expect("receivers are alive");
        for task in waiting {
            assert_eq!(task.await.expect("not aborted").expect("no error"), 0);
        }
        assert_eq!(runs.load(Ordering::SeqCst), 1);
        assert!(flights.run(1, Urgency::Bulk, |_| async { Err(Error::stale("x")) }).await.is_err());
        assert!(flights.in_flight.lock().is_empty());
    }

    #[tokio::test]
    async fn joining_reader_raises_job_priority() {
        let flights = Arc::new(SingleFlight::<u8, Urgency>::new());
        let (open, gate) = watch::channel(false);
        let job = |priority: Priority| {
            let mut gate = gate.clone();
            async move {
                gate.wait_for(|open| *open).await.expect("the sender is alive");
                Ok(priority.urgency())
            }
        };
        let mut first = std::pin::pin!(flights.run(1, Urgency::Bulk, &job));
        let mut other = std::pin::pin!(flights.run(1, Urgency::Bulk, &job));
        let mut reader = std::pin::pin!(flights.run(1, Urgency::Foreground, &job));
        assert!(futures::poll!(&mut first).is_pending() && futures::poll!(&mut other).is_pending());
        assert!(futures::poll!(&mut reader).is_pending());
        open.send(true).expect("receivers are alive");
        let classes =
            [first.await, other.await, reader.await].map(|urgency| urgency.expect("no error"));
        assert_eq!(classes, [Urgency::Foreground; 3]);
    }
}
