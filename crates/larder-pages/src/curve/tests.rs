// SPDX-License-Identifier: Apache-2.0
//! Compares the sampled curve with full simulations, and checks the bounds on the sample size.

use larder_core::{ByteRange, ContentId, FileContent, PAGE_SIZE, Random, SEGMENT_SIZE};

use super::{AccountCurve, MissRatioSampler, SCALES, SegmentRead};
use crate::CacheSimulation;

const MIB: u64 = 1 << 20;

fn hash(name: u64) -> u64 {
    Random::seeded(name).next()
}

/// Reads of entire objects, as (name, size) pairs.
type Trace = Vec<(u64, u64)>;

/// Generates names below `names`, strongly skewed towards small values.
fn skewed(names: u64, reads: usize, seed: u64) -> impl Iterator<Item = u64> {
    let random = Random::seeded(seed);
    (0..reads).map(move |_| {
        let draw = |bound| random.below(bound);
        draw(draw(draw(names) + 1) + 1)
    })
}

fn zipf_like() -> Trace {
    skewed(16_000, 100_000, 1).map(|name| (name, 4 * MIB)).collect()
}

fn small_files() -> Trace {
    let size = |name| PAGE_SIZE * (1 + hash(name) % 16);
    skewed(24_000, 100_000, 2).map(|name| (name, size(name))).collect()
}

fn scans() -> Trace {
    let mut hot = skewed(4_000, 80_000, 3);
    let mut trace = Vec::new();
    for round in 0..20 {
        trace.extend(hot.by_ref().take(4_000).map(|name| (name, 4 * MIB)));
        trace.extend((0..2_000).map(|name| (100_000 + round * 2_000 + name, 4 * MIB)));
    }
    trace
}

fn loops() -> Trace {
    (0..10).flat_map(|_| (0..12_000).map(|name| (name, 4 * MIB))).collect()
}

fn epochs() -> Trace {
    let random = Random::seeded(4);
    let mut order: Vec<u64> = (0..12_000).collect();
    let mut trace = Vec::new();
    for _ in 0..10 {
        for at in (1..order.len()).rev() {
            order.swap(at, random.below(at as u64 + 1) as usize);
        }
        trace.extend(order.iter().map(|name| (*name, 4 * MIB)));
    }
    trace
}

/// Miss ratios by requests and by bytes at each scale.
type Ratios = [(f64, f64); SCALES.len()];

fn sampled(trace: &Trace, sampler: &MissRatioSampler) -> Ratios {
    for (name, size) in trace {
        let access = SegmentRead::of_pages(hash(*name), 0..1, *size);
        sampler.read(0, &access);
    }
    let AccountCurve { reads, bytes, missed_reads, missed_bytes, .. } = sampler.curve().accounts[0];
    assert_eq!(reads, trace.len() as u64, "totals are exact");
    assert_eq!(bytes, trace.iter().map(|(_, size)| size).sum::<u64>());
    std::array::from_fn(|at| (missed_reads[at] / reads as f64, missed_bytes[at] / bytes as f64))
}

fn simulated(trace: &Trace, capacity: u64) -> Ratios {
    let bytes: u64 = trace.iter().map(|(_, size)| size).sum();
    SCALES.map(|scale| {
        let mut simulation = CacheSimulation::new((capacity as f64 * scale) as u64);
        let missed =
            trace.iter().filter(|(name, size)| simulation.read(hash(*name), 0..1, *size) > 0);
        let missed: Vec<u64> = missed.map(|(_, size)| *size).collect();
        let missed_bytes = missed.iter().sum::<u64>();
        (missed.len() as f64 / trace.len() as f64, missed_bytes as f64 / bytes as f64)
    })
}

/// Asserts that sampled and simulated ratios are within three percentage points, and returns the
/// sampling rate.
fn compare(name: &str, trace: &Trace, capacity: u64) -> f64 {
    let sampler = MissRatioSampler::with_segments_max(capacity, 1, 4_096);
    let sampled = sampled(trace, &sampler);
    let simulated = simulated(trace, capacity);
    let near = |one: f64, other: f64| (one - other).abs() <= 0.03;
    for (at, scale) in SCALES.into_iter().enumerate() {
        let sampled = sampled[at];
        let simulated = simulated[at];
        assert!(
            near(sampled.0, simulated.0) && near(sampled.1, simulated.1),
            "{name} at {scale}: sampled {sampled:?}, simulated {simulated:?}"
        );
    }
    let curve = sampler.curve();
    assert!(curve.sampled_segments <= 4_096, "{name}: {} segments", curve.sampled_segments);
    curve.rate
}

/// Asserts that a curve from a partial sample is within three points of a full simulation.
fn assert_accurate(name: &str, trace: &Trace, capacity: u64) {
    let rate = compare(name, trace, capacity);
    assert!(rate < 1.0, "{name}: every segment was sampled, so the test proves nothing");
}

#[test]
fn sampling_is_accurate_for_skewed_reads() {
    assert_accurate("zipf", &zipf_like(), 1_600 * 4 * MIB);
}

#[test]
fn sampling_is_accurate_for_small_files() {
    assert_accurate("small files", &small_files(), 1_200 * MIB);
}

#[test]
fn sampling_is_accurate_for_scans() {
    assert_accurate("scans", &scans(), 1_200 * 4 * MIB);
}

#[test]
fn sampling_is_accurate_for_loops() {
    assert_accurate("loop", &loops(), 1_600 * 4 * MIB);
}

#[test]
fn sampling_is_accurate_for_epochs() {
    assert_accurate("epochs", &epochs(), 1_600 * 4 * MIB);
}

#[test]
fn full_sample_equals_the_simulation() {
    let trace: Trace = skewed(1_000, 20_000, 5).map(|name| (name, 4 * MIB)).collect();
    let capacity = 100 * 4 * MIB;
    let sampler = MissRatioSampler::new(capacity, 1);
    assert_eq!(sampled(&trace, &sampler), simulated(&trace, capacity));
    assert_eq!(sampler.curve().full, [true; SCALES.len()]);
}

#[test]
fn any_number_of_tiny_segments_stays_within_the_bound() {
    let sampler = MissRatioSampler::with_segments_max(1 << 40, 1, 512);
    for name in 0..40_000 {
        let access = SegmentRead::of_pages(hash(name), 0..1, 4096);
        sampler.read(0, &access);
        if name % 100 == 0 {
            assert!(sampler.curve().sampled_segments <= 512);
        }
    }
    let curve = sampler.curve();
    assert_eq!(curve.full, [false; SCALES.len()]);
    assert!(curve.rate <= 512.0 / 40_000.0 * 2.0, "{}", curve.rate);
    let missed = curve.accounts[0].missed_reads[3];
    assert!((missed / 40_000.0 - 1.0).abs() < 0.15, "each was read once: {missed}");
}

#[test]
fn accounts_are_separate_and_reset_on_capacity_change() {
    let sampler = MissRatioSampler::new(100 * MIB, 2);
    let read = |account, name| {
        let access = SegmentRead {
            pages: 0..4,
            ahead: 4,
            ..SegmentRead::of_pages(hash(name), 0..1, PAGE_SIZE)
        };
        sampler.read(account, &access);
    };
    read(0, 1);
    read(0, 1);
    read(1, 2);
    read(7, 3);
    let accounts = sampler.curve().accounts;
    assert_eq!((accounts[0].reads, accounts[1].reads), (2, 1));
    assert_eq!(accounts[0].missed_reads, [1.0; SCALES.len()]);
    assert_eq!(accounts[1].missed_bytes, [4.0 * PAGE_SIZE as f64; SCALES.len()]);
    assert!(!sampler.set_capacity(100 * MIB), "an unchanged capacity should not reset the sampler");
    assert_eq!(sampler.curve().accounts[0].reads, 2);
    assert!(sampler.set_capacity(200 * MIB));
    let curve = sampler.curve();
    assert_eq!((curve.capacity, curve.sampled_reads, curve.accounts[0].reads), (200 * MIB, 0, 0));
}

#[test]
fn sequential_reader_misses_once_per_window() {
    let sampler = MissRatioSampler::new(1 << 30, 1);
    let length = SEGMENT_SIZE;
    let content = FileContent { id: ContentId(5), length };
    for start in (0..length).step_by(128 << 10) {
        let range = ByteRange::new(start, start + (128 << 10));
        sampler.read(0, &SegmentRead::new(content, range, 4 * MIB - (128 << 10)));
    }
    let account = sampler.curve().accounts[0];
    assert_eq!((account.reads, account.missed_reads[1]), (128, 4.0));
    assert_eq!(account.missed_bytes[1], length as f64);
}

#[test]
fn read_is_clamped_to_segment_and_file() {
    let length = SEGMENT_SIZE + PAGE_SIZE + 10;
    let content = FileContent { id: ContentId(9), length };
    let all = |start, end, ahead| {
        let access = SegmentRead::new(content, ByteRange::new(start, end), ahead);
        (access.pages, access.ahead, access.page_bytes)
    };
    assert_eq!(all(0, 1, 0), (0..1, 1, PAGE_SIZE));
    assert_eq!(all(PAGE_SIZE - 1, PAGE_SIZE + 1, 0), (0..2, 2, PAGE_SIZE));
    assert_eq!(
        all(0, SEGMENT_SIZE, u64::MAX),
        (0..512, 512, PAGE_SIZE),
        "read-ahead should stop at the end of the segment"
    );
    assert_eq!(all(SEGMENT_SIZE, SEGMENT_SIZE + 5, u64::MAX), (0..1, 2, PAGE_SIZE));
    assert_eq!(all(length - 1, length, 0), (1..2, 2, 10), "the last page has ten bytes");
    let names = [0, SEGMENT_SIZE]
        .map(|start| SegmentRead::new(content, ByteRange::new(start, start + 1), 0).name);
    assert_ne!(names[0], names[1]);
}

#[test]
fn small_file_is_charged_only_its_slot() {
    // A 100-byte file uses a 512-byte slot, so 2 MiB hold all 4,000. Block-based storage would need
    // 16 times as much.
    let sampler = MissRatioSampler::new(4_000 * 512, 1);
    for _round in 0..3 {
        for name in 0..4_000 {
            let content = FileContent { id: ContentId(u128::from(hash(name))), length: 100 };
            sampler.read(0, &SegmentRead::new(content, ByteRange::new(0, 100), 0));
        }
    }
    let curve = sampler.curve();
    assert_eq!(curve.full, [true, false, false, false]);
    assert_eq!(curve.accounts[0].missed_reads[1], 4_000.0);
    assert_eq!(curve.accounts[0].missed_bytes[1], 400_000.0);
}
