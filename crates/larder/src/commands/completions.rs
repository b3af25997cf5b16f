// SPDX-License-Identifier: Apache-2.0
//! `larder completions SHELL`.

use clap_complete::Shell;
use larder_server::{exit::CliResult, output};

use crate::arguments;

pub(super) fn run(shell: Shell) -> CliResult {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut arguments::manual(), "larder", &mut script);
    output::data(&script)
}
