// SPDX-License-Identifier: Apache-2.0
//! Runs a sample of the simulated histories, and of the sequences on the mount.

use std::process::{Command, Output};

fn simulate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_simulate")).args(arguments).output().expect("it starts")
}

#[test]
fn simulated_histories_follow_the_model() {
    let output = simulate(&["--count", "60"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn a_node_that_was_frozen_for_long_learns_the_changes_of_a_peer_that_has_returned() {
    assert!(simulate(&["--seed", "6047"]).status.success());
}

#[test]
fn a_seed_replays_exactly() {
    for seed in 0..4 {
        let trace = || simulate(&["--seed", &seed.to_string(), "--trace"]).stdout;
        let first = trace();
        assert!(first.len() > 10_000 && first == trace(), "seed {seed}");
    }
}

#[test]
fn calls_on_the_mount_match_the_reference_model() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate-mount"));
    let output = command.args(["--count", "300"]).output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}
