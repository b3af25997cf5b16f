// SPDX-License-Identifier: Apache-2.0
//! Tests of read results and of the store requests that reads cause.

use larder_core::{ByteRange, ErrorKind, Freshness, MountName, PAGE_SIZE, PageIndex, RangeSpec};
use larder_protocol::{
    mounts::Prices,
    wire::{
        message::{CacheOutcome, FreeRequest, LoadRequest, RepeatedReads, StatRequest},
        service::{AdminService, LoadService, MetadataService, ReadService},
    },
};

use crate::fixture::{
    FixtureOptions, WorkerFixture, is_in_use, open_worker, path, random_bytes, request,
};

#[tokio::test]
async fn a_cold_read_is_one_request_and_a_warm_one_none() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    for (key, length) in
        [("empty", 0), ("small", 5), ("page", PAGE_SIZE as usize), ("large", 3_000_001)]
    {
        let bytes = random_bytes(length, 7);
        let status = fixture.put(key, &bytes);
        let before = fixture.store.requests();
        let (head, got) = fixture.read(key, RangeSpec::All).await.unwrap();
        assert_eq!(head.outcome, CacheOutcome::Miss);
        assert_eq!(head.status, status, "attributes come with the same reply");
        assert!(got == bytes, "{key}");
        assert_eq!(fixture.store.requests() - before, 1, "{key}");
        fixture.worker.load(LoadRequest::whole(path(key))).await.unwrap();
        let (head, got) = fixture.read(key, RangeSpec::All).await.unwrap();
        assert_eq!(head.outcome, CacheOutcome::Hit, "{key}");
        assert!(got == bytes, "{key}");
        assert_eq!(fixture.store.requests() - before, 1, "{key}: the second read needs no request");
    }
}

#[tokio::test]
async fn ranges_are_correct_cold_and_warm() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let bytes = random_bytes(400_000, 3);
    let range = |start, end| RangeSpec::Range(ByteRange::new(start, end));
    let spans = [
        (range(0, 1), 0..1),
        (range(32_767, 32_769), 32_767..32_769),
        (range(390_000, 500_000), 390_000..400_000),
        (RangeSpec::From(70_000), 70_000..400_000),
        (RangeSpec::Last(10), 399_990..400_000),
        (RangeSpec::Last(131_073), 268_927..400_000),
        (RangeSpec::Last(1 << 40), 0..400_000),
    ];
    for (at, (span, expected)) in spans.iter().enumerate() {
        let key = format!("file-{at}");
        fixture.put(&key, &bytes);
        for round in 0..2 {
            let before = fixture.store.requests();
            let (head, got) = fixture.read(&key, *span).await.unwrap();
            let resolved = head.range.unwrap();
            assert_eq!(resolved.start as usize..resolved.end as usize, *expected, "{span:?}");
            assert!(got == bytes[expected.clone()], "{span:?} round {round}");
            assert!(fixture.store.requests() - before <= 1, "{span:?} round {round}");
        }
    }
    let (head, got) = fixture.read("file-0", RangeSpec::From(400_000)).await.unwrap();
    assert_eq!((head.range, got.len()), (None, 0));
    assert_eq!(head.status.length, 400_000);
}

#[tokio::test]
async fn random_reads_fetch_whole_pages_and_no_more() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let bytes = random_bytes(10 << 20, 5);
    fixture.put("big", &bytes);
    fixture.worker.stat(StatRequest::new(path("big"))).await.unwrap();
    for page in [7_u64, 80, 3, 159] {
        let range = ByteRange::new(page * PAGE_SIZE, (page + 1) * PAGE_SIZE);
        let (_, got) = fixture.read("big", RangeSpec::Range(range)).await.unwrap();
        assert!(got == bytes[range.start as usize..range.end as usize]);
    }
    assert_eq!(fixture.store.bytes(), 4 * PAGE_SIZE);
}

/// Closes the worker, runs `meanwhile` on its directory and opens a new worker there.
async fn restarted(
    fixture: WorkerFixture,
    meanwhile: impl FnOnce(&std::path::Path),
) -> WorkerFixture {
    fixture.worker.close().unwrap();
    let WorkerFixture { worker, store, clock, directory, metrics, budget } = fixture;
    drop(worker);
    while is_in_use(directory.path()) {
        // The fetch task releases the stores on its next poll.
        tokio::task::yield_now().await;
    }
    meanwhile(directory.path());
    let options = FixtureOptions { clock: clock.clone(), ..FixtureOptions::default() };
    let worker = open_worker(&options, store.clone(), directory.path());
    WorkerFixture { worker, store, clock, directory, metrics, budget }
}

#[tokio::test]
async fn cache_survives_a_restart() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let bytes = random_bytes(1_000_000, 11);
    fixture.put("kept", &bytes);
    fixture.worker.load(LoadRequest::whole(path("kept"))).await.unwrap();
    let before = fixture.store.requests();
    let fixture = restarted(fixture, |_| ()).await;
    let (head, got) = fixture.read("kept", RangeSpec::All).await.unwrap();
    assert_eq!(head.outcome, CacheOutcome::Hit);
    assert!(got == bytes);
    assert_eq!(fixture.store.requests(), before);
}

#[tokio::test]
async fn corrupt_page_is_dropped_and_refetched() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let bytes = random_bytes(300_000, 13);
    fixture.put("rotten", &bytes);
    fixture.worker.load(LoadRequest::whole(path("rotten"))).await.unwrap();
    flip_a_byte_of_each_page(&fixture.directory.path().join("cache"));
    let error = fixture.read("rotten", RangeSpec::All).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt, "the checksum detects the corruption");
    let suspects = (0..10).map(PageIndex).collect();
    let again = larder_protocol::wire::message::ReadRequest {
        suspects,
        ..request("rotten", RangeSpec::All)
    };
    let (_, got) = fixture.read_with(again).await.unwrap();
    assert!(got == bytes);
}

fn flip_a_byte_of_each_page(directory: &std::path::Path) {
    use std::os::unix::fs::FileExt;
    let mut stack = vec![directory.join("pages")];
    while let Some(next) = stack.pop() {
        if next.is_dir() {
            stack.extend(std::fs::read_dir(next).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let file = std::fs::File::options().read(true).write(true).open(next).unwrap();
        for at in (0..file.metadata().unwrap().len()).step_by(PAGE_SIZE as usize) {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at).unwrap();
            file.write_all_at(&[byte[0] ^ 1], at).unwrap();
        }
    }
}

/// A load must cache everything it fetches, so it runs at the disk's pace.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_does_not_outrun_the_disk() {
    // Size the write queue with headroom: a load fills half of it, and each of its streams may add
    // one more chunk and page.
    let fixture =
        WorkerFixture::new(FixtureOptions { fill_queue: 9 << 20, ..FixtureOptions::default() });
    *fixture.store.chunk_max.lock().unwrap() = 64 << 10;
    fixture.put("large", &random_bytes(96 << 20, 1));
    let load = || fixture.worker.load(LoadRequest::whole(path("large")));
    let loaded = load().await.unwrap();
    assert_eq!((loaded.fetched_bytes, loaded.not_kept_bytes), (96 << 20, 0));
    assert_eq!(load().await.unwrap().fetched_bytes, 0, "the file is fully cached");
}

/// A load must count a small file as fetched, even if the file reaches the page store before the
/// load reads the response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_reports_fetched_bytes() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    for nth in 0..200 {
        let key = format!("small/{nth}");
        let length = 1000 + nth;
        fixture.put(&key, &random_bytes(usize::try_from(length).unwrap(), nth));
        let load = || fixture.worker.load(LoadRequest::whole(path(&key)));
        let first = load().await.unwrap();
        assert_eq!((first.fetched_bytes, first.not_kept_bytes), (length, 0), "{key}");
        assert_eq!(load().await.unwrap().fetched_bytes, 0, "{key} is cached");
    }
}

#[tokio::test]
async fn free_drops_all_pages_under_a_prefix() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    for key in ["a/1", "a/2", "b"] {
        fixture.put(key, &random_bytes(200_000, 1));
        fixture.worker.load(LoadRequest::whole(path(key))).await.unwrap();
    }
    let explain = |key| {
        let request = StatRequest::new(path(key));
        let worker = fixture.worker.clone();
        async move { worker.explain(request).await.unwrap() }
    };
    assert_eq!(explain("a/1").await.resident_pages, 7);
    let freed =
        fixture.worker.free(FreeRequest { path: path("a/"), recursive: true }).await.unwrap();
    assert_eq!(freed.files, 2);
    assert!(freed.bytes >= 400_000);
    assert_eq!(explain("a/1").await.resident_pages, 0);
    assert_eq!(explain("b").await.resident_pages, 7);
}

#[tokio::test]
async fn report_shows_cache_savings() {
    let prices = Some(Prices {
        per_million_requests: 1e6,
        per_million_lists: 5e6,
        per_gib: f64::from(1 << 30),
    });
    let fixture = WorkerFixture::new(FixtureOptions { prices, ..FixtureOptions::default() });
    fixture.put("whole", &random_bytes(400_000, 4));
    fixture.put("point", &random_bytes(400_000, 5));
    let mount = async || fixture.worker.report().await.unwrap().mounts.remove(0);
    let load = async || fixture.worker.load(LoadRequest::whole(path("whole"))).await.unwrap();
    assert_eq!(mount().await.hit_ratio_by_requests(), None, "nothing was read yet");
    load().await;
    load().await;
    let loaded = mount().await;
    assert_eq!((loaded.reads, loaded.cache_read_bytes), (0, 0), "loads do not count as reads");
    assert_eq!(loaded.loaded_bytes, 400_000, "the second load fetched nothing");
    fixture.read("whole", RangeSpec::Range(ByteRange::new(0, 100_000))).await.unwrap();
    let warm = mount().await;
    assert_eq!((warm.hit_ratio_by_requests(), warm.hit_ratio_by_bytes()), (Some(1.0), Some(1.0)));
    assert_eq!((warm.cache_read_bytes, warm.avoided_requests), (100_000, 1));
    // Each request and each byte costs one, and the load is an expense.
    assert_eq!(warm.cost_avoided, Some(100_001.0 - 400_001.0));
    let request = StatRequest::new(path("whole"));
    fixture.worker.stat(request).await.unwrap();
    assert_eq!(mount().await.avoided_requests, 2, "a stat hit also avoids a request");
    fixture.read("point", RangeSpec::Range(ByteRange::new(0, 1000))).await.unwrap();
    let point = mount().await;
    assert_eq!((point.reads, point.reads_hit), (2, 1));
    assert_eq!(point.hit_ratio_by_requests(), Some(0.5));
    assert_eq!((point.streamed_read_bytes, point.loaded_bytes), (1000, 400_000));
    let again = RepeatedReads {
        mount: path("whole").mount,
        content: larder_core::ContentId(0),
        ranges: vec![ByteRange::new(0, 100), ByteRange::new(0, 100), ByteRange::new(0, 300)],
        observer: None,
    };
    fixture.worker.record_reads(again.clone());
    fixture.worker.record_reads(RepeatedReads { mount: MountName::new("gone").unwrap(), ..again });
    let repeated = mount().await;
    assert_eq!(
        (repeated.reads, repeated.reads_hit),
        (5, 4),
        "repeated client-side reads count as hits"
    );
    assert_eq!(repeated.cache_read_bytes, point.cache_read_bytes + 500);
}

/// Fetching the second page is cheaper than a separate request for it.
#[tokio::test]
async fn a_small_file_of_two_pages_is_one_request() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let bytes = random_bytes(50_000, 4);
    for (key, first) in [("front", 0..100), ("midst", 40_000..41_000), ("back", 49_900..50_000)] {
        fixture.put(key, &bytes);
        let stat = StatRequest::new(path(key));
        fixture.worker.stat(stat).await.unwrap();
        let before = fixture.store.requests();
        let range = ByteRange::new(first.start as u64, first.end as u64);
        let (_, got) = fixture.read(key, RangeSpec::Range(range)).await.unwrap();
        assert!(got == bytes[first]);
        assert!(fixture.read(key, RangeSpec::All).await.unwrap().1 == bytes);
        assert_eq!(fixture.store.requests() - before, 1, "{key}");
    }
    assert_eq!(fixture.store.bytes(), 150_000);
}

/// Data fetched by the open is cached even if the reader leaves after the first bytes.
#[tokio::test]
async fn small_file_is_fetched_by_its_revalidation() {
    let fixture = WorkerFixture::new(FixtureOptions {
        freshness: Freshness::Always,
        ..FixtureOptions::default()
    });
    let bytes = random_bytes(50_000, 4);
    fixture.put("small", &bytes);
    *fixture.store.chunk_max.lock().unwrap() = 10_000;
    let stat = StatRequest::new(path("small"));
    fixture.worker.stat(stat).await.unwrap();
    let first = RangeSpec::Range(ByteRange::new(0, 100));
    assert!(fixture.read("small", first).await.unwrap().1 == bytes[..100]);
    assert!(fixture.read("small", RangeSpec::All).await.unwrap().1 == bytes);
    assert_eq!(fixture.store.bytes(), 50_000);
    assert_eq!(fixture.store.requests(), 3, "one stat, one download and one revalidation");
}

/// The request is sized from the cached metadata, but never smaller than the reader's range.
#[tokio::test]
async fn small_file_that_grew_is_one_request() {
    let fixture = WorkerFixture::new(FixtureOptions {
        freshness: Freshness::Always,
        ..FixtureOptions::default()
    });
    for span in
        [RangeSpec::Range(ByteRange::new(0, 8 << 20)), RangeSpec::From(0), RangeSpec::From(7)]
    {
        fixture.put("grows", &random_bytes(50_000, 4));
        let stat = StatRequest::new(path("grows"));
        fixture.worker.stat(stat).await.unwrap();
        let bytes = random_bytes(3_000_000, 5);
        fixture.put("grows", &bytes);
        let before = fixture.store.requests();
        let range = span.resolve(3_000_000).unwrap();
        let (_, got) = fixture.read("grows", span).await.unwrap();
        assert!(got == bytes[range.start as usize..]);
        assert_eq!(fixture.store.requests() - before, 1, "{span:?}");
    }
}

/// After the metadata store is lost, the cached pages of small files survive, because they are
/// self-describing.
#[tokio::test]
async fn partly_cached_small_file_is_completed_by_its_open() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let bytes = random_bytes(50_000, 4);
    fixture.put("half", &bytes);
    fixture.read("half", RangeSpec::Range(ByteRange::new(0, 100))).await.unwrap();
    assert_eq!(fixture.store.bytes(), PAGE_SIZE);
    let lose = |root: &std::path::Path| std::fs::remove_dir_all(root.join("meta")).unwrap();
    let fixture = restarted(fixture, lose).await;
    let before = fixture.store.requests();
    assert!(fixture.read("half", RangeSpec::All).await.unwrap().1 == bytes);
    assert_eq!(fixture.store.requests() - before, 1);
    assert!(fixture.read("half", RangeSpec::All).await.unwrap().1 == bytes);
    assert_eq!(fixture.store.requests() - before, 1, "both pages are cached");
}

/// Revalidation also fetches the missing bytes, which is cheaper than a second request.
#[tokio::test]
async fn partly_cached_small_file_is_completed_by_its_revalidation() {
    let fixture = WorkerFixture::new(FixtureOptions {
        freshness: Freshness::Always,
        ..FixtureOptions::default()
    });
    let bytes = random_bytes(50_000, 4);
    fixture.put("half", &bytes);
    let start = RangeSpec::Range(ByteRange::new(0, 100));
    let runtime = tokio::runtime::Handle::current().metrics();
    let idle = runtime.num_alive_tasks();
    fixture.read("half", start).await.unwrap();
    // The fetch outlives the read, and the next read would join it.
    while runtime.num_alive_tasks() > idle {
        tokio::task::yield_now().await;
    }
    assert_eq!(fixture.read("half", start).await.unwrap().0.outcome, CacheOutcome::Revalidated);
    let requests = fixture.store.requests();
    let moved = fixture.store.bytes();
    assert!(fixture.read("half", RangeSpec::All).await.unwrap().1 == bytes);
    assert_eq!(fixture.store.requests() - requests, 1);
    assert_eq!(fixture.store.bytes() - moved, 50_000);
}

/// The file's last page holds only a few bytes, so the footer is in the preceding pages.
#[tokio::test]
async fn a_footer_is_one_request_wherever_pages_end() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let bytes = random_bytes((3 << 20) + 10, 5);
    let length = bytes.len() as u64;
    let last = |count: u64| RangeSpec::Range(ByteRange::new(length - count, length));
    fixture.put("known.parquet", &bytes);
    fixture.put("suffix", &bytes);
    let stat = StatRequest::new(path("known.parquet"));
    fixture.worker.stat(stat).await.unwrap();
    for (key, first) in [("known.parquet", last(8)), ("suffix", RangeSpec::Last(8))] {
        let before = fixture.store.requests();
        let (_, got) = fixture.read(key, first).await.unwrap();
        assert!(got == bytes[bytes.len() - 8..]);
        let (_, got) = fixture.read(key, last(60_000)).await.unwrap();
        assert!(got == bytes[bytes.len() - 60_000..]);
        assert_eq!(fixture.store.requests() - before, 1, "{key}");
    }
    let moved = fixture.store.bytes();
    fixture.read("known.parquet", RangeSpec::Range(ByteRange::new(0, 8))).await.unwrap();
    assert_eq!(fixture.store.bytes() - moved, PAGE_SIZE, "other reads fetch exactly one page");
}
