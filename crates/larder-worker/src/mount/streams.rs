// SPDX-License-Identifier: Apache-2.0
//! Estimates how many parallel streams saturate a store, by comparing the throughput of one stream
//! with the combined throughput of several. No I/O; the caller supplies the time.
//!
//! Bytes and time are accumulated per concurrency level (1, 2, 4, 8 or 16 long bodies in flight),
//! across all readers:
//!
//! - Only time spent waiting for bytes counts, so a bottleneck on this machine is not attributed to
//!   the store.
//! - A single stream is measured from its first byte, so a high-latency store does not look slow.
//!   Parallel streams include the time to first byte, which every part pays again.
//! - Data already buffered in the socket after a pause is ignored, and so is a sample that contains
//!   a pause, since it mostly reflects the reader.
//!
//! A level is worthwhile if it is at least 25% faster than the level below. If a single stream is
//! slow, an unmeasured level is probed. Measurements expire, because stores and networks change, so
//! a level that brought no speedup is probed again later.

use std::{
    future::{Future, poll_fn},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use larder_core::Clock;
use parking_lot::Mutex;

/// Minimum size of a response body whose throughput is measured. A shorter body's duration is
/// dominated by the time to first byte.
pub(crate) const LONG_BODY: u64 = 2 << 20;
/// Number of concurrency levels: 1, 2, 4, 8 and 16 streams.
const LEVELS: usize = 5;
/// Bytes per stream in one throughput sample. Equal to one part of a parallel fetch, so that a
/// sample includes one time to first byte.
const SAMPLE_BYTES: u64 = 4 << 20;
/// Weight of a new sample in the moving average.
const WEIGHT: f64 = 0.5;
/// Minimum speedup over the level below that justifies the extra requests.
const GAIN_MIN: f64 = 1.25;
/// A single stream that reaches this rate, in bytes per second (1 Gbit/s), is not split. Extra
/// requests would take store permits from other readers, and at this rate the reader is often the
/// bottleneck.
const FAST_STREAM_RATE: f64 = 125e6;
/// How long a measurement remains valid.
const MEASUREMENT_TTL: Duration = Duration::from_secs(600);

/// Estimates the useful number of parallel streams to one store.
#[derive(Debug, Default)]
pub(crate) struct ParallelismEstimator(Mutex<EstimatorState>);

#[derive(Debug, Default)]
struct EstimatorState {
    /// Number of long bodies that are in flight and not paused.
    active: usize,
    /// Number of active bodies waiting for their first byte.
    starting: usize,
    /// Number of active bodies waiting for a later byte.
    pending: usize,
    /// Time at which the per-level byte and time totals were last updated.
    since: Duration,
    levels: [LevelStats; LEVELS],
}

#[derive(Debug, Default)]
struct LevelStats {
    /// Bytes in the current sample.
    bytes: u64,
    time: Duration,
    /// Bytes per second, and the time of that measurement.
    rate: Option<(f64, Duration)>,
}

/// Returns the level for a number of streams. The highest level has no upper bound.
fn level_of(streams: usize) -> usize {
    (streams.ilog2() as usize).min(LEVELS - 1)
}

impl ParallelismEstimator {
    /// Returns whether `more` additional streams are worthwhile or worth probing.
    pub(crate) fn should_add(&self, more: usize, now: Duration) -> bool {
        let state = self.0.lock();
        let width = state.width(now);
        width > 1 && state.active + more <= width
    }

    /// Returns the number of streams that is worthwhile or worth probing.
    pub(crate) fn target(&self, now: Duration) -> usize {
        self.0.lock().width(now)
    }
}

impl EstimatorState {
    /// Accumulates waiting time up to `now`.
    fn advance(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.since);
        self.since = self.since.max(now);
        if self.pending > 0 || (self.active > 1 && self.starting > 0) {
            self.levels[level_of(self.active)].time += passed;
        }
    }

    /// Counts a body that enters `phase`.
    fn enter(&mut self, phase: StreamPhase) {
        self.active += usize::from(phase != StreamPhase::Paused);
        self.starting += usize::from(phase == StreamPhase::Starting);
        self.pending += usize::from(phase == StreamPhase::Pending);
    }

    fn leave(&mut self, phase: StreamPhase) {
        self.active -= usize::from(phase != StreamPhase::Paused);
        self.starting -= usize::from(phase == StreamPhase::Starting);
        self.pending -= usize::from(phase == StreamPhase::Pending);
    }

    /// Discards the current sample.
    fn interrupt(&mut self) {
        if self.active > 0 {
            let level = &mut self.levels[level_of(self.active)];
            (level.bytes, level.time) = (0, Duration::ZERO);
        }
    }

    fn record_bytes(&mut self, bytes: u64, now: Duration) {
        self.advance(now);
        if self.active == 0 {
            return;
        }
        let at = level_of(self.active);
        let level = &mut self.levels[at];
        level.bytes += bytes;
        if level.bytes < SAMPLE_BYTES << at || level.time.is_zero() {
            return;
        }
        #[expect(clippy::cast_precision_loss, reason = "a sample is far below 2^52 bytes")]
        let measured = level.bytes as f64 / level.time.as_secs_f64();
        let before = level.rate.filter(|(_, at)| now.saturating_sub(*at) < MEASUREMENT_TTL);
        let rate = before.map_or(measured, |(rate, _)| rate + (measured - rate) * WEIGHT);
        *level = LevelStats { rate: Some((rate, now)), ..LevelStats::default() };
    }

    fn rate(&self, level: usize, now: Duration) -> Option<f64> {
        let (rate, at) = self.levels.get(level)?.rate?;
        (now.saturating_sub(at) < MEASUREMENT_TTL).then_some(rate)
    }

    /// Returns the highest level known to be worthwhile, or `None` if a single stream is fast or
    /// unmeasured.
    fn best_level(&self, now: Duration) -> Option<usize> {
        let one = self.rate(0, now)?;
        if one >= FAST_STREAM_RATE {
            return None;
        }
        let (mut level, mut rate) = (0, one);
        while let Some(next) = self.rate(level + 1, now).filter(|next| *next >= rate * GAIN_MIN) {
            level += 1;
            rate = next;
        }
        Some(level)
    }

    /// Returns the target number of streams, including a probe of the next level if it is
    /// unmeasured.
    fn width(&self, now: Duration) -> usize {
        let Some(level) = self.best_level(now) else { return 1 };
        let is_trial = level + 1 < LEVELS && self.rate(level + 1, now).is_none();
        1 << (level + usize::from(is_trial))
    }
}

/// The state of a body, for measurement purposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StreamPhase {
    /// The reader is behind, or the body failed.
    Paused,
    /// Waiting for the first byte of the response.
    Starting,
    /// Reading again after a pause; already buffered data is not measured.
    Resuming,
    /// Waiting for the next byte.
    Pending,
    /// The awaited byte has arrived.
    Ready,
}

/// Reports the progress of one response body to its store's estimator. The body counts as an active
/// stream unless it is paused.
#[derive(Debug)]
pub(crate) struct StreamTracker {
    /// `None` for a body that is not measured.
    streams: Option<Arc<ParallelismEstimator>>,
    phase: StreamPhase,
}

impl StreamTracker {
    /// Tracks a body of at most `length` bytes that is waiting for its first byte.
    pub(crate) fn new(streams: &Arc<ParallelismEstimator>, length: u64, now: Duration) -> Self {
        let streams = (length >= LONG_BODY).then(|| Arc::clone(streams));
        let mut stream = Self { streams, phase: StreamPhase::Paused };
        stream.begin(now);
        stream
    }

    /// Returns a tracker that measures nothing, for a body from a peer.
    pub(crate) fn uncounted() -> Self {
        Self { streams: None, phase: StreamPhase::Paused }
    }

    /// Records that a request was sent.
    pub(crate) fn begin(&mut self, now: Duration) {
        self.set(StreamPhase::Starting, now);
    }

    /// Records that reading continues, if the body was paused.
    pub(crate) fn resume(&mut self, now: Duration) {
        if self.phase == StreamPhase::Paused {
            self.set(StreamPhase::Resuming, now);
        }
    }

    /// Records that the reader is behind or the body failed.
    pub(crate) fn pause(&mut self, now: Duration) {
        if let Some(streams) = self.streams.as_ref().filter(|_| self.phase != StreamPhase::Paused) {
            streams.0.lock().interrupt();
        }
        self.set(StreamPhase::Paused, now);
    }

    fn set(&mut self, phase: StreamPhase, now: Duration) {
        let Some(streams) = self.streams.as_ref().filter(|_| self.phase != phase) else { return };
        let mut state = streams.0.lock();
        state.advance(now);
        state.leave(self.phase);
        state.enter(phase);
        self.phase = phase;
    }

    /// Awaits `next` and records the wait and the number of bytes received, as given by `length`.
    pub(crate) async fn measure<T>(
        &mut self,
        clock: &Clock,
        length: impl Fn(&T) -> u64,
        next: impl Future<Output = T>,
    ) -> T {
        if self.streams.is_none() {
            return next.await;
        }
        let mut next = pin!(next);
        let mut has_waited = false;
        let output = poll_fn(|context| {
            let polled = next.as_mut().poll(context);
            if polled.is_pending() {
                has_waited = true;
                self.on_pending(clock.elapsed());
            }
            polled
        })
        .await;
        self.on_received(length(&output), has_waited, clock.elapsed());
        output
    }

    /// Records that the next chunk is not ready yet.
    fn on_pending(&mut self, now: Duration) {
        if self.phase == StreamPhase::Ready {
            self.set(StreamPhase::Pending, now);
        }
    }

    /// Records that bytes arrived, immediately or after a wait.
    fn on_received(&mut self, bytes: u64, has_waited: bool, now: Duration) {
        let Some(streams) = &self.streams else { return };
        let counts = match self.phase {
            StreamPhase::Pending | StreamPhase::Ready => true,
            // Count the first chunk only with parallel streams, whose samples include the time to
            // first byte.
            StreamPhase::Starting => streams.0.lock().active > 1,
            StreamPhase::Resuming | StreamPhase::Paused => false,
        };
        if counts {
            streams.0.lock().record_bytes(bytes, now);
        }
        let is_measured =
            has_waited || !matches!(self.phase, StreamPhase::Starting | StreamPhase::Resuming);
        if is_measured && self.phase != StreamPhase::Paused {
            self.set(StreamPhase::Ready, now);
        }
    }
}

impl Drop for StreamTracker {
    fn drop(&mut self) {
        // Unregister without adding the time since the last byte, which was not spent waiting for
        // the store.
        if let Some(streams) = &self.streams {
            streams.0.lock().leave(self.phase);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    /// Simulates `count` streams that transfer `mib` MiB in total, at `ms` milliseconds per MiB.
    fn simulate(
        streams: &Arc<ParallelismEstimator>,
        now: &mut Duration,
        (count, mib, ms): (usize, u64, u64),
    ) {
        let begin = |_| StreamTracker::new(streams, LONG_BODY, *now);
        let mut bodies: Vec<_> = (0..count).map(begin).collect();
        bodies.iter_mut().for_each(|body| body.on_received(0, true, *now));
        for at in 0..mib {
            bodies.iter_mut().for_each(|body| body.on_pending(*now));
            *now += Duration::from_millis(ms);
            let body = usize::try_from(at).expect("small") % count;
            bodies[body].on_received(MIB, true, *now);
        }
        bodies.iter_mut().for_each(|body| body.pause(*now));
    }

    fn width(streams: &ParallelismEstimator, now: Duration) -> usize {
        streams.0.lock().width(now)
    }

    #[test]
    fn parallelism_grows_while_throughput_improves() {
        let (streams, mut now) = (Arc::new(ParallelismEstimator::default()), SECOND);
        assert_eq!(width(&streams, now), 1, "no measurements yet");
        assert!(!streams.should_add(1, now), "one is enough");
        simulate(&streams, &mut now, (1, 8, 20));
        assert_eq!(width(&streams, now), 2, "probing the next level");
        let own = StreamTracker::new(&streams, LONG_BODY, now);
        assert!(
            streams.should_add(1, now) && !streams.should_add(2, now),
            "one more stream is allowed, but not two"
        );
        let part = StreamTracker::new(&streams, LONG_BODY, now);
        assert!(!streams.should_add(1, now));
        drop((own, part));
        assert!(streams.should_add(2, now));
        simulate(&streams, &mut now, (2, 16, 10));
        assert_eq!(width(&streams, now), 4);
        simulate(&streams, &mut now, (4, 32, 5));
        assert_eq!(width(&streams, now), 8);
        simulate(&streams, &mut now, (8, 64, 5));
        assert_eq!(width(&streams, now), 4, "four streams saturate the store");
        assert_eq!(width(&streams, now + MEASUREMENT_TTL), 1, "the measurements have expired");
    }

    #[test]
    fn bandwidth_limited_store_is_probed_once() {
        let (streams, mut now) = (Arc::new(ParallelismEstimator::default()), SECOND);
        simulate(&streams, &mut now, (1, 8, 20));
        simulate(&streams, &mut now, (2, 16, 20));
        assert_eq!(width(&streams, now), 1);
        for _ in 0..600 {
            simulate(&streams, &mut now, (1, 64, 20));
            assert!(width(&streams, now) == 1 || now >= MEASUREMENT_TTL, "{now:?}");
        }
        assert_eq!(width(&streams, now), 2, "probed again after the measurement expires");
    }

    #[test]
    fn a_fast_stream_is_not_split() {
        let (streams, mut now) = (Arc::new(ParallelismEstimator::default()), SECOND);
        simulate(&streams, &mut now, (1, 64, 4));
        assert_eq!(width(&streams, now), 1);
    }

    #[test]
    fn paused_time_is_not_measured() {
        let (streams, mut now) = (Arc::new(ParallelismEstimator::default()), SECOND);
        let mut body = StreamTracker::new(&streams, LONG_BODY, now);
        for _ in 0..8 {
            body.resume(now);
            body.on_pending(now);
            now += Duration::from_millis(4);
            body.on_received(MIB, true, now);
            body.pause(now);
            now += SECOND;
        }
        assert_eq!(width(&streams, now), 1, "the reader is slow, not the store");
        let _short = StreamTracker::new(&streams, LONG_BODY - 1, now);
        assert_eq!(streams.0.lock().active, 0, "a short body is not counted");
    }

    /// Returns the single-stream rate in MiB/s, if it has been measured.
    fn single_stream_rate(streams: &ParallelismEstimator, now: Duration) -> Option<f64> {
        streams.0.lock().rate(0, now).map(|rate| (rate / 1048576.0).round())
    }

    #[test]
    fn buffered_data_after_a_pause_is_not_measured() {
        let (streams, mut now) = (Arc::new(ParallelismEstimator::default()), SECOND);
        let mut body = StreamTracker::new(&streams, 64 * MIB, now);
        let mut wait = |body: &mut StreamTracker| {
            body.on_pending(now);
            now += Duration::from_millis(20);
            body.on_received(MIB, true, now);
            now
        };
        wait(&mut body);
        let now = wait(&mut body);
        body.pause(now);
        body.resume(now + SECOND);
        for _ in 0..8 {
            body.on_received(MIB, false, now + SECOND);
        }
        assert_eq!(single_stream_rate(&streams, now), None, "a burst is not a measurement");
        let mut now = now + SECOND;
        for _ in 0..5 {
            body.on_pending(now);
            now += Duration::from_millis(20);
            body.on_received(MIB, true, now);
        }
        assert_eq!(single_stream_rate(&streams, now), Some(50.0));
    }

    /// Simulates a fast, high-latency store and a slow local machine.
    #[test]
    fn single_stream_rate_excludes_latency_and_local_work() {
        let (streams, mut now) = (Arc::new(ParallelismEstimator::default()), SECOND);
        for _ in 0..8 {
            let mut body = StreamTracker::new(&streams, LONG_BODY, now);
            body.on_pending(now);
            now += Duration::from_millis(200);
            body.on_received(MIB, true, now);
            for _ in 0..3 {
                now += Duration::from_millis(50);
                body.on_pending(now);
                now += Duration::from_millis(4);
                body.on_received(MIB, true, now);
            }
        }
        assert_eq!(single_stream_rate(&streams, now), Some(250.0));
        assert_eq!(width(&streams, now), 1);
    }

    /// Every part pays the time to first byte again.
    #[test]
    fn parallel_rate_includes_time_to_first_byte() {
        let (streams, mut now) = (Arc::new(ParallelismEstimator::default()), SECOND);
        simulate(&streams, &mut now, (1, 8, 20));
        for _ in 0..8 {
            let mut parts = [(); 2].map(|()| StreamTracker::new(&streams, 4 * MIB, now));
            now += Duration::from_millis(100);
            for _ in 0..4 {
                now += Duration::from_millis(20);
                parts.iter_mut().for_each(|part| part.on_received(MIB, true, now));
                parts.iter_mut().for_each(|part| part.on_pending(now));
            }
        }
        assert_eq!(width(&streams, now), 1, "two streams take 180 ms for 8 MiB, one takes 160 ms");
    }
}
