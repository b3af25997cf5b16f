// SPDX-License-Identifier: Apache-2.0
//! Tests of per-path cache rules, through the worker's public API.

use std::{sync::Arc, time::Duration};

use larder_core::{ByteSize, Clock, ErrorKind, Freshness, Priority, RangeSpec};
use larder_protocol::wire::{
    message::{Explanation, LoadRequest, RuleReport, StatRequest},
    service::{AdminService, LoadService},
};
use larder_worker::{Rule, Worker};

use crate::fixture::{FixtureOptions, WorkerFixture, open_worker, path, random_bytes};

const LENGTH: usize = 200_000;

fn rule(path: &str) -> Rule {
    Rule::new(path.parse().unwrap())
}

fn new_fixture(rules: Vec<Rule>) -> Arc<WorkerFixture> {
    let freshness = Freshness::Immutable;
    Arc::new(WorkerFixture::new(FixtureOptions { rules, freshness, ..FixtureOptions::default() }))
}

/// Reads and verifies a file, and returns how many bytes came from the store.
async fn read(fixture: &WorkerFixture, key: &str) -> u64 {
    let bytes = random_bytes(LENGTH, key.len() as u64);
    let before = fixture.store.bytes();
    let (_, got) = fixture.read(key, RangeSpec::All).await.unwrap();
    assert!(got == bytes, "{key}");
    fixture.store.bytes() - before
}

/// Creates the files and loads each into the cache.
async fn fill(fixture: &WorkerFixture, keys: &[&str]) {
    for key in keys {
        fixture.put(key, &random_bytes(LENGTH, key.len() as u64));
        load(fixture, key).await;
    }
}

async fn load(fixture: &WorkerFixture, key: &str) {
    fixture.worker.load(LoadRequest::whole(path(key))).await.unwrap();
}

async fn explain(worker: &Worker, key: &str) -> Explanation {
    worker.explain(StatRequest::new(path(key))).await.unwrap()
}

async fn report(worker: &Worker, path: &str) -> RuleReport {
    let rules = worker.report().await.unwrap().rules;
    rules.into_iter().find(|rule| rule.path == path).unwrap()
}

/// Polls until `holds` returns true.
async fn eventually<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) {
    let clock = Clock::system();
    while !holds().await {
        assert!(clock.elapsed() < Duration::from_secs(60), "timed out waiting until {what}");
        clock.sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn uncached_files_are_read_from_the_store() {
    let never = Rule { cache: Some(false), ..rule("/lake/tmp") };
    let fixture = new_fixture(vec![never]);
    fill(&fixture, &["kept", "tmp/a", "tmpfile"]).await;
    assert_eq!((read(&fixture, "kept").await, read(&fixture, "tmpfile").await), (0, 0));
    let length = LENGTH as u64;
    assert_eq!((read(&fixture, "tmp/a").await, read(&fixture, "tmp/a").await), (length, length));
    let explanation = explain(&fixture.worker, "tmp/a").await;
    assert_eq!(explanation.resident_pages, 0);
    assert_eq!(
        explanation.rule.map(|rule| (rule.path, rule.cache)),
        Some(("/lake/tmp".into(), false))
    );
    assert_eq!(explain(&fixture.worker, "tmpfile").await.rule, None);
    // Loading an excluded file would cache nothing, so nothing is fetched.
    let before = fixture.store.bytes();
    let loaded = fixture.worker.load(LoadRequest::whole(path("tmp/a"))).await.unwrap();
    assert_eq!((loaded.length, loaded.fetched_bytes, loaded.not_kept_bytes), (length, 0, length));
    assert_eq!(fixture.store.bytes(), before);
    // Concurrent readers still share one fetch.
    *fixture.store.chunk_max.lock().unwrap() = 10_000;
    let readers = (0..20).map(|_| {
        let fixture = Arc::clone(&fixture);
        tokio::spawn(async move { fixture.read("tmp/a", RangeSpec::All).await.unwrap().1 })
    });
    for reader in readers.collect::<Vec<_>>() {
        assert!(reader.await.unwrap() == random_bytes(LENGTH, 5));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_changes_apply_to_cached_data() {
    let fixture = new_fixture(vec![]);
    fill(&fixture, &["a/1", "a/22", "a/b/333", "c"]).await;
    let worker = &fixture.worker;
    let pin = Some(ByteSize(1 << 20));
    worker.set_rules(vec![Rule { pin, ..rule("/lake/a") }, rule("/lake/a/b")]).unwrap();
    eventually("the files are reclassified", || async {
        let a = report(worker, "/lake/a").await;
        let b = report(worker, "/lake/a/b").await;
        (a.resident_files, b.resident_files) == (2, 1)
    })
    .await;
    assert!(report(worker, "/lake/a").await.resident_bytes > 2 * LENGTH as u64);
    assert_eq!(explain(worker, "a/b/333").await.rule.unwrap().path, "/lake/a/b");
    // Invalid rules leave the current ones in effect.
    let wrong = [
        vec![Rule { quota: Some(ByteSize(1)), pin, ..rule("/lake/a") }],
        vec![rule("/lake"), rule("/lake/")],
    ];
    for rules in wrong {
        assert_eq!(worker.set_rules(rules).unwrap_err().kind(), ErrorKind::Invalid);
        assert_eq!(explain(worker, "a/1").await.rule.unwrap().pin_bytes, Some(1 << 20));
    }
    worker.set_rules(vec![Rule { cache: Some(false), ..rule("/lake/a") }]).unwrap();
    eventually("the excluded files are dropped", || async {
        explain(worker, "a/1").await.resident_pages
            + explain(worker, "a/b/333").await.resident_pages
            == 0
    })
    .await;
    assert_eq!(read(&fixture, "c").await, 0, "files without a rule stay cached");
    worker.set_rules(vec![]).unwrap();
    load(&fixture, "a/1").await;
    assert_eq!(read(&fixture, "a/1").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_changes_apply_after_a_restart() {
    let fixture = new_fixture(vec![Rule { priority: Some(Priority::High), ..rule("/lake/a") }]);
    fill(&fixture, &["a/1", "b/22", "c/333"]).await;
    assert_eq!(report(&fixture.worker, "/lake/a").await.resident_files, 1);
    fixture.worker.close().unwrap();
    let rules = vec![rule("/lake/b"), Rule { cache: Some(false), ..rule("/lake/c") }];
    let options =
        FixtureOptions { rules, freshness: Freshness::Immutable, ..FixtureOptions::default() };
    let Ok(WorkerFixture { worker, store, directory, .. }) = Arc::try_unwrap(fixture) else {
        panic!("the fixture should have no other owner");
    };
    drop(worker);
    let worker = open_worker(&options, store, directory.path());
    eventually("the files are reclassified", || async {
        report(&worker, "/lake/b").await.resident_files == 1
            && explain(&worker, "c/333").await.resident_pages == 0
    })
    .await;
    assert!(explain(&worker, "a/1").await.resident_pages > 0);
    worker.close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn file_is_refetched_after_its_ttl() {
    let fixture = new_fixture(vec![Rule { ttl: Some(Duration::from_secs(60)), ..rule("/lake/a") }]);
    fill(&fixture, &["a/1", "b"]).await;
    fixture.clock.advance(Duration::from_secs(59));
    assert_eq!(read(&fixture, "a/1").await, 0);
    fixture.clock.advance(Duration::from_secs(1));
    assert_eq!((read(&fixture, "a/1").await, read(&fixture, "b").await), (LENGTH as u64, 0));
    load(&fixture, "a/1").await;
    assert_eq!(read(&fixture, "a/1").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn file_quota_evicts_only_within_its_rule() {
    let fixture = new_fixture(vec![Rule { quota_files: Some(2), ..rule("/lake/a") }]);
    fill(&fixture, &["b"]).await;
    for nth in 0..10 {
        fill(&fixture, &[&format!("a/{nth}")]).await;
        assert!(report(&fixture.worker, "/lake/a").await.resident_files <= 2);
        assert_eq!(read(&fixture, &format!("a/{nth}")).await, 0, "the newest file is cached");
    }
    assert_eq!(read(&fixture, "b").await, 0);
}

/// Sets the rules, retrying until the page store has free class numbers for them.
async fn set_rules_with_retry(worker: &Worker, rules: Vec<Rule>) {
    eventually("a class number is free", || {
        let set = worker.set_rules(rules.clone());
        async move { set.is_ok() }
    })
    .await;
}

/// The page store has 255 class numbers, and frees one only when no cached file uses it. They would
/// run out if the files of removed rules were never reclassified.
#[tokio::test(flavor = "multi_thread")]
async fn interrupted_reclassification_is_resumed() {
    let fixture = new_fixture(vec![]);
    for nth in 0..300 {
        let key = format!("{nth}/file");
        set_rules_with_retry(&fixture.worker, vec![rule(&format!("/lake/{nth}"))]).await;
        fixture.put(&key, b"of this class");
        load(&fixture, &key).await;
        // The second change arrives while the first is still being applied.
        set_rules_with_retry(&fixture.worker, vec![rule("/lake/x")]).await;
        set_rules_with_retry(&fixture.worker, vec![rule("/lake/y")]).await;
    }
}

/// If the rules change during a fetch, pages queued under the old rules must follow the new ones.
#[tokio::test(flavor = "multi_thread")]
async fn queued_pages_follow_a_rule_change() {
    let fixture = new_fixture(vec![]);
    for nth in 0..10 {
        let key = format!("a/{nth}");
        fixture.put(&key, &random_bytes(4 << 20, nth));
        let before = fixture.store.bytes();
        let loading = {
            let fixture = Arc::clone(&fixture);
            let key = key.clone();
            tokio::spawn(async move { load(&fixture, &key).await })
        };
        eventually("the download has started", || async { fixture.store.bytes() > before }).await;
        let never = Rule { cache: Some(false), ..rule("/lake/a") };
        fixture.worker.set_rules(vec![never]).unwrap();
        loading.await.unwrap();
        eventually("no page of the file is cached", || async {
            explain(&fixture.worker, &key).await.resident_pages == 0
        })
        .await;
        fixture.worker.set_rules(vec![]).unwrap();
    }
}
