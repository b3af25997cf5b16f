// SPDX-License-Identifier: Apache-2.0
//! Replays reads against the planner and a model of a store, and checks the bill and the waits.

use std::time::Duration;

use larder_core::Random;

use super::planner::{Listed, Moment, Page, Planner, Use};

const PERIOD: Duration = Duration::from_secs(60);

/// Cached files whose metadata has long expired, and a store that answers at once.
struct Model {
    planner: Planner,
    keys: Vec<String>,
    checked: Vec<Duration>,
    now: Duration,
    reads: u64,
    waits: u64,
    pages: Vec<Page>,
}

impl Model {
    fn new(keys: impl Iterator<Item = String>) -> Self {
        let mut keys: Vec<_> = keys.collect();
        keys.sort();
        let checked = vec![Duration::ZERO; keys.len()];
        let now = 100 * PERIOD;
        Self {
            planner: Planner::default(),
            keys,
            checked,
            now,
            reads: 0,
            waits: 0,
            pages: Vec::new(),
        }
    }

    fn classes(files: usize, classes: usize) -> Self {
        Self::new((0..files).map(|at| format!("train/{:04}/{at:07}", at % classes)))
    }

    /// Reads a file, and then lets `pause` pass.
    fn read(&mut self, file: usize, pause: Duration) {
        let usage = match self.now - self.checked[file] {
            age if age > PERIOD => Use::Revalidated,
            age if age > PERIOD * 3 / 4 => Use::Expiring,
            _ => Use::Fresh,
        };
        self.reads += 1;
        if usage == Use::Revalidated {
            (self.waits, self.checked[file]) = (self.waits + 1, self.now);
        }
        let at = Moment { now: self.now, period: PERIOD };
        let mut next = self.planner.record(&self.keys[file], usage, at);
        while let Some(page) = next {
            let is_before =
                |key: &String| **key < *page.prefix || Some(&**key) <= page.after.as_deref();
            let start = self.keys.partition_point(is_before);
            let count = self.keys[start..].partition_point(|it| it.starts_with(&*page.prefix));
            self.checked[start..start + count.min(1_000)].fill(self.now);
            let last = (count > 1_000).then(|| self.keys[start + 999].as_str().into());
            next = self.planner.finish(&page, Listed::Page { last, age: Duration::ZERO }, at);
            self.pages.push(page);
        }
        self.now += pause;
    }

    fn read_randomly(&mut self, reads: u64, per_second: u32) {
        let random = Random::seeded(reads);
        for _ in 0..reads {
            self.read(
                random.below(self.keys.len() as u64) as usize,
                Duration::from_secs(1) / per_second,
            );
        }
    }

    /// Returns the price of each read, in single requests.
    fn price(&self) -> f64 {
        (self.waits as f64 + 12.5 * self.pages.len() as f64) / self.reads as f64
    }
}

#[test]
fn a_long_epoch_is_revalidated_ahead_of_its_reads_in_every_layout() {
    for classes in [1, 20, 1_000, 30_000] {
        let mut model = Model::classes(30_000, classes);
        model.read_randomly(60_000, 200);
        assert!(model.waits * 100 < model.reads, "{} waits with {classes} classes", model.waits);
        assert!(model.price() < 0.08, "{} with {classes} classes", model.price());
    }
}

#[test]
fn no_rate_of_reads_costs_much_more_than_a_request_for_each() {
    for per_second in [1, 3, 10, 20, 40] {
        let mut model = Model::classes(100_000, 50);
        model.read_randomly(20_000, per_second);
        assert!(model.price() < 1.1, "{} at {per_second} reads a second", model.price());
    }
}

#[test]
fn bursts_that_end_with_each_bet_use_up_the_account() {
    let mut model = Model::classes(5_000, 5);
    for _ in 0..2_000 {
        (0..9).for_each(|file| model.read(file, Duration::from_millis(20)));
        model.now += 3 * PERIOD;
    }
    assert!(model.price() < 1.1, "{}", model.price());
}

#[test]
fn directories_that_nobody_reads_are_not_listed_again_and_again() {
    let names = [("archive", 200_000), ("speech", 2_000), ("vision", 2_000)];
    let mut model = Model::new(
        names
            .into_iter()
            .flat_map(|(name, files)| (0..files).map(move |at| format!("{name}/{at:06}"))),
    );
    let random = Random::seeded(1);
    for _ in 0..30_000 {
        model.read(200_000 + random.below(4_000) as usize, Duration::from_millis(20));
    }
    let of_root = model.pages.iter().filter(|it| it.prefix.is_empty()).count();
    assert!(of_root <= 4 && model.waits < 300, "{of_root} pages, {} waits", model.waits);
}

#[test]
fn the_pages_of_an_earlier_listing_do_not_wait_for_each_other() {
    let Model { mut planner, keys, now, .. } = Model::classes(10_000, 20);
    let at = Moment { now, period: PERIOD };
    let random = Random::seeded(1);
    let mut pages = Vec::new();
    // No listing ends meanwhile.
    for _ in 0..100 {
        let key = &keys[random.below(10_000) as usize];
        let Some(page) = planner.record(key, Use::Revalidated, at) else { continue };
        let ends = keys[999..9_000].iter().step_by(1_000).map(|it| Some(it.as_str().into()));
        planner.adopt(&page, ends.chain([None]), at);
        pages.push(page.after);
    }
    pages.sort();
    assert!(pages.len() == 10 && pages.windows(2).all(|it| it[0] != it[1]), "{pages:?}");
}

#[test]
fn ranges_follow_the_files_that_come_and_go() {
    let mut model = Model::classes(6_000, 1);
    for round in 0..6 {
        model.read_randomly(12_000, 100);
        let keys =
            (0..[9_000, 3_000][round % 2]).map(|at| format!("train/0000/{:07}", at * 7 % 20_011));
        let Model { keys, checked, .. } = Model::new(keys);
        (model.keys, model.checked) = (keys, checked);
        model.now += 2 * PERIOD;
    }
    assert!(model.waits * 20 < model.reads, "{} of {} reads waited", model.waits, model.reads);
}
