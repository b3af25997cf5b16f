// SPDX-License-Identifier: Apache-2.0
//! Reads the CPU time of a process, including threads that have exited.

use std::{collections::BTreeMap, fs, path::PathBuf};

use anyhow::{Context, Result};

/// Returns the user plus system time of a process, in seconds. The resolution is 10 ms.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    Ok(seconds(Ticks::of(&format!("/proc/{pid}/stat"))?.own))
}

/// Returns the CPU seconds of all children of this process that have exited and been reaped.
pub fn cpu_seconds_of_children() -> Result<f64> {
    Ok(seconds(Ticks::of("/proc/self/stat")?.children))
}

/// Returns the seconds for which the average core has been idle, or has waited for I/O.
pub fn idle_seconds() -> Result<f64> {
    let text = fs::read_to_string("/proc/stat")?;
    let cores = text.lines().skip(1).filter(|line| line.starts_with("cpu")).count();
    let ticks = text.split_ascii_whitespace().skip(4).take(2).map(str::parse::<u64>);
    Ok(seconds(ticks.sum::<Result<_, _>>()?) / cores as f64)
}

/// Returns the CPU seconds of a process's live threads by name, in descending order.
pub fn cpu_seconds_by_thread(pid: u32) -> Result<Vec<(String, f64)>> {
    let mut by_name = BTreeMap::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let path = thread?.path().join("stat");
        // A thread may exit while the list is being read.
        let Ok(ticks) = Ticks::of(&path.display().to_string()) else { continue };
        *by_name.entry(ticks.name).or_default() += ticks.own;
    }
    let mut sorted: Vec<(String, u64)> = by_name.into_iter().collect();
    sorted.sort_by_key(|(_, ticks)| std::cmp::Reverse(*ticks));
    Ok(sorted.into_iter().map(|(name, ticks)| (name, seconds(ticks))).collect())
}

/// Returns the CPU seconds of each live thread of a process, by its directory in `/proc`. The
/// resolution is a nanosecond.
pub fn cpu_seconds_of_threads(pid: u32) -> Result<BTreeMap<PathBuf, f64>> {
    let mut threads = BTreeMap::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let path = thread?.path();
        let Ok(text) = fs::read_to_string(path.join("schedstat")) else { continue };
        let nanoseconds: f64 = text.split(' ').next().unwrap_or_default().parse()?;
        threads.insert(path, nanoseconds / 1e9);
    }
    Ok(threads)
}

/// The name and CPU times from a `/proc` stat file.
#[derive(Debug, PartialEq, Eq)]
struct Ticks {
    name: String,
    own: u64,
    children: u64,
}

impl Ticks {
    fn of(path: &str) -> Result<Self> {
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
        Self::parse(&text).with_context(|| format!("cannot parse {path}"))
    }

    /// Parses fields 14 to 17. Counting starts after the name, which may contain spaces and
    /// parentheses.
    fn parse(stat: &str) -> Option<Self> {
        let (front, fields) = stat.rsplit_once(')')?;
        let (_, name) = front.split_once('(')?;
        let fields = fields.split_ascii_whitespace().skip(11).take(4);
        let numbers: Option<Vec<u64>> = fields.map(|field| field.parse().ok()).collect();
        let [user, system, children_user, children_system] = numbers?[..] else { return None };
        let own = user + system;
        let children = children_user + children_system;
        Some(Self { name: name.to_owned(), own, children })
    }
}

#[expect(clippy::cast_precision_loss, reason = "ticks of one process stay far below 2^52")]
fn seconds(ticks: u64) -> f64 {
    ticks as f64 / rustix::param::clock_ticks_per_second() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_parsed_despite_parentheses_in_the_name() {
        let stat = "12 (a) b (c) S 1 12 12 0 -1 4194560 9 0 0 0 250 50 7 8 20 0 1 0 99 1 1";
        let ticks = Ticks { name: "a) b (c".into(), own: 300, children: 15 };
        assert_eq!(Ticks::parse(stat), Some(ticks));
        assert_eq!(Ticks::parse("12 (x"), None);
        assert!(cpu_seconds(std::process::id()).unwrap() >= 0.0);
        assert!(!cpu_seconds_by_thread(std::process::id()).unwrap().is_empty());
    }
}
