// SPDX-License-Identifier: Apache-2.0
//! Development tasks that need more than one shell line. `cargo xtask tidy` runs the checks that
//! the compiler and clippy do not; `cargo xtask config-docs` regenerates `docs/configuration.md`
//! and `docs/commands.md`; `cargo xtask dist` builds the packages and the image.
//!
//! This crate only reads the source tree and links no Larder crate, so it builds in seconds.

mod config_docs;
mod tidy;

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Result, bail};

const USAGE: &str = "usage: cargo xtask tidy | config-docs [--check] | dist [--help]";

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the task named by the arguments. Returns `false` if a check failed.
fn run() -> Result<bool> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["tidy"] => {
            let findings = tidy::check(&root())?;
            for finding in &findings {
                eprintln!("{finding}");
            }
            match findings.len() {
                0 => println!("tidy: no findings"),
                count => eprintln!("tidy: {count} findings"),
            }
            Ok(findings.is_empty())
        }
        ["config-docs"] => config_docs::write(&root()),
        ["config-docs", "--check"] => config_docs::check(&root()),
        ["dist", rest @ ..] => {
            Ok(Command::new(root().join("packaging/dist.sh")).args(rest).status()?.success())
        }
        _ => bail!(USAGE),
    }
}

/// Returns the workspace root, the parent of this crate's directory.
fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().expect("xtask is inside the workspace root").to_owned()
}
