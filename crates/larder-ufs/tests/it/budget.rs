// SPDX-License-Identifier: Apache-2.0
//! Tests the store budget with a manual clock: admission order and rates, and hedged requests.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::StreamExt;
use larder_core::{
    Clock, ErrorKind, Key, Metrics, MountName, RangeSpec, Result, UnixMillis,
    metric::{MountLabels, StoreAddressLabels, WaitingLabels},
};
use larder_doubles::{
    MemoryStore,
    fault::{Faults, Faulty, Rule, Toxic},
};
use larder_ufs::{
    Condition, ReadOutcome, UnderStorage,
    layer::{
        Operation,
        budget::{
            BULK_WAIT_MAX, BudgetShare, Budgeted, Budgets, FOREGROUND_WAIT_MAX, MOVING_WAITS_MAX,
            MountLimits, ShareSpec,
        },
    },
    priority::{Priority, Urgency},
};
use tokio::task::JoinHandle;

const LENGTH: usize = 200_000;

/// A store with a budget, and the clock, faults and metrics that the test controls.
struct BudgetFixture {
    clock: Clock,
    store: Arc<Faulty<MemoryStore>>,
    faults: Faults,
    budgets: Budgets,
    metrics: Arc<Metrics>,
}

type StatTask = JoinHandle<Result<(), ErrorKind>>;

impl BudgetFixture {
    fn new() -> Self {
        let clock = Clock::manual(UnixMillis(1_000_000));
        let memory = MemoryStore::new("m", clock.clone());
        memory.put(&key(), vec![7; LENGTH]);
        let faults = Faults::default();
        let store = Arc::new(Faulty::new(memory, faults.clone(), clock.clone()));
        let metrics = Arc::new(Metrics::new());
        Self { clock, store, faults, budgets: Budgets::default(), metrics }
    }

    fn share(&self, mount: &str, limits: MountLimits) -> BudgetShare {
        let mount = MountName::new(mount).expect("a legal name");
        let metrics = Arc::clone(&self.metrics);
        let claim = ShareSpec { mount: &mount, limits };
        self.budgets.share("memory://m", claim, self.clock.clone(), metrics)
    }

    fn with(&self, share: &BudgetShare, priority: &Priority) -> Budgeted<Arc<Faulty<MemoryStore>>> {
        Budgeted::new(Arc::clone(&self.store), share.clone(), priority.clone())
    }

    /// Spawns a task that sends a stat request.
    fn spawn_stat(&self, share: &BudgetShare, priority: &Priority) -> StatTask {
        let store = self.with(share, priority);
        tokio::spawn(
            async move { store.stat(&key()).await.map(drop).map_err(|error| error.kind()) },
        )
    }

    /// Runs all tasks until they are idle.
    async fn settle(&self) {
        for _ in 0..200 {
            tokio::task::yield_now().await;
        }
    }

    /// Advances the clock in steps of one millisecond.
    async fn advance(&self, time: Duration) {
        self.settle().await;
        for _ in 0..time.as_millis() {
            self.clock.advance(Duration::from_millis(1));
            tokio::task::yield_now().await;
        }
        self.settle().await;
    }

    fn stats(&self) -> usize {
        self.faults.calls(Operation::Stat)
    }

    fn waiting(&self, mount: &str, urgency: &'static str) -> i64 {
        let labels = WaitingLabels { mount: mount.to_owned(), class: urgency };
        self.metrics.store_waiting.get_or_create(&labels).get()
    }

    fn counted(&self, what: &str) -> u64 {
        let labels = MountLabels { mount: "lake".to_owned() };
        let family = match what {
            "throttled" => &self.metrics.store_throttled,
            "hedges" => &self.metrics.store_hedges,
            _ => &self.metrics.store_hedges_won,
        };
        family.get_or_create(&labels).get()
    }

    fn limit(&self) -> f64 {
        let labels = StoreAddressLabels { store: "memory://m".to_owned() };
        self.metrics.store_request_limit.get_or_create(&labels).get()
    }
}

fn key() -> Key {
    Key::new("k").expect("a legal key")
}

fn limits(concurrent_requests: u32) -> MountLimits {
    MountLimits { concurrent_requests, requests_per_second: None, bytes_per_second: None }
}

fn foreground() -> Priority {
    Priority::new(Urgency::Foreground)
}

fn bulk() -> Priority {
    Priority::new(Urgency::Bulk)
}

async fn read(store: &impl UnderStorage) -> larder_ufs::Content {
    let read = store.read(&key(), RangeSpec::All, &Condition::None).await;
    let ReadOutcome::Content(content) = read.expect("an answer") else { panic!("bytes") };
    content
}

#[tokio::test]
async fn permit_is_held_until_body_ends_and_wait_is_bounded() {
    let fixture = BudgetFixture::new();
    let share = fixture.share("lake", limits(1));
    let first = read(&fixture.with(&share, &foreground())).await;
    for (priority, bound) in [(foreground(), FOREGROUND_WAIT_MAX), (bulk(), BULK_WAIT_MAX)] {
        let store = fixture.with(&share, &priority);
        let request = tokio::spawn(async move { store.stat(&key()).await });
        fixture.settle().await;
        assert_eq!(fixture.waiting("lake", priority.urgency().as_str()), 1);
        fixture.clock.advance(bound - Duration::from_millis(1));
        fixture.settle().await;
        assert!(!request.is_finished());
        fixture.clock.advance(Duration::from_millis(1));
        let error = request.await.expect("no panic").expect_err("too long");
        assert_eq!(error.kind(), ErrorKind::Exhausted);
        assert!(error.message().contains("max_concurrent_requests"), "{error}");
        assert_eq!(
            error.retry_after(),
            Some(bound),
            "the retry delay should prevent an immediate retry"
        );
        assert_eq!(fixture.waiting("lake", priority.urgency().as_str()), 0);
    }
    assert_eq!(fixture.stats(), 0);
    drop(first);
    let mut content = read(&fixture.with(&share, &foreground())).await;
    while content.body.next().await.is_some() {}
    fixture
        .spawn_stat(&share, &foreground())
        .await
        .expect("no panic")
        .expect("a finished body releases its permit");
}

/// There is one permit, and each request holds it for 20 s.
#[tokio::test]
async fn advancing_queue_extends_the_wait_limit() {
    const HELD: Duration = Duration::from_secs(20);
    let fixture = BudgetFixture::new();
    let share = fixture.share("lake", limits(1));
    let first = read(&fixture.with(&share, &foreground())).await;
    let mut held = Some(ReadOutcome::Content(first));
    let request = (0..8).map(|_| {
        let store = fixture.with(&share, &foreground());
        tokio::spawn(async move { store.read(&key(), RangeSpec::All, &Condition::None).await })
    });
    let request: Vec<_> = request.collect();
    fixture.settle().await;
    let mut served = 0;
    for request in request {
        fixture.clock.advance(HELD);
        fixture.settle().await;
        held.take();
        held = match request.await.expect("no panic") {
            Ok(content) => Some(content),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Exhausted);
                continue;
            }
        };
        served += 1;
    }
    let in_time = (FOREGROUND_WAIT_MAX * MOVING_WAITS_MAX).as_secs() / HELD.as_secs() - 1;
    assert_eq!(served, in_time, "the wait should still be bounded");
}

#[tokio::test]
async fn request_rate_is_limited_per_mount() {
    let fixture = BudgetFixture::new();
    let limits = MountLimits { requests_per_second: Some(50), ..limits(128) };
    let share = fixture.share("lake", limits);
    let free = fixture.share("sea", self::limits(128));
    let requests: Vec<StatTask> = (0..400).map(|_| fixture.spawn_stat(&share, &bulk())).collect();
    fixture.settle().await;
    let mut before = fixture.stats();
    assert!(before <= 6, "one burst: {before}");
    for _ in 0..4 {
        fixture.advance(Duration::from_secs(1)).await;
        let passed = fixture.stats() - before;
        assert!((45..=55).contains(&passed), "{passed} in a second");
        before += passed;
    }
    let others: Vec<StatTask> = (0..100).map(|_| fixture.spawn_stat(&free, &bulk())).collect();
    fixture.settle().await;
    assert!(others.iter().all(JoinHandle::is_finished), "the other mount has no such limit");
    let passed = requests.iter().filter(|requests| requests.is_finished()).count();
    assert_eq!(passed + others.len(), fixture.stats());
    assert!(passed <= before + 1, "{passed}");
}

#[tokio::test]
async fn request_that_would_time_out_is_rejected_immediately() {
    let fixture = BudgetFixture::new();
    let share = fixture.share("lake", MountLimits { requests_per_second: Some(2), ..limits(128) });
    let in_time = 2 * usize::try_from(FOREGROUND_WAIT_MAX.as_secs()).expect("short");
    // One request is admitted immediately; the rest fill the queue up to the wait limit.
    let requests: Vec<StatTask> =
        (0..=in_time).map(|_| fixture.spawn_stat(&share, &foreground())).collect();
    fixture.settle().await;
    let late = fixture.with(&share, &foreground()).stat(&key()).await.expect_err("not in time");
    assert_eq!(late.kind(), ErrorKind::Exhausted);
    assert!(late.message().contains("max_requests_per_second"), "{late}");
    // Allow an extra second: the last request may wait slightly past the limit while the queue is
    // advancing.
    fixture.advance(FOREGROUND_WAIT_MAX + Duration::from_secs(1)).await;
    let mut passed = 0;
    for requests in requests {
        passed += usize::from(requests.await.expect("no panic").is_ok());
    }
    assert_eq!(passed, in_time + 1, "every queued request should succeed");
}

/// Foreground requests overtake bulk ones, and a bulk request that a reader joins is promoted.
#[tokio::test]
async fn a_reader_does_not_wait_behind_a_job() {
    let fixture = BudgetFixture::new();
    let limits = MountLimits { requests_per_second: Some(10), ..limits(128) };
    let share = fixture.share("lake", limits);
    let mut jobs: Vec<StatTask> = (0..300).map(|_| fixture.spawn_stat(&share, &bulk())).collect();
    let joined = bulk();
    let raised = fixture.spawn_stat(&share, &joined);
    jobs.extend((0..100).map(|_| fixture.spawn_stat(&share, &bulk())));
    fixture.settle().await;
    let reader = fixture.spawn_stat(&share, &foreground());
    fixture.settle().await;
    let before = fixture.stats();
    fixture.advance(Duration::from_millis(110)).await;
    assert!(reader.is_finished(), "the reader should be admitted first");
    joined.join(Urgency::Foreground);
    fixture.settle().await;
    assert_eq!((fixture.waiting("lake", "foreground"), raised.is_finished()), (1, false));
    fixture.advance(Duration::from_millis(110)).await;
    assert!(raised.is_finished(), "the promoted request should be admitted second");
    assert_eq!(fixture.stats() - before, 2);
    assert_eq!(fixture.waiting("lake", "foreground"), 0);
    let waiting = jobs.iter().filter(|job| !job.is_finished()).count();
    assert_eq!(usize::try_from(fixture.waiting("lake", "bulk")), Ok(waiting));
}

#[tokio::test]
async fn bulk_leaves_permits_for_readers() {
    let fixture = BudgetFixture::new();
    let share = fixture.share("lake", limits(8));
    fixture.faults.add(Rule::on(Operation::Stat, Toxic::Hang).times(7));
    let _hanging: Vec<StatTask> = (0..20).map(|_| fixture.spawn_stat(&share, &bulk())).collect();
    fixture.settle().await;
    assert_eq!((fixture.stats(), fixture.waiting("lake", "bulk")), (7, 13));
    fixture
        .spawn_stat(&share, &foreground())
        .await
        .expect("no panic")
        .expect("the eighth permit is free");
}

/// Makes the store throttle a request for each key in turn, for a little over a second.
async fn throttle(fixture: &BudgetFixture, share: &BudgetShare, keys: &[String]) {
    fixture.faults.add(Rule::on(Operation::Stat, Toxic::Fail(ErrorKind::Exhausted)));
    let mut requests = tokio::task::JoinSet::new();
    for key in keys.iter().cycle().take(130) {
        let store = fixture.with(share, &foreground());
        let key = Key::new(key).expect("legal");
        requests.spawn(async move { store.stat(&key).await });
        fixture.advance(Duration::from_millis(10)).await;
    }
    requests.shutdown().await;
    fixture.faults.clear();
}

/// Returns whether 20 requests for `key` are sent without a delay.
async fn is_unlimited(fixture: &BudgetFixture, share: &BudgetShare, key: &str) -> bool {
    let stat = |_| {
        let store = fixture.with(share, &foreground());
        let key = Key::new(key).expect("legal");
        tokio::spawn(async move { store.stat(&key).await })
    };
    let requests: Vec<_> = (0..20).map(stat).collect();
    fixture.settle().await;
    requests.iter().all(JoinHandle::is_finished)
}

#[tokio::test]
async fn throttling_limits_only_the_prefix_that_it_concerns_and_only_for_seconds() {
    let spread =
        |pattern: &str| Vec::from_iter((0..50).map(|n| pattern.replace('#', &n.to_string())));
    let two = ["hot/a", "warm/a"].map(str::to_owned).to_vec();
    for (throttled, limited, free) in [
        (spread("data/hot/#"), "data/hot/new", Some("data/cold/a")),
        (spread("data/hot/#/file"), "data/hot/new/file", Some("data/cold/a")),
        (two, "warm/b", Some("cold/a")),
        (spread("#/file"), "new/file", None),
    ] {
        let fixture = BudgetFixture::new();
        let share = fixture.share("lake", limits(8));
        let other = fixture.share("sea", limits(8));
        throttle(&fixture, &share, &throttled).await;
        assert!(!is_unlimited(&fixture, &share, limited).await, "{limited}");
        assert!(fixture.limit() >= 5.0, "{}", fixture.limit());
        assert!(is_unlimited(&fixture, &other, limited).await, "another mount");
        if let Some(key) = free {
            assert!(is_unlimited(&fixture, &share, key).await, "{key} beside {limited}");
        }
        fixture.advance(Duration::from_secs(5)).await;
        assert_eq!(fixture.limit(), 0.0, "the metric should show no limit");
        assert!(is_unlimited(&fixture, &share, limited).await, "{limited} should have recovered");
    }
}

#[tokio::test]
async fn one_throttled_request_sets_no_limit_but_its_retry_after_holds() {
    let fixture = BudgetFixture::new();
    let share = fixture.share("lake", limits(128));
    let throttle = Toxic::FailWithRetryAfter(ErrorKind::Exhausted, Duration::from_secs(2));
    fixture.faults.add(Rule::on(Operation::Stat, throttle).times(1));
    let request = fixture.spawn_stat(&share, &foreground()).await.expect("no panic");
    assert_eq!(request, Err(ErrorKind::Exhausted));
    assert_eq!(fixture.counted("throttled"), 1);
    let waiting: Vec<StatTask> = (0..500).map(|_| fixture.spawn_stat(&share, &bulk())).collect();
    fixture.advance(Duration::from_millis(1990)).await;
    assert_eq!(fixture.stats(), 1, "no request should be sent before Retry-After elapses");
    fixture.advance(Duration::from_millis(50)).await;
    assert!(waiting.iter().all(JoinHandle::is_finished));
}

#[tokio::test]
async fn byte_rate_is_limited_and_readers_go_first() {
    let fixture = BudgetFixture::new();
    let limits = MountLimits { bytes_per_second: Some(100_000), ..limits(128) };
    let share = fixture.share("lake", limits);
    let jobs = bulk();
    let mut bodies = Vec::new();
    for priority in [&jobs, &jobs, &foreground()] {
        let store = fixture.with(&share, priority);
        bodies.push(tokio::spawn(async move {
            let mut content = read(&store).await;
            let mut length = 0;
            while let Some(chunk) = content.body.next().await {
                length += chunk.expect("bytes").len();
            }
            length
        }));
        fixture.settle().await;
    }
    let reader = bodies.pop().expect("three");
    // Enough time for the reader's 200,000 bytes, allowing for the initial burst and the jobs'
    // first chunks.
    fixture.advance(Duration::from_millis(4500)).await;
    assert!(reader.is_finished(), "the reader should finish first");
    assert_eq!(reader.await.expect("no panic"), LENGTH);
    assert!(bodies.iter().all(|body| !body.is_finished()), "600,000 bytes take five seconds");
    fixture.advance(Duration::from_millis(2500)).await;
    for body in bodies {
        assert_eq!(body.await.expect("no panic"), LENGTH);
    }
}

/// An admitted body is never cut off, even if it has to wait repeatedly. The test uses the lowest
/// allowed rate, large chunks, and as many bodies as can be admitted.
#[tokio::test]
async fn admitted_body_always_completes() {
    let fixture = BudgetFixture::new();
    fixture.faults.add(Rule::on(Operation::Read, Toxic::OneChunk));
    let share =
        fixture.share("lake", MountLimits { bytes_per_second: Some(65_536), ..limits(128) });
    let mut bodies = Vec::new();
    let mut refused = 0;
    for _ in 0..40 {
        let store = fixture.with(&share, &foreground());
        bodies.push(tokio::spawn(async move {
            let answer = store.read(&key(), RangeSpec::All, &Condition::None).await;
            let ReadOutcome::Content(mut content) = answer.map_err(|error| error.kind())? else {
                panic!("bytes")
            };
            let mut length = 0;
            while let Some(chunk) = content.body.next().await {
                length += chunk.expect("an admitted body is not interrupted").len();
            }
            Ok::<_, ErrorKind>(length)
        }));
        fixture.settle().await;
    }
    // The total is 40 × 200,000 bytes.
    fixture.advance(Duration::from_secs(130)).await;
    for body in bodies {
        assert!(body.is_finished(), "all bodies should finish within 122 seconds");
        match body.await.expect("no panic") {
            Ok(length) => assert_eq!(length, LENGTH),
            Err(kind) => {
                assert_eq!(kind, ErrorKind::Exhausted);
                refused += 1;
            }
        }
    }
    assert!((1..=12).contains(&refused), "{refused} were rejected before their first byte");
}

#[tokio::test]
async fn cancelled_requests_leak_no_budget() {
    let fixture = BudgetFixture::new();
    let share = fixture.share("lake", MountLimits { requests_per_second: Some(10), ..limits(2) });
    let requests: Vec<StatTask> =
        (0..50).map(|_| fixture.spawn_stat(&share, &foreground())).collect();
    fixture.settle().await;
    requests.iter().for_each(JoinHandle::abort);
    fixture.settle().await;
    assert_eq!(fixture.waiting("lake", "foreground"), 0);
    let before = fixture.stats();
    let last = fixture.spawn_stat(&share, &foreground());
    fixture.advance(Duration::from_millis(110)).await;
    last.await.expect("no panic").expect("a permit and rate budget are available");
    assert_eq!(fixture.stats() - before, 1);
}

/// Warms up the latency estimate with responses that take 100 ms.
async fn warm_up_latency(fixture: &BudgetFixture, share: &BudgetShare) {
    fixture.faults.add(Rule::on(Operation::Stat, Toxic::Delay(Duration::from_millis(100))));
    for _ in 0..4 {
        let request: Vec<StatTask> =
            (0..100).map(|_| fixture.spawn_stat(share, &foreground())).collect();
        fixture.advance(Duration::from_millis(100)).await;
        for request in request {
            request.await.expect("no panic").expect("a status");
        }
    }
    assert_eq!(fixture.counted("hedges"), 0);
    fixture.faults.clear();
}

#[tokio::test]
async fn slow_request_is_hedged() {
    let fixture = BudgetFixture::new();
    let share = fixture.share("lake", limits(128));
    warm_up_latency(&fixture, &share).await;
    let before = fixture.stats();
    fixture.faults.add(Rule::on(Operation::Stat, Toxic::Hang).times(1));
    let late = fixture.spawn_stat(&share, &foreground());
    fixture.advance(Duration::from_millis(99)).await;
    assert_eq!((fixture.stats() - before, late.is_finished()), (1, false));
    fixture.advance(Duration::from_millis(20)).await;
    late.await.expect("no panic").expect("the hedge succeeds");
    assert_eq!(fixture.stats() - before, 2);
    assert_eq!((fixture.counted("hedges"), fixture.counted("won")), (1, 1));
    // The original request can still win, in which case the hedge is cancelled.
    fixture
        .faults
        .add(Rule::on(Operation::Stat, Toxic::Delay(Duration::from_millis(150))).times(1));
    fixture.faults.add(Rule::on(Operation::Stat, Toxic::Hang).skip(1).times(1));
    let late = fixture.spawn_stat(&share, &foreground());
    fixture.advance(Duration::from_millis(151)).await;
    late.await.expect("no panic").expect("the original request succeeds");
    assert_eq!((fixture.counted("hedges"), fixture.counted("won")), (2, 1));
}

#[tokio::test]
async fn hedging_is_limited() {
    let fixture = BudgetFixture::new();
    let share = fixture.share("lake", limits(128));
    warm_up_latency(&fixture, &share).await;
    // If all requests are slow at once, only a few are hedged.
    let before = fixture.stats();
    fixture.faults.add(Rule::on(Operation::Stat, Toxic::Delay(Duration::from_secs(1))));
    let requests: Vec<StatTask> =
        (0..100).map(|_| fixture.spawn_stat(&share, &foreground())).collect();
    fixture.advance(Duration::from_millis(1001)).await;
    assert!(requests.iter().all(JoinHandle::is_finished));
    assert_eq!((fixture.stats() - before, fixture.counted("hedges")), (102, 2));
    // Bulk requests are not hedged.
    let before = fixture.stats();
    fixture.faults.clear();
    (0..100).for_each(|_| drop(fixture.spawn_stat(&share, &foreground())));
    fixture.settle().await;
    fixture.faults.add(Rule::on(Operation::Stat, Toxic::Delay(Duration::from_secs(1))).times(1));
    let job = fixture.spawn_stat(&share, &bulk());
    fixture.advance(Duration::from_millis(1001)).await;
    job.await.expect("no panic").expect("its only request");
    assert_eq!((fixture.stats() - before, fixture.counted("hedges")), (101, 2));
    // Nothing is hedged while the store is throttling.
    throttle(&fixture, &share, &["k".to_owned()]).await;
    fixture.advance(Duration::from_secs(3)).await;
    let hedges = fixture.counted("hedges");
    fixture.faults.add(Rule::on(Operation::Stat, Toxic::Delay(Duration::from_secs(1))).times(1));
    let late = fixture.spawn_stat(&share, &foreground());
    fixture.advance(Duration::from_millis(1001)).await;
    late.await.expect("no panic").expect("its only request");
    assert_eq!(fixture.counted("hedges"), hedges);
}

/// A permit may be released on a thread without a runtime, such as a FUSE thread.
#[test]
fn a_body_may_be_dropped_outside_the_runtime() {
    // Single-threaded, so that the clock cannot advance while other tasks wait for a core.
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let fixture = BudgetFixture::new();
    let share = fixture.share("lake", MountLimits { requests_per_second: Some(10), ..limits(1) });
    let content = runtime.block_on(read(&fixture.with(&share, &foreground())));
    let done = Arc::new(AtomicBool::new(false));
    runtime.block_on(async {
        let next = fixture.with(&share, &foreground());
        let done = Arc::clone(&done);
        tokio::spawn(async move {
            next.stat(&key()).await.expect("a permit");
            done.store(true, Ordering::SeqCst);
        });
        fixture.settle().await;
    });
    assert!(!done.load(Ordering::SeqCst));
    drop(content);
    runtime.block_on(async {
        for _ in 0..100 {
            fixture.clock.advance(Duration::from_millis(10));
            tokio::task::yield_now().await;
        }
    });
    assert!(done.load(Ordering::SeqCst));
}
