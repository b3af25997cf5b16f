// SPDX-License-Identifier: Apache-2.0
//! Simulated readers of a model, whose loads complete at once.

use larder_core::Random;

use super::*;

const LARGE_CACHE: u64 = 1 << 40;

struct Model {
    planner: ModelPlanner,
    /// The range of each tensor, by its number.
    tensors: Vec<ByteRange>,
    loads: Vec<ByteRange>,
    missed: u64,
    unread_max: u64,
}

impl Model {
    /// Stores `count` tensors in the order of their names, as the safetensors library does.
    fn new(count: usize, size: u64, capacity: u64) -> Self {
        let mut numbers: Vec<usize> = (0..count).collect();
        numbers.sort_by_key(|number| format!("layers.{number}.weight"));
        let mut tensors = vec![ByteRange::new(0, 0); count];
        let mut named = Vec::new();
        for (at, number) in (0..).zip(numbers) {
            tensors[number] = ByteRange::new(HEAD + at * size, HEAD + (at + 1) * size);
            named.push((format!("layers.{number}.weight"), tensors[number].start));
        }
        let length = HEAD + count as u64 * size;
        let mut planner = ModelPlanner::new(length);
        planner.start(ModelPlanner::tensor_table(named, length));
        planner.share_cache(capacity, 0, 0);
        let mut model = Self { planner, tensors, loads: Vec::new(), missed: 0, unread_max: 0 };
        model.read(ByteRange::new(0, HEAD));
        model
    }

    fn read(&mut self, range: ByteRange) {
        for start in (range.start..range.end).step_by(MIB as usize) {
            let read = ByteRange::new(start, range.end.min(start + MIB));
            self.missed += self.planner.requested.first_gap(read).map_or(0, ByteRange::length);
            self.planner.record_read(read);
            self.loads.extend(std::iter::from_fn(|| self.planner.next_load(0, u64::MAX)));
            let unread = self.planner.requested.bytes() - self.planner.read.bytes();
            self.unread_max = self.unread_max.max(unread);
        }
    }

    fn loaded(&self) -> u64 {
        self.loads.iter().map(|range| range.length()).sum()
    }
}

#[test]
fn a_loader_is_followed_by_offset_and_by_layer_number() {
    for by_offset in [true, false] {
        let mut model = Model::new(300, 8 * MIB, 512 * MIB);
        let mut order = model.tensors.clone();
        if by_offset {
            order.sort_by_key(|range| range.start);
        }
        order.into_iter().for_each(|range| model.read(range));
        // Prefetch starts with the first read beyond the head and the kernel's read-ahead. Nothing
        // predicts the first tensor at which the orders differ.
        let unavoidable =
            HEAD + if by_offset { KERNEL_AHEAD + MIB } else { KERNEL_EXCESS_MAX + 3 * MIB };
        assert!(model.missed <= unavoidable, "{by_offset}: missed {} MiB", model.missed / MIB);
        assert_eq!(model.loaded() + model.missed, model.planner.length, "each byte once");
        assert!(model.unread_max <= 2 * 512 * MIB / CACHE_SHARE + PART_MAX, "{by_offset}");
    }
}

#[test]
fn a_large_model_is_loaded_in_long_parts() {
    let mut model = Model::new(4000, MIB, LARGE_CACHE);
    model.read(ByteRange::new(HEAD, model.planner.length));
    assert!(model.loads.len() < 4000 / 8, "{} loads", model.loads.len());
}

#[test]
fn one_tensor_does_not_load_the_others() {
    for size in [MIB, 8 * MIB, 200 * MIB] {
        let mut model = Model::new(50, size, LARGE_CACHE);
        let tensor = model.tensors[20];
        let start = tensor.start - KERNEL_AHEAD / 2;
        model.read(ByteRange::new(
            start,
            (tensor.end + KERNEL_AHEAD).max(start + KERNEL_EXCESS_MAX),
        ));
        assert!(model.loads.iter().all(|load| tensor.contains(*load)), "{size}");
        assert!(model.missed <= 32 * MIB, "{size}");
    }
}

#[test]
fn touching_both_ends_of_one_tensor_loads_nothing() {
    let mut model = Model::new(9, 16 * MIB, LARGE_CACHE);
    let tensor = model.tensors[4];
    for offset in [tensor.start, tensor.end] {
        model.read(ByteRange::new(offset - 100, offset - 100 + KERNEL_PAGE));
    }
    assert_eq!(model.loaded(), 0);
}

#[test]
fn slices_load_little_more_than_is_read() {
    let mut model = Model::new(40, 128 * MIB, LARGE_CACHE);
    for tensor in model.tensors.clone() {
        model.read(ByteRange::new(tensor.start + 32 * MIB, tensor.start + 48 * MIB));
    }
    assert!(model.loaded() + model.missed <= 40 * 16 * MIB * 7 / 4);
}

#[test]
fn touching_one_tensor_after_another_loads_the_model_unless_slices_are_read() {
    for reads_slices in [false, true] {
        let mut model = Model::new(9, 16 * MIB, LARGE_CACHE);
        for tensor in model.tensors.clone() {
            model.read(ByteRange::new(tensor.start, tensor.start + KERNEL_PAGE));
            if reads_slices {
                model.read(ByteRange::new(tensor.start + MIB, tensor.start + MIB + KERNEL_PAGE));
            }
        }
        assert_eq!(model.loaded() / MIB, if reads_slices { 0 } else { 9 * 16 - 1 });
    }
}

#[test]
fn touches_are_served_before_the_rest_of_the_model() {
    let mut model = Model::new(50, 64 * MIB, LARGE_CACHE);
    for ByteRange { start, .. } in model.tensors.clone() {
        model.read(ByteRange::new(start, start + KERNEL_PAGE));
    }
    let last = model.tensors.iter().map(|tensor| tensor.start).max().unwrap();
    let before = model.loads.iter().take_while(|load| !(load.start..load.end).contains(&last));
    let bytes: u64 = before.map(|load| load.length()).sum();
    assert!(bytes <= 50 * (KERNEL_AHEAD + 2 * PAGE_SIZE), "{} MiB", bytes / MIB);
    assert!(model.loaded() >= 50 * 64 * MIB - MIB, "the rest follows");
}

#[test]
fn touches_are_recognized_by_their_read_around() {
    let mut model = Model::new(9, 64 * MIB, LARGE_CACHE);
    for ByteRange { start, .. } in model.tensors.clone() {
        model.read(ByteRange::new(start - KERNEL_AHEAD / 2, start + KERNEL_AHEAD / 2));
    }
    assert_eq!(model.loaded() + model.missed, model.planner.length);
}

#[test]
fn streams_are_limited_by_number_and_memory() {
    let mut model = Model::new(100, 8 * MIB, LARGE_CACHE);
    model.planner.record_read(ByteRange::new(0, 100 * MIB));
    assert_eq!(model.planner.next_load(STREAMS_MAX, u64::MAX), None);
    assert_eq!(model.planner.next_load(0, 0), None);
    assert!(model.planner.next_load(0, MIB).is_some());
}

#[test]
fn repeated_eviction_ends_the_prefetch() {
    let mut planner = Model::new(100, 8 * MIB, 256 * MIB).planner;
    let range = ByteRange::new(HEAD, HEAD + MIB);
    (0..10).for_each(|_| planner.record_miss(range));
    assert!(!planner.is_futile(), "that range was never loaded");
    for _ in 0..5 {
        planner.record_load(range, planner.generation, true);
        planner.record_miss(range);
    }
    assert!(planner.is_futile());
}

#[test]
fn loads_that_are_lost_together_halve_the_window_once_and_it_recovers() {
    let mut model = Model::new(100, 8 * MIB, 512 * MIB);
    model.read(ByteRange::new(HEAD, 100 * MIB));
    assert!(model.loads.len() >= 16);
    model.loads.iter().for_each(|range| model.planner.record_load(*range, 0, false));
    assert_eq!(model.planner.window_max(), 32 * MIB);
    model.planner.record_load(ByteRange::new(200 * MIB, 500 * MIB), 1, true);
    assert_eq!(model.planner.window_max(), 64 * MIB);
}

#[test]
fn failed_loads_are_repeated_after_the_next_read() {
    let mut model = Model::new(100, 8 * MIB, LARGE_CACHE);
    model.read(ByteRange::new(HEAD, 100 * MIB + 5));
    std::mem::take(&mut model.loads).into_iter().for_each(|it| model.planner.record_failure(it));
    assert!(!model.planner.is_futile() && !model.planner.has_unread());
    assert_eq!(model.planner.next_load(0, u64::MAX), None);
    model.missed = 0;
    model.read(ByteRange::new(100 * MIB + 5, model.planner.length));
    assert!(model.missed <= MIB, "only the next read: {}", model.missed);
}

#[test]
fn files_that_fit_only_alone_share_the_window() {
    for (others, window) in [(0, 1000 * MIB), (7, 32 * MIB)] {
        let mut model = Model::new(125, 8 * MIB, 2048 * MIB);
        model.planner.share_cache(2048 * MIB, others, others * model.planner.length);
        model.read(ByteRange::new(HEAD, model.planner.length));
        assert!((window / 2..=2 * window).contains(&model.unread_max), "{}", model.unread_max);
    }
}

#[test]
fn arbitrary_offsets_give_disjoint_loads_within_the_file() {
    let random = Random::seeded(3);
    let length = 100 * MIB + 17;
    for count in 0..60 {
        let offset =
            || [0, length, u64::MAX, random.below(length)][random.below(9).min(3) as usize];
        let named = (0..count).map(|_| (random.below(9).to_string(), offset())).collect();
        let mut planner = ModelPlanner::new(length);
        let mut loaded = RangeSet::default();
        planner.start(ModelPlanner::tensor_table(named, length));
        for _ in 0..20 {
            let start = random.below(length);
            planner.record_read(ByteRange::new(start, length.min(start + random.below(20 * MIB))));
            while let Some(load) = planner.next_load(0, u64::MAX) {
                assert!(load.end <= length && loaded.first_gap(load) == Some(load));
                loaded.insert(load);
            }
        }
    }
}
