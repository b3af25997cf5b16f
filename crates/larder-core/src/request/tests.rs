// SPDX-License-Identifier: Apache-2.0
//! Tests of request timing. The timeline gets explicit times; the other tests check states only.

use std::{
    future::pending,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::{
    timeline::{Timeline, WaitSummary, WaitTimes},
    *,
};

const READ: RequestInfo = RequestInfo {
    front_end: FrontEnd::S3,
    class: RequestClass::Read,
    operation: "GetObject",
    requester: None,
};

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn outcomes(tracker: &RequestTracker) -> Vec<(Outcome, u64)> {
    tracker.latencies().iter().map(|it| (it.outcome, it.counts.iter().sum())).collect()
}

#[test]
fn overlapping_waits_are_charged_once() {
    let mut timeline = Timeline::new(seconds(0), true);
    timeline.open(Wait::Store);
    timeline.advance(seconds(1), None);
    timeline.open(Wait::Client);
    timeline.advance(seconds(4), None);
    timeline.close(Wait::Client);
    timeline.advance(seconds(6), None);
    timeline.close(Wait::Store);
    timeline.advance(seconds(9), None);
    let expected = [(Wait::Store, 0, 1), (Wait::Client, 1, 4), (Wait::Store, 4, 6)];
    let expected = expected.map(|(wait, start, end)| (wait, seconds(start), seconds(end)));
    let intervals = timeline.intervals.unwrap().into_iter().map(|it| (it.wait, it.start, it.end));
    assert_eq!(Vec::from_iter(intervals), expected);
    assert_eq!(timeline.summary.times.iter().sum::<Duration>(), seconds(6));
}

#[test]
fn follower_is_charged_no_more_than_it_waited() {
    let mut times = WaitTimes::default();
    (times[Wait::StoreBudget as usize], times[Wait::Store as usize]) = (seconds(2), seconds(5));
    let mut timeline = Timeline::new(seconds(10), false);
    timeline.advance(seconds(13), Some((&WaitSummary::default(), times)));
    times[Wait::Store as usize] = seconds(1);
    assert_eq!(timeline.summary.times, times);
}

#[test]
fn intervals_are_bounded() {
    let mut timeline = Timeline::new(seconds(0), true);
    for step in 0..1000 {
        timeline.open(Wait::Disk);
        timeline.advance(seconds(2 * step + 1), None);
        timeline.close(Wait::Disk);
        timeline.advance(seconds(2 * step + 2), None);
    }
    assert_eq!(timeline.intervals.unwrap().len(), 32);
    assert_eq!(timeline.summary.times[Wait::Disk as usize], seconds(1000));
}

#[test]
fn request_that_never_waits_is_a_hit_and_is_never_listed() {
    let tracker = Arc::new(RequestTracker::default());
    let mut timer = RequestTimer::start(&tracker, READ, || unreachable!("tracing is off"));
    assert!(poll(pin!(timer.run(pin!(waiting(Wait::Disk, async {}))))).is_ready());
    assert!(tracker.waiting().is_empty());
    timer.finish(Ending::Answered);
    assert_eq!(outcomes(&tracker), [(Outcome::Hit, 1)]);
}

#[test]
fn follower_shows_the_wait_of_shared_work() {
    let tracker = Arc::new(RequestTracker::default());
    let shared = SharedWork::for_current_request();
    let mut fetch = pin!(shared.run(waiting(Wait::Store, pending::<()>())));
    assert!(poll(fetch.as_mut()).is_pending());
    let mut timers = [(); 2].map(|()| RequestTimer::start(&tracker, READ, || None));
    let _following = timers.each_mut().map(|timer| {
        timer.enter(|| note_path("lake", &["dir/", "file"]));
        timer.activity();
        timer.enter(|| shared.follow())
    });
    let listed = tracker.waiting();
    let listed = Vec::from_iter(listed.iter().map(|(_, it)| (it.path.as_str(), it.waiting_on)));
    assert_eq!(listed, [("/lake/dir/file", Some(Wait::Store)); 2]);
    let [answered, dropped] = timers;
    answered.finish(Ending::Answered);
    drop(dropped);
    assert!(tracker.waiting().is_empty());
    assert_eq!(outcomes(&tracker), [(Outcome::Store, 1), (Outcome::Cancelled, 1)]);
}

#[test]
fn large_transfer_is_slow_only_if_it_stalls_or_crawls() {
    let report = Activity::new(None, String::new(), 0).report(READ, now());
    let is_slow = |elapsed, stall, bytes| {
        let elapsed = seconds(elapsed);
        let stall_max = seconds(stall);
        RequestReport { elapsed, stall_max, bytes, ..report.clone() }.is_slow(seconds(5))
    };
    assert!(!is_slow(4, 4, 0) && is_slow(5, 1, 1000));
    assert!(!is_slow(60, 1, 10 << 30) && is_slow(60, 5, 10 << 30) && is_slow(900, 1, 10 << 30));
    assert!(!report.is_slow(Duration::ZERO));
}

#[test]
fn bucket_bounds_are_inclusive() {
    let tracker = RequestTracker::default();
    for duration in [seconds(0), seconds(60), seconds(61)] {
        tracker.histograms.record(
            FrontEnd::Peer,
            RequestClass::Other,
            Outcome::Cancelled,
            duration,
        );
    }
    let [series] = &tracker.latencies()[..] else { panic!("one series") };
    assert_eq!((series.counts[0], series.counts[20], series.counts[21]), (1, 1, 1));
    assert_eq!(series.sum, seconds(121));
}
