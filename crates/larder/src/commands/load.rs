// SPDX-License-Identifier: Apache-2.0
//! `larder load PATH`.

use std::path::Path;

use larder_control::{ControlClient, ControlError, job::JobKind};
use larder_core::Error;
use larder_server::{
    exit::CliResult,
    output::{self, Format},
};

use super::follow::JobSubmission;
use crate::{arguments::Load, table_arguments::LoadArgs};

/// The remedy for a user who has no access to the control socket.
const WITH_A_KEY: &str = ", or load a directory with your team's key: curl --aws-sigv4 \
    aws:amz:us-east-1:larder --user ACCESS_KEY:SECRET --json '{\"path\": \"/MOUNT/DIRECTORY\"}' \
    http://127.0.0.1:9711/api/v1/load";

pub(super) async fn run(state: &Path, options: LoadArgs, format: Format) -> CliResult {
    if let Err(ControlError::Error(error)) = ControlClient::connect(state).await {
        return Err(Error::new(error.kind(), format!("{}{WITH_A_KEY}", error.message())).into());
    }
    let table = options.table();
    let pin_seconds = options.pin_seconds();
    let Load { path, detach, mut choose } = options.job;
    // The rule comes first, because it applies only to metadata that is fetched after it.
    let change = match choose.dry_run {
        true => None,
        false => super::rules::set_freshness(state, &path, options.metadata).await?,
    };
    (choose.table, choose.pin_seconds, choose.share) = (table, pin_seconds, options.key);
    choose.zones = options.zones;
    choose.is_everywhere = options.everywhere;
    let choose = &choose;
    let missing = &format!("no files found at or under {path}");
    let work = JobKind::Load { path };
    let seen = None;
    let result = JobSubmission { state, work, seen, choose, missing, detach, format }.run().await;
    if result.is_err() && choose.files_from.is_some() && format == Format::Text {
        output::message("To load a directory from the list, end its line with a slash.");
    }
    match change.filter(|_| result.is_err()) {
        Some(change) => result.and(change.undo(state).await),
        None => result,
    }
}
