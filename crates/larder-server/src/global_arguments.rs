// SPDX-License-Identifier: Apache-2.0
//! The options of every command, and whether an argument came from a flag or from the environment.

use std::path::PathBuf;

use clap::{ArgMatches, Args};

use crate::config::ConfigSource;

/// Options accepted by every command.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// Configuration file [default: ~/.config/larder/larder.toml, if it exists].
    #[arg(long, global = true, value_name = "FILE", env = "LARDER_CONFIG")]
    pub config: Option<PathBuf>,
    /// State directory, or a directory of `larder mount` [default: ~/.local/state/larder].
    #[arg(long, global = true, value_name = "DIR", env = "LARDER_STATE")]
    pub state: Option<PathBuf>,
    /// Log level (error, warn, info, debug, trace) or filter.
    #[arg(long, global = true, value_name = "LEVEL", env = "LARDER_LOG")]
    pub(crate) log: Option<String>,
    /// Print output as JSON, one value per line.
    #[arg(long, global = true)]
    pub json: bool,
}

/// Records whether each argument came from the environment or from the command line.
#[derive(Debug, Clone, derive_more::From)]
pub struct ArgSources(ArgMatches);

impl ArgSources {
    /// Returns the arguments of the command, such as those of `up`.
    pub(crate) fn of_subcommand(&self) -> Option<&ArgMatches> {
        self.0.subcommand().map(|(_, matches)| matches)
    }

    /// Returns the source of the argument `id`.
    pub fn source_of(&self, id: &str) -> ConfigSource {
        let mut matches = &self.0;
        loop {
            if let Ok(Some(_)) = matches.try_contains_id(id).map(|found| found.then_some(()))
                && matches.value_source(id) == Some(clap::parser::ValueSource::EnvVariable)
            {
                return ConfigSource::Environment;
            }
            match matches.subcommand() {
                Some((_, inner)) => matches = inner,
                None => return ConfigSource::Flag,
            }
        }
    }
}
