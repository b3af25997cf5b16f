// SPDX-License-Identifier: Apache-2.0
//! Tests of the cache size advice.

use std::time::Duration;

use larder_core::RangeSpec;
use larder_protocol::{
    mounts::Prices,
    wire::{
        advice::{CapacityAdvice, Evidence},
        message::{CacheChange, CacheRequest, LoadRequest, WholeFileRequest},
        service::{AdminService, LoadService, ReadService},
    },
};
use larder_worker::Rule;

use crate::fixture::{FixtureOptions, WorkerFixture, path, random_bytes};

/// Size of each test file. Each has its own segment and takes 68 KiB of cache including overhead.
const FILE: usize = 64 << 10;

async fn advice(fixture: &WorkerFixture) -> CapacityAdvice {
    fixture.worker.report().await.unwrap().advice
}

#[tokio::test]
async fn advice_estimates_savings_of_other_sizes() {
    let prices = Some(Prices { per_million_requests: 2e6, ..Prices::default() });
    // The cache holds 90 of the 120 files, so all of them fit only at twice the size.
    let capacity = 90 * (FILE as u64 + 4096);
    let fixture =
        WorkerFixture::new(FixtureOptions { prices, capacity, ..FixtureOptions::default() });
    for file in 0..120 {
        fixture.put(&format!("{file}"), &random_bytes(FILE, file));
    }
    assert_eq!(advice(&fixture).await.verdict, Evidence::TooLittle);
    for _round in 0..12 {
        for file in 0..120 {
            fixture.read(&format!("{file}"), RangeSpec::All).await.unwrap();
        }
    }
    fixture.clock.advance(Duration::from_secs(90));
    let report = advice(&fixture).await;
    assert_eq!((report.verdict, report.observed_s), (Evidence::Enough, 90));
    assert_eq!((report.reads, report.sampled_reads, report.sample_rate), (1_440, 1_440, 1.0));
    assert_eq!(report.read_bytes, 1_440 * FILE as u64);
    let missed = |at: usize| report.sizes[at].miss_ratio_by_requests;
    assert!(missed(0) > missed(1) && missed(1) > missed(2), "{report:?}");
    assert_eq!((missed(2), missed(3)), (120.0 / 1_440.0, 120.0 / 1_440.0));
    let [half, present, twice, _] = [0, 1, 2, 3].map(|at| &report.sizes[at].saved);
    assert_eq!((present.requests, present.bytes, present.cost), (0, 0, Some(0.0)));
    assert!(half.requests < 0 && half.cost < Some(0.0), "{half:?}");
    assert_eq!(twice.cost, Some(2.0 * twice.requests as f64));
    assert_eq!(twice.bytes, twice.requests * FILE as i64);
    let expected = missed(1).mul_add(1_440.0, -120.0).round() as i64;
    assert_eq!(twice.requests, expected);
    assert_eq!(report.sizes[2].mounts[0].saved, *twice, "there is one mount");
}

#[tokio::test]
async fn uncached_files_are_not_sampled() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    for key in ["in", "out"] {
        fixture.put(key, &random_bytes(FILE, 1));
    }
    let rule = Rule { cache: Some(false), ..Rule::new("/lake/out".parse().unwrap()) };
    fixture.worker.set_rules(vec![rule]).unwrap();
    for key in ["in", "out", "in"] {
        fixture.read(key, RangeSpec::All).await.unwrap();
    }
    assert_eq!(advice(&fixture).await.reads, 2);
    fixture.worker.set_rules(vec![]).unwrap();
    fixture.read("out", RangeSpec::All).await.unwrap();
    assert_eq!(advice(&fixture).await.reads, 3);
}

#[tokio::test]
async fn loads_are_not_sampled_and_resizing_resets_advice() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    for file in 0..4 {
        fixture.put(&format!("{file}"), &random_bytes(FILE, file));
        fixture.worker.load(LoadRequest::whole(path(&format!("{file}")))).await.unwrap();
    }
    assert_eq!(advice(&fixture).await.reads, 0);
    for _round in 0..300 {
        for file in 0..4 {
            fixture.read(&format!("{file}"), RangeSpec::All).await.unwrap();
        }
    }
    let report = advice(&fixture).await;
    assert_eq!((report.verdict, report.reads), (Evidence::Fits, 1_200), "1 GiB is plenty");
    let directory = fixture.directory.path().join("more").display().to_string();
    let change = CacheChange::Add { size_bytes: 1 << 30 };
    fixture.worker.cache(CacheRequest { directory, change }).await.unwrap();
    let report = advice(&fixture).await;
    assert_eq!((report.reads, report.sizes[1].capacity_bytes), (0, 2 << 30));
}

/// The kernel reads a passthrough file directly, so the worker sees only the open.
#[tokio::test]
async fn passthrough_file_counts_once_per_open() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let length = (16 << 20) + FILE;
    let status = fixture.put("large", &random_bytes(length, 1));
    let before = advice(&fixture).await;
    let request = WholeFileRequest { path: path("large"), status };
    for _open in 0..3 {
        fixture.worker.record_whole_file_read(request.clone()).await.unwrap();
    }
    let report = advice(&fixture).await;
    assert_eq!(report.reads - before.reads, 3 * 2, "one read for each of two segments");
    assert_eq!(report.read_bytes - before.read_bytes, 3 * length as u64);
}
