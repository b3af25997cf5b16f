// SPDX-License-Identifier: Apache-2.0
//! The scheduler under simulated predictors.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use super::{
    Predictor::{self, *},
    PrefetchPermit, PrefetchScheduler,
    scheduler::{BUDGET, PERIOD},
    waste::{PROBE, WASTE_MIN},
};
use crate::{Metrics, Random};

const MIB: u64 = 1 << 20;
const ALL: [Predictor; super::PREDICTORS] = [
    Sequential, Stride, Ranges, Siblings, Model, Announced, Completion, Footer, Head, Lookup,
    Metadata,
];

fn take_all(scheduler: &Arc<PrefetchScheduler>, predictor: Predictor) -> Vec<PrefetchPermit> {
    std::iter::from_fn(|| scheduler.try_admit(predictor)).collect()
}

/// Returns a scheduler at the start of its third period, after `predictor` has wasted 1 GiB.
fn after_waste(predictor: Predictor) -> Arc<PrefetchScheduler> {
    let scheduler = Arc::<PrefetchScheduler>::default();
    scheduler.record_fetch(predictor, 1024 * MIB);
    scheduler.advance(PERIOD);
    assert_eq!(scheduler.allowance(predictor), u64::MAX, "the reader has another period");
    scheduler.advance(2 * PERIOD);
    scheduler
}

#[test]
fn each_predictor_has_its_metrics() {
    let metrics = Metrics::new();
    let mut registry = Default::default();
    let mut text = String::new();
    metrics.register(&mut registry);
    for predictor in ALL {
        metrics.prefetch.record_fetch(predictor, 10);
        metrics.prefetch.record_read(predictor, 3);
    }
    prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string");
    for name in ALL.map(|it| format!("{it:?}").to_lowercase()) {
        for (metric, value) in [("fetched_bytes_total", 10), ("unread_bytes", 7)] {
            let line = format!("larder_prefetch_{metric}{{predictor=\"{name}\"}} {value}\n");
            assert!(text.contains(&line), "{line}");
        }
    }
}

#[test]
fn greedy_predictors_neither_exceed_the_budget_nor_starve_another() {
    for seed in 0..10 {
        let scheduler = Arc::<PrefetchScheduler>::default();
        let random = Random::seeded(seed);
        let mut held = ALL.map(|_| Vec::new());
        for _ in 0..300 {
            let at = random.below(ALL.len() as u64) as usize;
            if random.below(3) == 0 {
                held[at].truncate(random.below(8) as usize);
            } else {
                let room = scheduler.room(ALL[at]);
                let taken = take_all(&scheduler, ALL[at]);
                assert_eq!(taken.len(), room, "seed {seed}");
                held[at].extend(taken);
            }
            assert!(held.iter().map(Vec::len).sum::<usize>() <= BUDGET, "seed {seed}");
            for (predictor, held) in ALL.iter().zip(&held) {
                assert!(held.len() + scheduler.room(*predictor) > 0, "{predictor:?}, seed {seed}");
            }
        }
    }
}

#[test]
fn predictors_with_a_limit_reach_it_together_and_next_to_a_greedy_one() {
    let scheduler = Arc::<PrefetchScheduler>::default();
    let held = [Stride, Siblings, Announced, Model, Completion].map(|it| take_all(&scheduler, it));
    assert_eq!(held.each_ref().map(Vec::len), [BUDGET / 2, 128, 96, 64, 4]);
}

#[test]
fn waiting_prefetches_are_admitted_in_order() {
    let scheduler = Arc::<PrefetchScheduler>::default();
    let mut held = take_all(&scheduler, Model);
    let mut context = Context::from_waker(Waker::noop());
    let mut first = pin!(scheduler.admit(Model));
    let mut second = pin!(scheduler.admit(Model));
    assert!(first.as_mut().poll(&mut context).is_pending());
    held.pop();
    assert!(second.as_mut().poll(&mut context).is_pending());
    let Poll::Ready(permit) = first.poll(&mut context) else { panic!("there is room for one") };
    assert!(second.as_mut().poll(&mut context).is_pending());
    drop(permit);
    assert!(second.poll(&mut context).is_ready());
}

#[test]
fn a_predictor_whose_data_is_read_within_a_period_is_never_limited() {
    let scheduler = PrefetchScheduler::default();
    let random = Random::seeded(1);
    let mut reads = [0; 400];
    for step in 0..390 {
        scheduler.advance(PERIOD * step / 10);
        // Bursts, some of which are read only after a pause.
        let bytes = if random.below(15) == 0 { random.below(100_000) * MIB } else { 0 };
        scheduler.record_fetch(Model, bytes);
        reads[step as usize + random.below(11) as usize] += bytes;
        assert_eq!(scheduler.allowance(Model), u64::MAX, "step {step}");
        scheduler.record_read(Model, reads[step as usize]);
    }
}

#[test]
fn a_predictor_backs_off_only_if_much_and_most_of_its_data_is_unread() {
    for (fetched, read, backs_off) in
        [(WASTE_MIN / 2, 0, false), (1000 * MIB, 333 * MIB, false), (1000 * MIB, 100 * MIB, true)]
    {
        let scheduler = PrefetchScheduler::default();
        for period in 1..=20 {
            scheduler.record_fetch(Stride, fetched);
            scheduler.record_read(Stride, read);
            scheduler.advance(PERIOD * period);
            assert!(backs_off || scheduler.allowance(Stride) == u64::MAX, "{read} of {fetched}");
        }
        scheduler.record_fetch(Stride, fetched);
        scheduler.record_read(Stride, read);
        assert_eq!(scheduler.allowance(Stride) == 0, backs_off, "{read} of {fetched}");
        assert_eq!(scheduler.allowance(Ranges), u64::MAX);
    }
}

#[test]
fn a_wasteful_predictor_gets_one_probe_in_each_period_until_its_waste_is_forgotten() {
    let scheduler = after_waste(Head);
    for period in 3..6 {
        assert_eq!(scheduler.allowance(Head), PROBE);
        scheduler.record_fetch(Head, PROBE);
        assert!(scheduler.try_admit(Head).is_none());
        scheduler.advance(PERIOD * period);
    }
    scheduler.advance(PERIOD * 1_000_000);
    assert_eq!(scheduler.allowance(Head), u64::MAX);
}

#[test]
fn a_predictor_recovers_as_its_probes_are_read() {
    let scheduler = after_waste(Sequential);
    let windows = std::iter::from_fn(|| {
        let window = Some(scheduler.allowance(Sequential)).filter(|it| *it < u64::MAX)?;
        scheduler.record_fetch(Sequential, window);
        scheduler.record_read(Sequential, window);
        Some(window / PROBE)
    });
    assert_eq!(windows.take(10).collect::<Vec<_>>(), [1, 2, 4, 8, 16]);
}

#[test]
fn announcements_never_back_off() {
    let scheduler = after_waste(Announced);
    scheduler.record_fetch(Announced, 1024 * MIB);
    assert_eq!(take_all(&scheduler, Announced).len(), 96);
}
