// SPDX-License-Identifier: Apache-2.0
//! A deterministic simulation of Larder's consistency model (`docs/guarantees.md`).
//!
//! Three to five real workers and clients run in one process, on a model store and a simulated
//! network. A seed determines the settings, the requests, the faults and every delay. Each seed
//! runs in a process of its own, because Tokio and the standard library keep random state that
//! can't be reset.
//!
//! | module | responsibility |
//! |---|---|
//! | `run`, `faults`, `workload` | one history: its settings, faults and requests |
//! | `check` | compares a history with the model |
//! | `node` | a worker and its client, which run only when told to |
//! | `store`, `network` | what a node sees of the store and of its peers |
//! | `world`, `history` | time, events and links; what has happened |

mod check;
mod entropy;
mod faults;
mod history;
mod network;
mod node;
mod run;
mod store;
mod workload;
mod world;

use std::{
    env,
    process::{Command, ExitCode},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
};

use clap::Parser;

/// Runs simulated histories and checks them against the consistency model.
#[derive(Parser)]
struct Arguments {
    /// Replay this seed, and print its violation.
    #[arg(long)]
    seed: Option<u64>,
    /// With --seed, print the whole history.
    #[arg(long)]
    trace: bool,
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

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let has_passed = match arguments.seed {
        Some(seed) => replay(seed, arguments.trace),
        None => run_seeds(&arguments),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn replay(seed: u64, prints_all: bool) -> bool {
    entropy::set_seed(seed);
    // This thread has drawn its hash keys already.
    let ran = thread::spawn(move || run::run(seed)).join();
    let Ok((settings, history)) = ran else { return false };
    if prints_all {
        println!("{settings:?}\n{}", history.describe(|_, _| true));
    }
    let Err(violation) = check::check(&settings, &history) else { return true };
    println!("{}\n{settings:?}\n{}", violation.reason, violation.excerpt(&history));
    false
}

fn run_seeds(arguments: &Arguments) -> bool {
    let program = env::current_exe().expect("the program has a path");
    let (next, ran, failed) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let work = || {
        while failed.load(Relaxed) < arguments.failures
            && let Some(number) = Some(next.fetch_add(1, Relaxed)).filter(|n| *n < arguments.count)
        {
            let seed = (arguments.first + number).to_string();
            let output = Command::new(&program).args(["--seed", &seed]).output();
            let output = output.expect("the program can start itself");
            ran.fetch_add(1, Relaxed);
            if !output.status.success() {
                failed.fetch_add(1, Relaxed);
                let text = [output.stdout, output.stderr].concat();
                println!("simulate --seed {seed}: {}", String::from_utf8_lossy(&text));
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(work)));
    println!("{} histories, {} failed", ran.load(Relaxed), failed.load(Relaxed));
    failed.load(Relaxed) == 0
}
