// SPDX-License-Identifier: Apache-2.0
//! Runs a sample of the simulated histories, and of the sequences on the mount.

use std::process::{Command, Output};

fn simulate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_simulate")).args(arguments).output().expect("it starts")
}

#[test]
fn simulated_histories_follow_the_model() {
    let output = simulate(&["--count", "50"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn a_notification_in_flight_survives_a_restart() {
    let output = simulate(&["--seed", "13692"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn a_seed_replays_exactly() {
    for seed in 0..4 {
        let trace = || simulate(&["--seed", &seed.to_string(), "--trace"]).stdout;
        let first = trace();
        assert!(first.len() > 10_000 && first == trace(), "seed {seed}");
    }
}

/// Tests of what a workload costs. `./check` leaves them to `./check --rest`.
mod costs {
    use super::simulate;

    #[test]
    fn a_request_costs_as_many_messages_in_a_cluster_of_five_times_the_size() {
        let [small, large] = ["10", "50"].map(|nodes| {
            let report =
                String::from_utf8(simulate(&["--messages", nodes]).stdout).expect("it is text");
            let figure = |line: &str| line.rsplit(' ').next()?.parse::<f64>().ok();
            report.lines().filter_map(figure).collect::<Vec<_>>()
        });
        assert_eq!((small.len(), large.len()), (5, 5));
        assert!(
            small.iter().zip(&large).all(|(small, large)| *large <= 1.5 * small),
            "{small:?} and {large:?}"
        );
    }

    #[test]
    fn teams_in_a_full_cache_keep_their_bounds() {
        for seed in ["0", "1", "6", "7", "21"] {
            let output = simulate(&["--cache", "2", "--first", seed, "--count", "1"]);
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        }
    }
}

#[test]
fn readers_pass_a_model_on_while_relays_fail() {
    let output = simulate(&["--rollout", "12", "--count", "2"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

fn assert_mount_passes(arguments: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate-mount"));
    let output = command.args(arguments).output().expect("it starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn calls_on_the_mount_match_the_reference_model() {
    assert_mount_passes(&["--count", "120"]);
}

#[test]
fn open_files_see_the_edits_of_another_node() {
    assert_mount_passes(&["--edits", "--count", "40"]);
}

#[test]
fn write_back_keeps_its_files_and_their_order() {
    assert_mount_passes(&["--write-back", "--count", "40"]);
}

/// Crashes at each write, with and without the mount, and at each request that changes the store.
#[test]
fn a_crash_at_any_point_loses_no_acknowledged_change() {
    assert_mount_passes(&["--failure-points", "--count", "3"]);
}

#[test]
fn races_on_two_mounts_lose_no_acknowledged_write() {
    assert_mount_passes(&["--races", "--count", "40"]);
}

#[test]
fn three_nodes_share_files_through_cuts_and_freezes() {
    assert_mount_passes(&["--sharing", "--count", "120"]);
}

#[test]
fn rare_races_and_sequences_on_the_mount_pass() {
    assert_mount_passes(&["--scripts"]);
}

#[test]
fn sequences_that_have_found_faults_pass() {
    for seed in [385, 1545, 1731, 2564, 2931, 3695, 7458, 7555, 8947, 11_241, 17_923] {
        assert_mount_passes(&["--first", &seed.to_string(), "--count", "1"]);
    }
    for seed in [148, 281, 336, 1918, 2261, 2695, 4688, 6796, 15_722] {
        assert_mount_passes(&["--sharing", "--first", &seed.to_string(), "--count", "1"]);
    }
    for seed in [1012, 1655, 2012, 6099, 9375] {
        assert_mount_passes(&["--races", "--first", &seed.to_string(), "--count", "1"]);
    }
    for seed in [56, 5663] {
        assert_mount_passes(&["--edits", "--first", &seed.to_string(), "--count", "1"]);
    }
}
