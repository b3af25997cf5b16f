// SPDX-License-Identifier: Apache-2.0
//! Applies the events of all feeds to the mounts of their buckets.

use std::{sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};
use larder_client::Filesystem;
use larder_control::FeedReport;
use larder_core::{Error, Key, Result, RetryPolicy};
use larder_ufs::{SqsMessage, SqsQueue};

use crate::{
    event::{self, Event},
    feed::{Feed, FeedSource},
};

/// Keys per message to the other nodes.
const KEYS_PER_MESSAGE: usize = 100;
/// Concurrent requests to a queue that has a backlog. One request returns ten messages at most.
const RECEIVERS_MAX: usize = 16;
/// The least time between two polls that find nothing, in case a queue does not wait for messages.
const IDLE_POLL_MIN: Duration = Duration::from_millis(200);
const POLL_RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(500), Duration::from_secs(20));

/// The feeds of one node.
#[derive(Debug)]
pub struct Feeds {
    filesystem: Arc<Filesystem>,
    feeds: Vec<Feed>,
}

impl Feeds {
    /// Creates the feeds from their names and sources.
    pub fn new(filesystem: Arc<Filesystem>, sources: Vec<(String, FeedSource)>) -> Arc<Self> {
        let feeds = sources.into_iter().map(|(name, source)| Feed::new(name, source)).collect();
        Arc::new(Self { filesystem, feeds })
    }

    /// Returns the state of each feed.
    pub fn reports(&self) -> Vec<FeedReport> {
        let last_relayed = self.filesystem.last_expired_by_peer();
        self.feeds
            .iter()
            .map(|feed| FeedReport { last_relayed, ..feed.report.lock().clone() })
            .collect()
    }

    /// Handles a request to the webhook. `message` is awaited only if one of `tokens` is valid.
    ///
    /// Fails with `Denied` if no token is a feed's, `Invalid` if the message is not a notification.
    pub async fn receive(
        &self,
        tokens: &[String],
        message: impl Future<Output = Result<impl AsRef<[u8]>>>,
    ) -> Result<()> {
        let Some(feed) = self.feeds.iter().find(|feed| tokens.iter().any(|it| feed.accepts(it)))
        else {
            let webhooks =
                self.feeds.iter().filter(|it| matches!(it.source, FeedSource::Webhook(_)));
            webhooks.for_each(|feed| feed.report.lock().rejected_requests += 1);
            return Err(Error::denied("send the token of one of Larder's [[notifications]]"));
        };
        let events = event::parse(message.await?.as_ref());
        feed.set_problem(events.as_ref().err().map(ToString::to_string));
        feed.report.lock().last_contact = Some(self.filesystem.clock().now());
        self.apply(feed, events?).await;
        Ok(())
    }

    /// Polls all queues, and never returns.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let queues = self.feeds.iter().filter_map(|feed| match &feed.source {
                FeedSource::Queue(queue) => Some(self.poll(feed, queue)),
                FeedSource::Webhook(_) => None,
            });
            join_all(queues).await;
            std::future::pending().await
        })
    }

    async fn poll(&self, feed: &Feed, queue: &SqsQueue) {
        let clock = self.filesystem.clock();
        // With no receivers, a poll does not wait, so that the queue's state is known at once.
        let mut failures = 0;
        let mut receivers = 0;
        loop {
            let started = clock.elapsed();
            let consume = |at: usize| async move {
                let is_waiting = at == 0 && receivers == 1;
                let messages = if is_waiting {
                    queue.wait_for_messages().await
                } else {
                    queue.receive().await
                };
                self.consume(feed, queue, messages?).await
            };
            let counts = join_all((0..receivers.max(1)).map(consume)).await;
            match counts.into_iter().sum::<Result<usize>>() {
                Ok(count) => {
                    feed.report.lock().last_contact = Some(clock.now());
                    if std::mem::take(&mut failures) > 0 {
                        feed.set_problem(None);
                    }
                    receivers = count.div_ceil(4).clamp(1, RECEIVERS_MAX);
                    if count == 0 {
                        clock
                            .sleep((started + IDLE_POLL_MIN).saturating_sub(clock.elapsed()))
                            .await;
                    }
                }
                Err(error) => {
                    feed.set_problem(Some(error.to_string()));
                    clock.sleep(POLL_RETRIES.base_delay(failures)).await;
                    (failures, receivers) = (failures.saturating_add(1), 0);
                }
            }
        }
    }

    /// Applies messages, deletes them, and returns their number. A message that is not understood
    /// is deleted too, or it would return forever.
    async fn consume(
        &self,
        feed: &Feed,
        queue: &SqsQueue,
        messages: Vec<SqsMessage>,
    ) -> Result<usize> {
        if messages.is_empty() {
            return Ok(0);
        }
        let mut events = Vec::new();
        let mut problem = None;
        for message in &messages {
            match event::parse(message.body.as_bytes()) {
                Ok(found) => events.extend(found),
                Err(error) => problem = Some(error.to_string()),
            }
        }
        self.apply(feed, events).await;
        queue.delete(&messages).await?;
        feed.set_problem(problem);
        Ok(messages.len())
    }

    async fn apply(&self, feed: &Feed, events: Vec<Event>) {
        let mounts = self.filesystem.mounts();
        let buckets = || mounts.iter().filter_map(|it| Some((&it.name, it.bucket.as_ref()?)));
        for (mount, bucket) in buckets() {
            let keys = events.iter().filter(|it| it.bucket == bucket.name).flat_map(|it| &it.keys);
            let keys = keys.filter_map(|key| Key::new(key.strip_prefix(&bucket.prefix)?).ok());
            let keys: Vec<Key> = keys.filter(|key| !key.is_root()).collect();
            for keys in keys.chunks(KEYS_PER_MESSAGE) {
                self.filesystem.expire(mount, keys.to_vec()).await;
            }
        }
        let unmounted =
            events.iter().filter(|it| buckets().all(|(_, bucket)| bucket.name != it.bucket));
        let mut report = feed.report.lock();
        report.unmounted_events += unmounted.count() as u64;
        report.events += events.len() as u64;
        if !events.is_empty() {
            report.last_event = Some(self.filesystem.clock().now());
        }
    }
}
