// SPDX-License-Identifier: Apache-2.0
//! The behavior and limits of each layer.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use larder_core::{
    Attributes, Clock, ErrorKind, Key, Metrics, Random, RangeSpec, UnixMillis, Version,
    metric::StoreOutcomeLabels,
};
use larder_doubles::{
    MemoryStore,
    fault::{Faults, Faulty, Rule, Toxic},
};
use larder_ufs::{
    Condition, NewFile, ReadOutcome, UnderStorage,
    layer::{
        Operation,
        meter::{Meter, Metered},
        retry::{Retried, RetryLimits},
    },
    priority::{Priority, Urgency},
};

use crate::stores::lake;

fn key() -> Key {
    Key::new("k").expect("a legal key")
}

fn faulty(clock: &Clock) -> (Faulty<MemoryStore>, Faults) {
    let store = MemoryStore::new("m", clock.clone());
    store.put(&key(), vec![7; 200_000]);
    let faults = Faults::default();
    (Faulty::new(store, faults.clone(), clock.clone()), faults)
}

/// A retry policy with negligible backoff.
fn quick() -> RetryLimits {
    RetryLimits { wait_first: Duration::from_micros(1), ..RetryLimits::default() }
}

fn retried(policy: RetryLimits) -> (Retried<Faulty<MemoryStore>>, Faults) {
    let clock = Clock::system();
    let (store, faults) = faulty(&clock);
    (Retried::new(store, policy, clock, Arc::new(Random::seeded(3))), faults)
}

#[tokio::test]
async fn transient_errors_are_retried_up_to_the_limit() {
    let (store, faults) = retried(quick());
    for kind in [ErrorKind::Unavailable, ErrorKind::Exhausted] {
        faults.add(Rule::on(Operation::Stat, Toxic::Fail(kind)).times(2));
        let before = faults.calls(Operation::Stat);
        store.stat(&key()).await.expect("the third attempt succeeds");
        assert_eq!(faults.calls(Operation::Stat) - before, 3);
    }
    for (kind, attempts) in [(ErrorKind::Unavailable, 5), (ErrorKind::Exhausted, 8)] {
        faults.clear();
        faults.add(Rule::on(Operation::Stat, Toxic::Fail(kind)));
        let before = faults.calls(Operation::Stat);
        store.stat(&key()).await.expect_err("never works");
        assert_eq!(faults.calls(Operation::Stat) - before, attempts);
    }
}

#[tokio::test]
async fn permanent_errors_and_bodies_are_not_retried() {
    let (store, faults) = retried(quick());
    for kind in [ErrorKind::NotFound, ErrorKind::Denied, ErrorKind::Stale, ErrorKind::Invalid] {
        faults.add(Rule::on(Operation::Read, Toxic::Fail(kind)).times(1));
        let read = store.read(&key(), RangeSpec::All, &Condition::None).await;
        assert_eq!(read.err().map(|error| error.kind()), Some(kind));
    }
    assert_eq!(faults.calls(Operation::Read), 4);
    faults.add(Rule::on(Operation::Write, Toxic::Fail(ErrorKind::Unavailable)).times(1));
    let body = futures::stream::empty().boxed();
    store
        .write(&key(), NewFile::new(0, body, &Attributes::default()))
        .await
        .expect_err("a body cannot be replayed");
    assert_eq!(faults.calls(Operation::Write), 1);
    faults.add(Rule::on(Operation::Read, Toxic::CutBody(10)));
    let read =
        store.read(&key(), RangeSpec::All, &Condition::None).await.expect("the head is fine");
    let ReadOutcome::Content(mut content) = read else { panic!("bytes") };
    assert_eq!(content.body.next().await.expect("a chunk").expect("10 bytes").len(), 10);
    assert!(content.body.next().await.expect("an end").is_err());
    assert_eq!(faults.calls(Operation::Read), 5);
}

/// Time spent waiting for admission does not count against the retry deadline.
#[tokio::test]
async fn retry_deadline_starts_at_first_throttle() {
    let clock = Clock::manual(UnixMillis(0));
    let (store, faults) = faulty(&clock);
    let store = Retried::new(store, quick(), clock.clone(), Arc::new(Random::seeded(3)));
    faults.add(Rule::on(Operation::Stat, Toxic::Delay(Duration::from_secs(25))).times(1));
    faults.add(
        Rule::on(
            Operation::Stat,
            Toxic::FailWithRetryAfter(ErrorKind::Exhausted, Duration::from_secs(1)),
        )
        .times(1),
    );
    let request = tokio::spawn(async move { store.stat(&key()).await.map(drop) });
    while !request.is_finished() {
        tokio::task::yield_now().await;
        clock.advance(Duration::from_millis(500));
    }
    request.await.expect("no panic").expect("the second attempt succeeds");
    assert_eq!(faults.calls(Operation::Stat), 2);
}

/// A background request keeps retrying while it is throttled. Once a foreground reader joins it,
/// the shorter foreground deadline applies.
#[tokio::test]
async fn joining_reader_shortens_the_retry_deadline() {
    let clock = Clock::manual(UnixMillis(0));
    let (store, faults) = faulty(&clock);
    let priority = Priority::new(Urgency::Bulk);
    let random = Arc::new(Random::seeded(3));
    let store = Retried::with_priority(store, priority.clone(), clock.clone(), random);
    let toxic = Toxic::FailWithRetryAfter(ErrorKind::Exhausted, Duration::from_secs(60));
    faults.add(Rule::on(Operation::Stat, toxic));
    let request = tokio::spawn(async move { store.stat(&key()).await.map(drop) });
    for _ in 0..300 {
        tokio::task::yield_now().await;
        clock.advance(Duration::from_secs(1));
    }
    let before = faults.calls(Operation::Stat);
    assert!(before >= 3 && !request.is_finished(), "{before} attempts");
    priority.join(Urgency::Foreground);
    request.await.expect("no panic").expect_err("the error is returned without another backoff");
    assert!(faults.calls(Operation::Stat) <= before + 1);
}

#[tokio::test]
async fn retry_after_beyond_the_deadline_fails_immediately() {
    let (store, faults) = retried(quick());
    let toxic = Toxic::FailWithRetryAfter(ErrorKind::Exhausted, Duration::from_secs(60));
    faults.add(Rule::on(Operation::List, toxic));
    store.list(&Default::default()).await.expect_err("the error is returned immediately");
    assert_eq!(faults.calls(Operation::List), 1);
}

#[tokio::test]
async fn cancelled_request_is_counted() {
    let clock = Clock::system();
    let (store, faults) = faulty(&clock);
    let metrics = Arc::new(Metrics::new());
    let store = Metered::new(store, Meter::new(&lake(), Arc::clone(&metrics), clock));
    faults.add(Rule::on(Operation::Read, Toxic::Hang));
    let key = key();
    let mut read = store.read(&key, RangeSpec::All, &Condition::None);
    assert!(futures::poll!(&mut read).is_pending());
    assert_eq!(metrics.store_totals("lake").requests, 0, "the request is still in flight");
    drop(read);
    store.stat(&key).await.expect("a status");
    assert_eq!(metrics.store_totals("lake").requests, 2);
    let labels =
        StoreOutcomeLabels { mount: "lake".into(), operation: "read", outcome: "cancelled" };
    assert_eq!(metrics.store_requests.get(&labels).map(|count| count.get()), Some(1));
}

#[tokio::test]
async fn toxics_inject_their_faults() {
    let clock = Clock::system();
    let (store, faults) = faulty(&clock);
    faults.add(Rule::on(Operation::Stat, Toxic::WrongVersion(Version::new("w"))).skip(1).times(1));
    let version_of = |status: larder_core::FileStatus| status.version.as_str().to_owned();
    let truth = version_of(store.stat(&key()).await.expect("a status"));
    assert_eq!(version_of(store.stat(&key()).await.expect("a status")), "w");
    assert_eq!(version_of(store.stat(&key()).await.expect("a status")), truth);
    faults.add(Rule::on(Operation::Delete, Toxic::LoseResponse(ErrorKind::Unavailable)).times(1));
    faults.add(Rule::on(Operation::Read, Toxic::FlipBit(70_000)).times(1));
    let read = store.read(&key(), RangeSpec::All, &Condition::None).await.expect("bytes");
    let ReadOutcome::Content(content) = read else { panic!("bytes") };
    let chunks: Vec<_> = content.body.map(|chunk| chunk.expect("no error")).collect().await;
    let bytes = chunks.concat();
    assert_eq!(bytes.iter().position(|byte| *byte != 7), Some(70_000));
    faults.add(Rule::on(Operation::Read, Toxic::StallBody(5)));
    let read = store.read(&key(), RangeSpec::All, &Condition::None).await.expect("bytes");
    let ReadOutcome::Content(mut content) = read else { panic!("bytes") };
    assert_eq!(content.body.next().await.expect("a chunk").expect("5 bytes").len(), 5);
    let next = tokio::time::timeout(Duration::from_millis(20), content.body.next()).await;
    assert!(next.is_err(), "the body should stall");
    store.delete(&key()).await.expect_err("the response is lost");
    faults.clear();
    assert_eq!(store.stat(&key()).await.map_err(|e| e.kind()), Err(ErrorKind::NotFound));
}
