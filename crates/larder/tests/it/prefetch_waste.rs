// SPDX-License-Identifier: Apache-2.0
//! Tests the count of unread prefetched data, and the back-off, through client and worker.

use std::time::Duration;

use larder_client::{Caller, ReadOptions};
use larder_core::{ByteRange, Clock, Freshness, PAGE_SIZE, Predictor, RangeSpec, UnixMillis};

use crate::fixture::{Fixture, path};

const PAGE: usize = PAGE_SIZE as usize;
const MIB: u64 = 1 << 20;
/// The time after which unread data counts as wasted.
const OVERDUE: Duration = Duration::from_secs(120);

/// Creates a fixture with the files `0`, `1`, … of `pages` pages each.
fn setup(files: usize, pages: usize) -> Fixture {
    let files = (0..files).map(|at| (at.to_string(), vec![7; pages * PAGE]));
    let clock = Clock::manual(UnixMillis(1_800_000_000_000));
    Fixture::with_clock(clock, files, Freshness::Immutable, Vec::new())
}

async fn read(fixture: &Fixture, file: u64, span: RangeSpec) {
    let path = path(&file.to_string());
    let options = ReadOptions { span, ..Default::default() };
    let mut stream = fixture.filesystem.read(&Caller::larder(), &path, options).await.unwrap();
    while stream.next().await.unwrap().is_some() {}
}

#[tokio::test]
async fn prefetched_pages_that_are_read_in_part_are_not_wasted() {
    for (predictor, step) in [(Predictor::Sequential, 5000), (Predictor::Stride, 3 * PAGE)] {
        let fixture = setup(1, 60);
        let filesystem = &fixture.filesystem;
        let handle = filesystem.open(&Caller::larder(), &path("0")).await.unwrap();
        for offset in (0..60 * PAGE_SIZE).step_by(step) {
            filesystem.read_into(&handle, offset, &mut [0; 5000]).await.unwrap();
        }
        drop(handle);
        let (fetched, unread) = filesystem.metrics().prefetch.totals(predictor);
        assert!(fetched > 0 && unread == 0, "{predictor:?}: {unread} of {fetched}");
    }
}

#[tokio::test]
async fn footers_are_prefetched_only_while_they_are_read() {
    let fixture = setup(7, 4);
    let scheduler = &fixture.filesystem.metrics().prefetch;
    // Reads the end of a file, and returns how many other bytes that has fetched.
    let read_end = async |file| {
        let before = scheduler.totals(Predictor::Footer).0;
        read(&fixture, file, RangeSpec::Last(8)).await;
        scheduler.totals(Predictor::Footer).0 - before
    };
    for file in 0..4 {
        assert_eq!(read_end(file).await, PAGE_SIZE);
    }
    assert_eq!(scheduler.totals(Predictor::Footer), (4 * PAGE_SIZE, 4 * PAGE_SIZE));

    // These bytes stand for two thousand more files. The four real ones complete the tolerance.
    scheduler.record_fetch(Predictor::Footer, 64 * MIB - 4 * PAGE_SIZE);
    fixture.clock.advance(OVERDUE);
    assert_eq!(read_end(4).await, PAGE_SIZE, "a probe");
    scheduler.record_fetch(Predictor::Footer, 16 * MIB - PAGE_SIZE);
    assert_eq!(read_end(5).await, 0, "the probes were not read either");

    read(&fixture, 4, RangeSpec::Range(ByteRange::new(2 * PAGE_SIZE, 3 * PAGE_SIZE))).await;
    assert_eq!(read_end(6).await, PAGE_SIZE, "a probe was read");
}
