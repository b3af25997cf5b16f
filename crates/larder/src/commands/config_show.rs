// SPDX-License-Identifier: Apache-2.0
//! `larder config show`: prints the settings of the running server, or else those that it would
//! start with.

use std::time::Duration;

use larder_control::RunningConfig;
use larder_server::{
    config::{ConfigSource, EffectiveSetting},
    effective::EffectiveConfig,
    exit::CliResult,
    output::{self, Format},
    up::add_saved_mounts,
};
use tokio::time::timeout;

use super::{block_on, server};

/// How long to wait for the server's settings.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(25);

/// Prints the settings. `state` is where a server would be running.
pub(super) fn run(mut own: EffectiveConfig, state: &std::path::Path, format: Format) -> CliResult {
    let Some(running) = running_config(&own, state) else {
        add_saved_mounts(&mut own)?;
        return own.layers.effective_settings().iter().try_for_each(|it| print(it, format));
    };
    for setting in running.settings {
        let value = setting.value.and_then(|value| serde_json::from_value(value).ok());
        print(&EffectiveSetting { key: setting.key, value, source: setting.source }, format)?;
    }
    output::message("larder: these are the settings of the running server");
    running.pending.iter().for_each(output::warning);
    Ok(())
}

/// Asks the server, unless the command has flags or a file of its own, whose effect the user wants
/// to see.
fn running_config(own: &EffectiveConfig, state: &std::path::Path) -> Option<RunningConfig> {
    let overrides = [ConfigSource::Flag, ConfigSource::Environment].map(|it| it.to_string());
    let settings = own.layers.effective_settings();
    if settings.iter().any(|it| it.key != "state" && overrides.contains(&it.source)) {
        return None;
    }
    let request = server::get(state, "/v1/config", &[]);
    let response = block_on(async { Ok(timeout(RESPONSE_WAIT_MAX, request).await) });
    let running: RunningConfig = response.ok()?.ok()?.ok()?;
    (own.file.is_none() || own.absolute_file() == running.file).then_some(running)
}

fn print(setting: &EffectiveSetting, format: Format) -> CliResult {
    let EffectiveSetting { key, value, source } = setting;
    let text = value.as_ref().map(|value| format!("{key} = {value}  # {source}"));
    format.print(setting, &text.unwrap_or_else(|| format!("# {key} is not set")))
}
