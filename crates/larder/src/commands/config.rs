// SPDX-License-Identifier: Apache-2.0
//! `larder config check | show | docs | import-alluxio`.

use std::path::PathBuf;

use larder_core::{Error, Result};
use larder_server::{
    config,
    effective::{EffectiveConfig, service_config_file, state_directory, user_config_file},
    exit::CliResult,
    global_arguments::{ArgSources, GlobalArgs},
    output::{self, Format},
};
use serde::Serialize;

use super::{config_check, config_show, display::count, import_alluxio};
use crate::arguments::ConfigCommand;

pub(super) fn run(
    command: &ConfigCommand,
    format: Format,
    mut global: GlobalArgs,
    sources: &ArgSources,
) -> CliResult {
    match command {
        ConfigCommand::Docs if format == Format::Json => {
            config::setting_docs().try_for_each(|setting| output::json(&setting))
        }
        ConfigCommand::Docs => output::data(config::reference().as_bytes()),
        ConfigCommand::ImportAlluxio(args) => import_alluxio::run(args, format),
        ConfigCommand::Check { file, overrides } => {
            global.config = file.clone().or_else(|| default_config_file(&global, sources));
            let checked = EffectiveConfig::load(&global, Some(overrides), sources)
                .and_then(|effective| config_check::check(&effective.config).map(|()| effective));
            let missing = checked.as_ref().map(config_check::missing_keys).unwrap_or_default();
            let Some(file) = &global.config else { return print_result(checked, missing, format) };
            let config_check::ConfigDiagnostics { errors, warnings } =
                config_check::diagnose(file, overrides, sources);
            let all = |first| {
                if errors.is_empty() { first } else { Error::invalid(errors.join("\n")) }
            };
            print_result(checked.map_err(all), [warnings, missing].concat(), format)
        }
        ConfigCommand::Show(overrides) => {
            let file = default_config_file(&global, sources);
            let named = std::mem::replace(&mut global.config, file);
            let effective = EffectiveConfig::load(&global, Some(overrides), sources)?;
            global.config = named;
            config_show::run(effective, &state_directory(&global, sources)?, format)
        }
    }
}

fn default_config_file(global: &GlobalArgs, sources: &ArgSources) -> Option<PathBuf> {
    let own = global.config.clone().or_else(user_config_file);
    own.or_else(|| service_config_file(global, sources))
}

/// The output of `config check --json`.
#[derive(Debug, Default, Serialize)]
struct ConfigCheckReport {
    /// The configuration file that was read, if any.
    file: Option<String>,
    /// The number of mounts.
    mounts: usize,
    /// One message per error.
    problems: Vec<String>,
    /// One message per setting that is valid but probably unintended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

fn print_result(
    outcome: Result<EffectiveConfig>,
    warnings: Vec<String>,
    format: Format,
) -> CliResult {
    warnings.iter().for_each(output::warning);
    let checked = match &outcome {
        Ok(effective) => ConfigCheckReport {
            file: effective.file.as_deref().map(|file| file.display().to_string()),
            mounts: effective.config.mount.len(),
            problems: Vec::new(),
            warnings,
        },
        Err(error) => {
            let problems = error.to_string().lines().map(str::to_owned).collect();
            ConfigCheckReport { problems, warnings, ..ConfigCheckReport::default() }
        }
    };
    if format == Format::Json {
        output::json(&checked)?;
    }
    outcome?;
    let file = checked.file.as_deref().unwrap_or("no file");
    output::message(&format!("{file}: no errors, {}", count(checked.mounts as u64, "mount")));
    Ok(())
}
