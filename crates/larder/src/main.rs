// SPDX-License-Identifier: Apache-2.0
//! The `larder` binary: argument parsing, configuration, and one module per command.
//!
//! This crate wires the library crates together and leaves all other logic to them. `up` runs the
//! whole server in this process; the other commands are thin clients of its control socket.

mod arguments;
mod bench;
mod bench_arguments;
mod cache_arguments;
mod commands;
mod config;
mod credentials;
mod diagnosis;
mod doctor_arguments;
mod effective;
mod exit;
mod file_list;
mod help;
mod import_arguments;
mod job_arguments;
mod key_arguments;
mod logging;
mod machine;
mod max_delete;
mod mount_arguments;
mod output;
mod override_arguments;
mod paths;
mod server_arguments;
mod snapshot_arguments;
mod standalone;
mod state;
mod state_location;
mod table_arguments;
mod up;

use std::{ffi::OsString, process::ExitCode};

use exit::{CliError, CliResult, Exit};
use standalone::system_mount;

/// mimalloc uses less memory and time than the system allocator for many short-lived buffers of
/// mixed sizes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let words = Vec::from_iter(std::env::args_os());
    let outcome = match (system_mount::unmount_arguments(&words), words.as_slice()) {
        (Some(arguments), _) => commands::unmount(arguments),
        (None, [_, word, mountpoint]) if word == "drop-names" => {
            commands::drop_names::run(mountpoint.as_ref())
        }
        (None, _) => run(system_mount::translate(words.clone())),
    };
    let Err(failure) = outcome else { return Exit::Ok.code() };
    if !failure.message.is_empty() {
        output::message(&format!("larder: {}", failure.message));
    }
    system_mount::exit_code(&words, failure.exit)
}

fn run(words: Vec<OsString>) -> CliResult {
    match arguments::parse(words) {
        Ok((arguments, sources)) => commands::run(arguments, &sources),
        Err(error) => {
            // clap prints help and version to stdout, and errors to stderr.
            let _ = error.print();
            if error.use_stderr() { Err(CliError::silent(Exit::Usage)) } else { Ok(()) }
        }
    }
}
