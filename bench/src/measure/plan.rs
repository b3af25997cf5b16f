// SPDX-License-Identifier: Apache-2.0
//! Settings shared by all benchmarks: run length, binary, scratch space and order of rounds.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Result;

use crate::process::larder::Store;

/// A little longer than the default freshness of a mount.
pub(super) const PAST_FRESHNESS: Duration = Duration::from_secs(62);

/// The length of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// A minute or two: enough to detect a missed bound.
    Quick,
    /// About ten minutes: for results that will be published.
    Full,
}

/// A real store to use instead of a second Larder that serves a directory.
#[derive(Debug, Clone)]
pub struct RealOrigin {
    /// The store's address and credentials.
    pub store: Store,
    /// A writable bucket, created if it is missing.
    pub bucket: String,
}

/// The settings passed to every benchmark.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The length of the run.
    pub effort: Effort,
    /// The number of rounds, if it is not that of the effort.
    pub rounds: Option<usize>,
    /// Path of the `larder` binary to measure.
    pub larder: PathBuf,
    /// Paths of the binaries that it is compared with.
    pub baseline: Vec<PathBuf>,
    /// Parent of the scratch directories. It should be on a real disk, like Larder's cache.
    pub scratch: PathBuf,
    /// A real store for the `miss` benchmark.
    pub origin: Option<RealOrigin>,
    /// The only part of `training` or `scale` to run.
    pub part: Option<String>,
    /// The size of that part of `scale`.
    pub count: Option<u64>,
}

impl Plan {
    /// Returns the number of rounds. Each round measures both sides.
    #[must_use]
    pub fn rounds(&self) -> usize {
        self.rounds.unwrap_or(match self.effort {
            Effort::Quick => 3,
            Effort::Full => 9,
        })
    }

    /// Returns the duration of a timed load.
    #[must_use]
    pub fn load_time(&self) -> Duration {
        match self.effort {
            Effort::Quick => Duration::from_millis(1500),
            Effort::Full => Duration::from_secs(4),
        }
    }

    /// Returns the duration of the warm-up before a timed load.
    #[must_use]
    pub fn warm_time(&self) -> Duration {
        self.load_time() / 5
    }

    /// Returns the name and the path of the measured binary, and then of each baseline.
    pub(super) fn builds(&self) -> impl Iterator<Item = (String, &Path)> {
        let paths = [&self.larder].into_iter().chain(&self.baseline);
        paths.map(|it| (it.file_name().unwrap_or_default().display().to_string(), &**it))
    }

    /// Returns each side's result of each round. Which goes first rotates.
    pub(super) fn take_turns<S, T: Clone>(
        &self,
        sides: &[S],
        measure: impl Fn(&S, usize) -> Result<T>,
    ) -> Result<Vec<Vec<T>>> {
        let mut results = vec![Vec::new(); sides.len()];
        for round in 0..self.rounds() {
            for at in (0..sides.len()).map(|turn| (round + turn) % sides.len()) {
                results[at].push(measure(&sides[at], round)?);
            }
        }
        Ok(results)
    }

    /// Creates a scratch directory that is removed on drop.
    pub fn scratch_folder(&self) -> std::io::Result<tempfile::TempDir> {
        tempfile::Builder::new().prefix("larder-bench-").tempdir_in(&self.scratch)
    }
}

/// Measures Larder and its reference once. Which goes first alternates between rounds.
pub(super) fn alternate<A, B>(
    round: usize,
    larder: impl FnOnce() -> Result<A>,
    reference: impl FnOnce() -> Result<B>,
) -> Result<(A, B)> {
    if round.is_multiple_of(2) {
        return Ok((larder()?, reference()?));
    }
    let reference = reference()?;
    Ok((larder()?, reference))
}
