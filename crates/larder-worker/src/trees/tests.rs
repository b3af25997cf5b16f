// SPDX-License-Identifier: Apache-2.0
//! Replays reads against the evidence, with a loader that takes no time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use larder_core::{Path, Random};

use super::evidence::{FirstRead, Positions, ReaderPath, Trees};

/// Returns the files of `/lake/data/`, in directories of `width` files.
fn tree(files: usize, width: usize) -> Vec<Path> {
    let path = |at| format!("/lake/data/{:05}/{at:06}", at / width).parse().expect("a path");
    (0..files).map(path).collect()
}

fn shuffled(files: &[Path], seed: u64) -> Vec<Path> {
    let random = Random::seeded(seed);
    let mut order = files.to_vec();
    order.sort_by_cached_key(|_| random.next());
    order
}

fn of_owner(path: &Path) -> ReaderPath {
    ReaderPath { reader: None, path: path.clone() }
}

/// A run's files, its position in them, and what it has loaded.
struct Run<'a> {
    files: &'a [Path],
    rest: std::slice::Iter<'a, Path>,
    positions: Positions,
    loaded: u64,
    passed_at: u64,
}

/// Returns the number of fetched files after each read, and the misses.
fn replay(files: &[Path], trace: &[Path], is_listed: bool) -> (Vec<usize>, usize) {
    let mut trees = Trees::default();
    let mut cached = BTreeSet::new();
    let mut runs = BTreeMap::new();
    let mut fetched = Vec::new();
    let mut misses = 0;
    for file in trace {
        let was_prefetched = !cached.insert(file);
        misses += usize::from(!was_prefetched);
        let read = FirstRead { length: 4096, is_listed, was_prefetched };
        for root in trees.record_read(&of_owner(file), read, Duration::ZERO) {
            assert!(!root.path.key.is_root(), "all reads are in one of its directories");
            let rest = &files[files.partition_point(|it| *it < root.path)..];
            let files = &rest[..rest.partition_point(|it| root.path.covers(it))];
            trees.get_mut(&root).expect("it has a run").files = files.len() as u64;
            runs.insert(
                root.path,
                Run {
                    files,
                    rest: files.iter(),
                    positions: Positions::default(),
                    loaded: 0,
                    passed_at: 0,
                },
            );
        }
        for root in of_owner(file).ancestors() {
            let (Some(run), Some(tree)) = (runs.get_mut(&root.path), trees.get(&root)) else {
                continue;
            };
            if run.rest.len() == 0 && tree.read.files > run.passed_at + run.passed_at / 8 {
                (run.rest, run.positions, run.passed_at) =
                    (run.files.iter(), Positions::default(), tree.read.files);
            }
            while trees
                .get(&root)
                .is_some_and(|it| it.may_load(run.loaded + 1) && it.sample.is_shuffled())
                && let Some(next) = run.rest.clone().next()
            {
                let is_likely =
                    trees.unlikely_directory(&root, &next.key, &mut run.positions).is_none();
                if is_likely && !cached.contains(next) {
                    if !trees.take_file(&root, 4096) {
                        break;
                    }
                    run.loaded += u64::from(cached.insert(next));
                }
                run.rest.next();
            }
        }
        fetched.push(cached.len());
    }
    (fetched, misses)
}

fn assert_pays_at_most(times: usize, is_listed: bool) {
    for (count, width) in [(100, 100), (3_000, 7), (20_000, 1_000), (20_000, 20_000)] {
        let files = tree(count, width);
        let every_30th = files.iter().step_by(30).cloned().collect();
        for trace in [shuffled(&files, 1), files.clone(), every_30th] {
            let (fetched, _) = replay(&files, &trace[..trace.len().min(3_000)], is_listed);
            assert!(fetched.iter().zip(1..).all(|(files, reads)| *files <= times * reads));
        }
    }
}

#[test]
fn no_reader_pays_for_more_than_22_times_its_files() {
    assert_pays_at_most(22, true);
}

#[test]
fn no_reader_that_has_not_listed_pays_for_more_than_8_times_its_files() {
    assert_pays_at_most(8, false);
}

#[test]
fn nested_trees_share_the_bytes_that_a_read_allows() {
    let mut trees = Trees::default();
    let file = of_owner(&tree(1, 1)[0]);
    trees.record_read(
        &file,
        FirstRead { length: 10, is_listed: true, was_prefetched: false },
        Duration::ZERO,
    );
    let roots: Vec<_> = file.ancestors().collect();
    let taken =
        [(0, 100), (1, 221), (1, 220), (0, 1)].map(|it| trees.take_file(&roots[it.0], it.1));
    assert_eq!(taken, [true, false, true, false]);
}

#[test]
fn a_shuffled_epoch_misses_a_twentieth_and_a_sample_loads_little() {
    for (seed, width) in (0..).zip([10, 300, 1_000, 20_000]) {
        let files = tree(20_000, width);
        let (fetched, misses) = replay(&files, &shuffled(&files, seed)[..2_000], true);
        assert!(fetched[499] <= 2 * 500, "{} for 500 files", fetched[499]);
        assert!(
            fetched.last() == Some(&20_000) && misses <= 1_000,
            "{misses} misses, {:?} fetched",
            fetched.last()
        );
    }
}

#[test]
fn directories_that_the_reader_never_visits_are_not_loaded() {
    for (width, read_directories) in [(400, 2), (400, 10), (100, 20)] {
        let files = tree(20_000, width);
        let chosen: Vec<_> =
            files.chunks(width).step_by(3).take(read_directories).flatten().cloned().collect();
        let (fetched, misses) = replay(&files, &shuffled(&chosen, 2), true);
        assert_eq!(fetched.last(), Some(&chosen.len()), "with {read_directories} directories");
        assert!(misses < chosen.len() / 3, "{misses} misses with {read_directories} directories");
    }
}

/// Returns the files of some `directories`, each in random order, one directory after the other.
fn one_by_one<'a>(directories: impl Iterator<Item = &'a [Path]>) -> Vec<Path> {
    let random = Random::seeded(5);
    let mut directories: Vec<_> = directories.map(|it| shuffled(it, random.next())).collect();
    directories.sort_by_cached_key(|_| random.next());
    directories.concat()
}

#[test]
fn a_reader_that_takes_small_directories_one_by_one_gets_the_others() {
    for width in [6, 30] {
        let files = tree(6_000, width);
        let (_, misses) = replay(&files, &one_by_one(files.chunks(width)), true);
        assert!(misses < files.len() / 10, "{misses} misses in directories of {width}");
    }
}

#[test]
fn a_reader_that_takes_large_directories_one_by_one_gets_no_others() {
    let files = tree(6_000, 100);
    let trace = one_by_one(files.chunks(100).step_by(6));
    assert_eq!(replay(&files, &trace, true).0.last(), Some(&trace.len()));
}

#[test]
fn a_directory_that_the_reader_has_left_is_not_loaded() {
    let clips = tree(400, 400);
    let others = &tree(4_000, 2_000)[2_000..];
    let trace = [&others[1_000..1_300], &shuffled(&clips, 6)].concat();
    let (fetched, _) = replay(&[&clips, others].concat(), &trace, true);
    assert_eq!(fetched.last(), Some(&trace.len()));
}

#[test]
fn loading_stops_if_the_reader_does_not_want_the_loaded_files() {
    let files = tree(20_000, 20_000);
    let (fetched, _) = replay(&files, &shuffled(&files[19_000..], 3), true);
    assert!(fetched[999] < files.len() / 3, "{} files were fetched", fetched[999]);
}

#[test]
fn a_reader_in_reverse_order_loads_nothing() {
    let files = tree(600, 600);
    let trace: Vec<_> = files.iter().rev().take(60).cloned().collect();
    assert_eq!(replay(&files, &trace, true).0[59], 60);
}

#[test]
fn the_reads_of_different_keys_do_not_add_up() {
    let mut trees = Trees::default();
    let read = FirstRead { length: 1, is_listed: true, was_prefetched: false };
    let files = shuffled(&tree(200, 100), 4)
        .into_iter()
        .map(|path| ReaderPath { reader: Some(path.key.as_str()[..10].into()), path });
    let roots: Vec<_> = files.flat_map(|it| trees.record_read(&it, read, Duration::ZERO)).collect();
    assert!(
        roots.len() == 2 && roots.iter().all(|it| it.path.key.as_str().len() > "data/".len()),
        "{roots:?}"
    );
}
