// SPDX-License-Identifier: Apache-2.0
//! End-to-end tests of the binary (arguments, exit codes, stdout and stderr), and tests of
//! behaviour that needs both client and worker.

#![expect(clippy::unwrap_used, reason = "a panic is the right way for a test to fail")]

mod closed_output;
mod configuration;
mod corruption;
mod fixture;
mod malformed_listing;
mod names;
mod prefetch_waste;
mod process;
mod put;
mod resident;
mod siblings;
mod strided_reads;
mod tree;
mod up;

use std::{
    path::Path,
    process::{Command, Output},
};

/// The exit code and output of a finished command.
struct CommandOutput {
    code: i32,
    stdout: String,
    stderr: String,
}

/// Runs `larder` with its state directory under `home`, isolated from the caller's settings.
fn larder(home: &Path, arguments: &[&str]) -> CommandOutput {
    decode_output(command(home).args(arguments).output().expect("the binary runs"))
}

/// Builds a `larder` command with a minimal environment.
fn command(home: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_larder"));
    command.env_clear().env("HOME", home).env("AWS_EC2_METADATA_DISABLED", "true");
    command.current_dir(home);
    command
}

fn decode_output(output: Output) -> CommandOutput {
    let text = |bytes| String::from_utf8(bytes).expect("the output is UTF-8");
    let code = output.status.code().expect("not killed");
    CommandOutput { code, stdout: text(output.stdout), stderr: text(output.stderr) }
}
