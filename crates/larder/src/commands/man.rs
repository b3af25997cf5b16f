// SPDX-License-Identifier: Apache-2.0
//! `larder man`: generates man pages or the Markdown reference from the command-line definition.

use std::{fs, io, path::Path};

use larder_server::{
    exit::{CliError, CliResult},
    output,
};

use crate::{arguments, help};

pub(super) fn markdown() -> CliResult {
    output::data(help::reference(arguments::manual()).as_bytes())
}

pub(super) fn run(directory: Option<&Path>) -> CliResult {
    let failed = |error: io::Error| CliError::failed(format!("failed to write man pages: {error}"));
    if let Some(directory) = directory {
        fs::create_dir_all(directory).map_err(failed)?;
        return clap_mangen::generate_to(arguments::manual(), directory).map_err(failed);
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(arguments::manual()).render(&mut page).map_err(failed)?;
    output::data(&page)
}
