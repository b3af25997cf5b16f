// SPDX-License-Identifier: Apache-2.0
//! `larder status`: prints the overall health and any problems (`problems`). A one-screen summary
//! follows (`summary`), or the full tables with `--verbose` (`details`).

mod details;
mod feeds;
mod problems;
mod summary;

use std::path::Path;

use larder_control::{ControlClient, ControlError, StatusDocument};
use larder_server::{
    exit::CliResult,
    output::{self, Format},
};
use serde::Serialize;

use super::failed_uploads::{self, FailedUpload};
use crate::terminal::Terminal;
pub(super) use details::disks;
use problems::Problems;
pub(super) use problems::problems_of;

/// The output of `status --json`: the server's status and the failed uploads in its state
/// directory.
#[derive(Debug, Serialize)]
struct StatusOutput {
    #[serde(flatten)]
    status: StatusDocument,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kept: Vec<FailedUpload>,
}

/// How much the text output shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    Summary,
    Full,
}

pub(super) async fn run(state: &Path, detail: Detail, format: Format) -> CliResult {
    let control = ControlClient::connect(state).await.map_err(|error| match error {
        ControlError::NotRunning(_) if larder_keeper::relaunches(state) => {
            ControlError::NotRunning(
                "the server has died, and the keeper is starting it again; try again".to_owned(),
            )
        }
        ControlError::NotRunning(why) if larder_keeper::is_holding(state) => {
            ControlError::NotRunning(format!("{why}; {}", larder_keeper::HOLDING))
        }
        other => other,
    })?;
    let status: StatusDocument = control.get("/v1/status", &[]).await?;
    let kept = failed_uploads::list(state);
    if format == Format::Json {
        return output::json(&StatusOutput { status, kept });
    }
    let problems = Problems::of(&status);
    let terminal = Terminal::of_stdout();
    match detail {
        Detail::Summary => output::line(&summary::render(&status, &problems, terminal).join("\n")),
        Detail::Full => {
            output::line(&format!("{}\n", problems.render_all(terminal).join("\n")))?;
            details::print(&status, &kept)
        }
    }
}
