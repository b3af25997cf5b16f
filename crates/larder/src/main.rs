// SPDX-License-Identifier: Apache-2.0
//! The `larder` binary: argument parsing, and one module per command.
//!
//! `up` runs [`larder_server`] in this process; most other commands are thin clients of its control
//! socket.

mod arguments;
mod bench_arguments;
mod cache_arguments;
mod commands;
mod doctor_arguments;
mod file_list;
mod help;
mod import_arguments;
mod job_arguments;
mod key_arguments;
mod mount_arguments;
mod paths;
mod snapshot_arguments;
mod standalone;
mod stop_arguments;
mod table_arguments;
mod terminal;

use std::{ffi::OsString, process::ExitCode};

use larder_server::{
    exit::{CliError, CliResult, Exit},
    output,
};

use standalone::system_mount;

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
