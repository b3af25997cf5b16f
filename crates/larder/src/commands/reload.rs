// SPDX-License-Identifier: Apache-2.0
//! `larder reload`: makes the server read its configuration again, and prints the outcome.

use std::path::Path;

use larder_control::ReloadReport;
use larder_server::{
    exit::{CliError, CliResult},
    output::{self, Format},
};

use super::{
    display::{count, sanitize},
    server,
};

pub(super) async fn run(state: &Path, format: Format) -> CliResult {
    let report: ReloadReport = server::post(state, "/v1/reload", &()).await?;
    if format == Format::Json {
        output::json(&report)?;
    }
    if let Some(error) = &report.error {
        let message = format!("{error}\nthe configuration was not reloaded; nothing has changed");
        return Err(CliError::usage(message));
    }
    if format == Format::Text {
        print(&report)?;
    }
    match report.refused.len() as u64 {
        0 => Ok(()),
        refused => Err(CliError::failed(count(refused, "change") + " failed")),
    }
}

fn print(report: &ReloadReport) -> CliResult {
    let ReloadReport { file, applied, refused, needs_restart, overridden, .. } = report;
    let groups = [
        ("applied", applied, ""),
        ("overridden", overridden, ", by a flag or an environment variable"),
        ("needs restart", needs_restart, ""),
        ("failed", refused, ""),
    ];
    for (label, lines, cause) in groups {
        for line in lines {
            output::line(&format!("{label:14} {}{cause}", sanitize(line)))?;
        }
    }
    let mut summary = match file {
        Some(file) => format!("reloaded {file}: {} applied", count(applied.len() as u64, "change")),
        None => "reloaded the credentials; the server has no configuration file".to_owned(),
    };
    if !needs_restart.is_empty() {
        summary += &format!("; run `larder restart` to apply {} more", needs_restart.len());
    }
    output::message(&summary);
    Ok(())
}
