// SPDX-License-Identifier: Apache-2.0
//! A node's statistics history: the last two hours at one-minute resolution, and the last 31 days
//! at one-hour resolution. For the graphs, it also keeps the [`NodeActivity`] of the last 15
//! minutes at ten-second resolution, and of the last day at five-minute resolution.
//!
//! Each period in which the node ran is stored as a JSON file, `SECONDS-START.json`, where `START`
//! is a Unix timestamp. A missing or unreadable file leaves a gap.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::Path,
};

use larder_atomic_file::{AtomicFile, Durability};
use serde::{Deserialize, Serialize};

use crate::{
    TeamUsage, TrafficStats, activity::NodeActivity, timeline::ActivitySteps, top::TopTables,
};

/// The length of the shortest period, in seconds.
pub(crate) const TICK: i64 = 10;
const MINUTE: i64 = 60;
const FIVE_MINUTES: i64 = 5 * MINUTE;
const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
/// How long the history is retained, in seconds.
pub(crate) const RETENTION: i64 = 31 * DAY;
/// Maximum rows that a usage ranking keeps per dimension and sort order, for a period still in
/// progress. `ROWS_CLOSED` is the limit for finished periods, and `ROWS_REPORTED` for responses.
const ROWS_OPEN: usize = 500;
const ROWS_CLOSED: usize = 20;
const ROWS_REPORTED: usize = 100;
/// The lengths of the periods that are kept, in ascending order.
const LENGTHS: [i64; 4] = [TICK, MINUTE, FIVE_MINUTES, HOUR];

/// The length and the start of a period.
pub(crate) type PeriodKey = (i64, i64);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Period {
    pub(crate) mounts: BTreeMap<String, TrafficStats>,
    pub(crate) top: TopTables,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) teams: BTreeMap<String, TeamUsage>,
    /// Empty in the files of releases that did not record it.
    #[serde(default, skip_serializing_if = "NodeActivity::is_empty")]
    activity: NodeActivity,
}

/// The statistics of a time range that ends now.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct HistoryRange {
    pub(crate) sum: Period,
    /// Totals per interval, keyed by start time.
    pub(crate) steps: BTreeMap<i64, TrafficStats>,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    periods: BTreeMap<PeriodKey, Period>,
    /// Periods that were updated and have not been closed yet.
    open: BTreeSet<PeriodKey>,
}

/// History files to write (`Some`) or remove (`None`).
pub(crate) struct HistoryChanges(Vec<(PeriodKey, Option<Period>)>);

/// Returns the start time and the interval length of a time series that covers the last `seconds`
/// seconds. The start is aligned to the interval.
pub(crate) fn steps(now: i64, seconds: i64) -> (i64, i64) {
    let step = match seconds {
        _ if seconds <= retention(MINUTE) => MINUTE,
        _ if seconds <= 3 * DAY => HOUR,
        _ => 6 * HOUR,
    };
    (floor(now - seconds, step), step)
}

/// Like [`steps`], with the shorter intervals of the graphs.
pub(crate) fn timeline_steps(now: i64, seconds: i64) -> (i64, i64) {
    let step = match seconds {
        _ if seconds <= retention(TICK) => TICK,
        _ if seconds <= retention(MINUTE) => MINUTE,
        _ if seconds <= 12 * HOUR => FIVE_MINUTES,
        _ if seconds <= retention(FIVE_MINUTES) => 2 * FIVE_MINUTES,
        _ if seconds <= 7 * DAY => HOUR,
        _ => 6 * HOUR,
    };
    (floor(now - seconds, step), step)
}

pub(crate) fn is_expired(length: i64, start: i64, now: i64) -> bool {
    start < now - length - retention(length)
}

fn retention(length: i64) -> i64 {
    match length {
        TICK => 15 * MINUTE,
        MINUTE => 2 * HOUR,
        FIVE_MINUTES => DAY,
        _ => RETENTION,
    }
}

fn floor(time: i64, length: i64) -> i64 {
    time - time.rem_euclid(length)
}

impl Period {
    /// Adds the statistics of mounts and names, but not the activity.
    pub(crate) fn add(&mut self, more: &Self) {
        for (mount, stats) in &more.mounts {
            self.mounts.entry(mount.clone()).or_default().add(*stats);
        }
        self.top.add(&more.top);
        for (key, usage) in &more.teams {
            if self.teams.len() < ROWS_OPEN || self.teams.contains_key(key) {
                self.teams.entry(key.clone()).or_default().add(usage);
            }
        }
    }

    pub(crate) fn total(&self) -> TrafficStats {
        let mut total = TrafficStats::default();
        self.mounts.values().for_each(|it| total.add(*it));
        total
    }
}

impl History {
    pub(crate) fn read(directory: &Path) -> Self {
        let files = fs::read_dir(directory).into_iter().flatten().flatten();
        let periods = files.filter_map(|file| {
            let name = file.file_name();
            let (length, start) = name.to_str()?.strip_suffix(".json")?.split_once('-')?;
            let period = fs::read(file.path()).and_then(|it| Ok(serde_json::from_slice(&it)?));
            let period = period.inspect_err(|error| {
                tracing::warn!(
                    %error,
                    ?name,
                    "cannot read history file; the history will have a gap"
                )
            });
            Some(((length.parse().ok()?, start.parse().ok()?), period.unwrap_or_default()))
        });
        Self { periods: periods.collect(), open: BTreeSet::new() }
    }

    /// Merges in the history saved by an earlier process.
    pub(crate) fn merge(&mut self, saved: Self) {
        self.extend(saved.periods);
    }

    /// Returns the totals of the periods with traffic.
    pub(crate) fn totals(&self) -> Vec<(PeriodKey, Period)> {
        let totals = |Period { mounts, teams, .. }| Period { mounts, teams, ..Period::default() };
        let active = self.periods.iter().filter(|(_, period)| !period.mounts.is_empty());
        active.map(|(at, period)| (*at, totals(period.clone()))).collect()
    }

    pub(crate) fn extend(&mut self, periods: impl IntoIterator<Item = (PeriodKey, Period)>) {
        for (key, period) in periods {
            let add = |it: &mut Period| {
                it.add(&period);
                it.activity.add(&period.activity);
            };
            self.periods.entry(key).and_modify(add).or_insert(period);
        }
    }

    pub(crate) fn add(&mut self, now: i64, more: &Period) {
        for key in [MINUTE, HOUR].map(|length| (length, floor(now, length))) {
            let period = self.periods.entry(key).or_default();
            period.add(more);
            period.top.trim(ROWS_OPEN);
            self.open.insert(key);
        }
    }

    pub(crate) fn add_activity(&mut self, at: i64, more: &NodeActivity) {
        for key in LENGTHS.map(|length| (length, floor(at, length))) {
            self.periods.entry(key).or_default().activity.add(more);
            self.open.insert(key);
        }
    }

    pub(crate) fn query_activity(&self, now: i64, seconds: i64) -> ActivitySteps {
        let (from, step) = timeline_steps(now, seconds);
        let length = LENGTHS.into_iter().rfind(|it| *it <= step).unwrap_or(TICK);
        let mut steps = ActivitySteps::new();
        for ((_, start), period) in self.periods.range((length, from)..=(length, now)) {
            if !period.activity.is_empty() {
                steps.entry(floor(*start, step)).or_default().add(&period.activity);
            }
        }
        steps
    }

    pub(crate) fn query(&self, now: i64, seconds: i64) -> HistoryRange {
        let (from, step) = steps(now, seconds);
        let length = step.min(HOUR);
        let mut past = HistoryRange::default();
        for ((_, start), period) in self.periods.range((length, from)..=(length, now)) {
            past.sum.add(period);
            past.steps.entry(floor(*start, step)).or_default().add(period.total());
        }
        past.sum.top.trim(ROWS_REPORTED);
        past
    }

    /// Removes the rows of the prefixes that match `covers`. Totals are unchanged.
    pub(crate) fn purge(&mut self, covers: impl Fn(&larder_core::Path) -> bool) -> HistoryChanges {
        // Also rewrite empty periods: an unreadable file is loaded as one, and may still contain
        // the purged prefixes.
        let changed = self.periods.iter_mut().filter_map(|(key, period)| {
            let is_empty = period.mounts.is_empty() && period.activity.is_empty();
            (period.top.purge(&covers) || is_empty).then(|| (*key, Some(period.clone())))
        });
        HistoryChanges(changed.collect())
    }

    /// Closes finished periods, drops expired ones, and returns the files to update.
    pub(crate) fn changes(&mut self, now: i64) -> HistoryChanges {
        let old = self.periods.extract_if(.., |&(length, start), _| is_expired(length, start, now));
        let mut changes: Vec<_> = old.map(|(key, _)| (key, None)).collect();
        self.open.retain(|&(length, start)| {
            let Some(period) = self.periods.get_mut(&(length, start)) else { return false };
            let mut short = period.clone();
            let is_open = now < start + length;
            short.top.trim(ROWS_CLOSED);
            if !is_open {
                period.clone_from(&short);
            }
            changes.push(((length, start), Some(short)));
            is_open
        });
        HistoryChanges(changes)
    }
}

impl HistoryChanges {
    pub(crate) fn write(self, directory: &Path) -> io::Result<()> {
        let draft = directory.join("draft");
        // A crash may have left one.
        let _ = fs::remove_file(&draft);
        self.0.into_iter().try_for_each(|((length, start), period)| {
            let file = directory.join(format!("{length}-{start}.json"));
            let Some(period) = period else {
                return if file.exists() { fs::remove_file(file) } else { Ok(()) };
            };
            fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            AtomicFile::new(&file, Durability::Unsynced)
                .with_temporary(draft.clone())
                .write(serde_json::to_vec(&period)?)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::top::GroupBy;

    #[test]
    fn history_is_bounded_in_size_and_age() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut history = History::default();
        let rows = [GroupBy::Prefix, GroupBy::Key, GroupBy::Client, GroupBy::Reader]
            .into_iter()
            .flat_map(|by| {
                (1..40).map(move |at| {
                    ((by, format!("/lake/warehouse/table-{at}/"), String::new()), [at << 20; 5])
                })
            });
        let mounts =
            [("lake".to_owned(), TrafficStats { reads: 1, ..TrafficStats::default() })].into();
        let period = Period { mounts, top: rows.collect::<Vec<_>>().into(), ..Period::default() };
        let now = 33 * DAY;
        for at in (0..=now).step_by(HOUR as usize) {
            history.add(at, &period);
            history.changes(at).write(directory.path()).expect("written");
        }
        let files = fs::read_dir(&directory).expect("the directory exists").flatten();
        let lengths: Vec<u64> =
            files.map(|it| it.metadata().expect("the file exists").len()).collect();
        assert!(lengths.len() < 750 && lengths.iter().sum::<u64>() < 8 << 20);
        let history = History::read(directory.path());
        let reads = [MINUTE, DAY, RETENTION].map(|it| history.query(now, it).sum.total().reads);
        assert_eq!(reads, [1, 25, 745]);
        assert_eq!(
            history.query(now, RETENTION).sum.top.rows(GroupBy::Prefix)[0].name,
            "/lake/warehouse/table-39/"
        );
    }

    #[test]
    fn activity_is_bounded_and_covers_every_period() {
        let mut history = History::default();
        let now = 32 * DAY;
        for (span, length) in [(0..now - 2 * HOUR, FIVE_MINUTES), (now - 2 * HOUR..now, TICK)] {
            let millis = length.unsigned_abs() * 1_000;
            let activity = NodeActivity { millis, ..NodeActivity::default() };
            span.step_by(length as usize).for_each(|at| history.add_activity(at, &activity));
        }
        history.changes(now);
        assert!(history.periods.len() < 1_250);
        for seconds in [5 * MINUTE, 15 * MINUTE, HOUR, 6 * HOUR, DAY, 7 * DAY, RETENTION] {
            let steps = history.query_activity(now, seconds);
            assert!((30..=170).contains(&steps.len()), "{seconds} s have {} steps", steps.len());
            let millis: u64 = steps.values().map(|it| it.millis).sum();
            assert_eq!(millis, seconds.unsigned_abs() * 1_000);
        }
    }
}
