// SPDX-License-Identifier: Apache-2.0
//! Runs a range of seeds on all cores, for both simulators.

use std::{
    process::ExitCode,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
};

/// The seeds to run.
#[derive(Debug, clap::Args)]
pub struct Seeds {
    /// The number of seeds to run.
    #[arg(long, default_value_t = 1_000)]
    count: u64,
    /// The first of them.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Stop after this many have failed.
    #[arg(long, default_value_t = 1)]
    failures: u64,
}

impl Seeds {
    /// Calls `run` for each seed, and prints its reports and how many `runs` failed.
    pub fn run(&self, runs: &str, run: impl Fn(u64) -> Result<(), String> + Sync) -> ExitCode {
        let next = AtomicU64::new(0);
        let ran = AtomicU64::new(0);
        let failed = AtomicU64::new(0);
        let work = || {
            while failed.load(Relaxed) < self.failures
                && let Some(number) = Some(next.fetch_add(1, Relaxed)).filter(|n| *n < self.count)
            {
                if let Err(report) = run(self.first + number) {
                    failed.fetch_add(1, Relaxed);
                    println!("{report}");
                }
                ran.fetch_add(1, Relaxed);
            }
        };
        let threads = thread::available_parallelism().map_or(1, usize::from);
        thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(work)));
        println!("{} {runs}, {} failed", ran.load(Relaxed), failed.load(Relaxed));
        if failed.load(Relaxed) == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}
