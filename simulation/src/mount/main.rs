// SPDX-License-Identifier: Apache-2.0
//! Tests the mount's file system against a reference model.
//!
//! A seed determines a sequence of calls on a few names and descriptors. Each is made on a real
//! file system, client and worker, and on an in-memory model, and the results are compared. Store
//! failures, a full disk, other writers and crashes are mixed in. A sequence that fails is shrunk.
//!
//! | module | responsibility |
//! |---|---|
//! | `step` | the steps of a sequence |
//! | `run` | performs them, compares the results, and recovers from failures as a program would |
//! | `model` | the reference file system |
//! | `kernel` | turns system calls into requests, as Linux does |
//! | `server` | the process that serves them, and its successors |
//! | `store`, `disk` | a store that fails, and a staging disk that fills up |

mod disk;
mod kernel;
mod model;
mod run;
mod server;
mod step;
mod store;

use std::{panic::catch_unwind, process::ExitCode};

use clap::Parser;
use larder_simulation::Seeds;

use crate::step::{Sequence, Step};

/// Runs random sequences of file system calls and checks them against a model.
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    seeds: Seeds,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Err(error) = disk::enter_mount_namespace() {
        println!("no mount namespace, so the staging disk never fills up: {error}");
    }
    arguments.seeds.run("sequences", |seed| {
        let sequence = Sequence::draw(seed);
        try_run(&sequence)
            .map_err(|report| format!("--first {seed} --count 1\n{}\n", shrink(sequence, report)))
    })
}

fn try_run(sequence: &Sequence) -> Result<(), String> {
    catch_unwind(|| run::run(sequence)).unwrap_or_else(|_| Err(format!("panic in {sequence:?}")))
}

/// Removes steps and faults for as long as the sequence still fails, and returns its last report.
fn shrink(mut sequence: Sequence, mut report: String) -> String {
    let mut keep_if_failing = |sequence: &mut Sequence, steps: Vec<Step>| {
        let smaller = Sequence { steps, ..sequence.clone() };
        try_run(&smaller).map_err(|new| (*sequence, report) = (smaller, new)).is_err()
    };
    for length in [16, 4, 1, 1] {
        let mut end = sequence.steps.len();
        while end > 0 {
            let (mut steps, start) = (sequence.steps.clone(), end.saturating_sub(length));
            steps.drain(start..end);
            keep_if_failing(&mut sequence, steps);
            end = start;
        }
    }
    for at in 0..sequence.steps.len() {
        let mut steps = sequence.steps.clone();
        if let Step::Call(_, fault @ Some(_)) = &mut steps[at] {
            *fault = None;
            keep_if_failing(&mut sequence, steps);
        }
    }
    report
}
