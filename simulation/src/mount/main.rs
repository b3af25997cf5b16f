// SPDX-License-Identifier: Apache-2.0
//! Tests the mount's file system against a reference model.
//!
//! A seed determines a sequence of calls on a few names and descriptors. Each is made on a real
//! file system, client and worker, and on an in-memory model, and the results are compared. Store
//! failures, a full disk, other writers and crashes are mixed in. A sequence that fails is shrunk.
//!
//! In a *race*, programs on two nodes and other writers run at once, between each other's store
//! requests. No model can predict those results, so a ledger checks that no write is lost.
//!
//! | module | responsibility |
//! |---|---|
//! | `step` | the steps of a sequence |
//! | `run` | performs them, compares the results, and recovers from failures as a program would |
//! | `model` | the reference file system |
//! | `race`, `run_race` | the rounds of a race, and their execution |
//! | `sharing/` | three nodes with locks, cuts, freezes and files of equal content |
//! | `write_back/` | the order in which queued files reach the store |
//! | `failure_points/` | a crash or an error at each write and each request in turn |
//! | `scripts` | races and sequences that are written out |
//! | `outcomes` | written-out cases of the queue and of recovery |
//! | `ledger` | which writes the store must have |
//! | `schedule` | the order of concurrent store requests |
//! | `kernel`, `kernel_caches`, `kernel_checks` | turns system calls into requests, as Linux does |
//! | `server`, `kill_switch` | the process that serves them, its end, and its successors |
//! | `cluster`, `peers`, `lock_host` | runs the servers, and connects them |
//! | `store`, `disk` | a store that fails, and a staging disk that fills up |

mod cluster;
mod disk;
mod failure_points;
mod kernel;
mod kernel_caches;
mod kernel_checks;
mod kill_switch;
mod ledger;
mod lock_host;
mod model;
mod outcomes;
mod peers;
mod race;
mod run;
mod run_race;
mod schedule;
mod scripts;
mod server;
mod sharing;
mod step;
mod store;
mod write_back;

use std::{panic::catch_unwind, process::ExitCode, sync::atomic::AtomicU64};

use clap::Parser;
use larder_simulation::Seeds;

use crate::{
    race::Race,
    sharing::Scenario,
    step::{Sequence, Step},
    write_back::Program,
};

/// Runs random sequences of file system calls and checks them against a model.
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    seeds: Seeds,
    /// Run races on two nodes instead.
    #[arg(long)]
    races: bool,
    /// Run scenarios on three nodes instead, with locks, cuts and freezes.
    #[arg(long)]
    sharing: bool,
    /// Let a second node edit files in place.
    #[arg(long)]
    edits: bool,
    /// Use write-back on a lone node. Each seed runs a sequence, and a program whose uploads are
    /// observed.
    #[arg(long)]
    write_back: bool,
    /// Run a short program for each seed instead, once for each of its failure points.
    #[arg(long)]
    failure_points: bool,
    /// Run the races, sequences and cases that are written out instead.
    #[arg(long)]
    scripts: bool,
    /// Print a failure as it happened, which is faster than shrinking it.
    #[arg(long)]
    no_shrink: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Err(error) = disk::enter_mount_namespace() {
        println!("no mount namespace, so the staging disk never fills up: {error}");
    }
    if arguments.scripts {
        let races = scripts::races().into_iter().map(|(name, race)| (name, try_race(&race)));
        let sequences =
            scripts::sequences().into_iter().map(|(name, sequence)| (name, try_run(&sequence)));
        let failures = races.chain(sequences).chain(outcomes::run_all()).filter_map(
            |(description, result)| {
                result.err().map(|report| println!("{description}\n{report}\n"))
            },
        );
        return if failures.count() == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    if arguments.failure_points {
        return sweep_failure_points(&arguments.seeds);
    }
    if arguments.sharing {
        return arguments.seeds.run("scenarios", |seed| {
            let scenario = Scenario::draw(seed);
            try_scenario(&scenario).map_err(|report| {
                let report =
                    if arguments.no_shrink { report } else { shrink_scenario(scenario, report) };
                format!("--sharing --first {seed} --count 1\n{report}\n")
            })
        });
    }
    if arguments.races {
        return arguments.seeds.run("races", |seed| {
            let race = Race::draw(seed);
            try_race(&race).map_err(|report| {
                let report = if arguments.no_shrink { report } else { shrink_race(race, report) };
                format!("--races --first {seed} --count 1\n{report}\n")
            })
        });
    }
    if arguments.write_back {
        return arguments.seeds.run("sequences and programs", |seed| {
            try_write_back(seed, &arguments)
                .map_err(|report| format!("--write-back --first {seed} --count 1\n{report}\n"))
        });
    }
    arguments.seeds.run("sequences", |seed| {
        let sequence =
            if arguments.edits { Sequence::with_edits(seed) } else { Sequence::draw(seed) };
        try_run(&sequence).map_err(|report| {
            let report = if arguments.no_shrink { report } else { shrink(sequence, report) };
            format!("--first {seed} --count 1\n{report}\n")
        })
    })
}

fn sweep_failure_points(seeds: &Seeds) -> ExitCode {
    let injected = AtomicU64::new(0);
    let code = seeds.run("programs", |seed| {
        failure_points::sweep(seed, &injected)
            .map_err(|report| format!("--failure-points --first {seed} --count 1\n{report}\n"))
    });
    println!("{} faults injected", injected.into_inner());
    code
}

fn try_run(sequence: &Sequence) -> Result<(), String> {
    catch_unwind(|| run::run(sequence)).unwrap_or_else(|_| Err(format!("panic in {sequence:?}")))
}

fn try_write_back(seed: u64, arguments: &Arguments) -> Result<(), String> {
    let sequence = Sequence::with_write_back(seed);
    let program = Program::draw(seed);
    if arguments.no_shrink {
        return try_run(&sequence).and_then(|()| try_program(&program));
    }
    try_run(&sequence).map_err(|report| shrink(sequence, report))?;
    try_program(&program).map_err(|report| shrink_program(program, report))
}

fn try_program(program: &Program) -> Result<(), String> {
    catch_unwind(|| write_back::run(program))
        .unwrap_or_else(|_| Err(format!("panic in {program:?}")))
}

fn try_race(race: &Race) -> Result<(), String> {
    catch_unwind(|| run_race::run(race)).unwrap_or_else(|_| Err(format!("panic in {race:?}")))
}

fn try_scenario(scenario: &Scenario) -> Result<(), String> {
    catch_unwind(|| sharing::run(scenario))
        .unwrap_or_else(|_| Err(format!("panic in {scenario:?}")))
}

/// Removes events for as long as the scenario still fails, and returns its last report.
fn shrink_scenario(mut scenario: Scenario, mut report: String) -> String {
    for at in (0..scenario.events.len()).rev() {
        let mut smaller = scenario.clone();
        smaller.events.remove(at);
        if let Err(new_report) = try_scenario(&smaller) {
            scenario = smaller;
            report = new_report;
        }
    }
    report
}

/// Removes actions for as long as the program still fails, and returns its last report.
fn shrink_program(mut program: Program, mut report: String) -> String {
    for at in (0..program.steps.len()).rev() {
        let mut smaller = program.clone();
        smaller.steps.remove(at);
        if let Err(new_report) = try_program(&smaller) {
            program = smaller;
            report = new_report;
        }
    }
    report
}

/// Simplifies each round for as long as the race still fails, and returns its last report.
fn shrink_race(mut race: Race, mut report: String) -> String {
    for at in (0..race.rounds.len()).rev() {
        let length = race.rounds.len();
        while race.rounds.len() == length
            && let Some(failed) =
                race.simplified(at).into_iter().find_map(|it| try_race(&it).err().zip(Some(it)))
        {
            (report, race) = failed;
        }
    }
    report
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
            let mut steps = sequence.steps.clone();
            let start = end.saturating_sub(length);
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
