// SPDX-License-Identifier: Apache-2.0
//! `larder leave`: polls the node's handover progress until it is complete, and then waits until
//! the server has exited. Like `larder stop`, it fails if the stores lack anything.

use std::{path::Path, time::Duration};

use larder_client::message::LeaveReport;
use larder_control::ControlClient;
use larder_core::{ByteSize, Clock};
use larder_server::{
    exit::{CliError, CliResult},
    output::{self, BestEffortOutput, Format},
};

use super::{server, stop};

/// The polling interval.
const INTERVAL: Duration = Duration::from_millis(500);
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for the server to exit. It first uploads what write-back has queued.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(600);

pub(super) async fn run(state: &Path, format: Format) -> CliResult {
    // The first process of a container ends this command with it, as in a `preStop` hook.
    let pid = ControlClient::connect(state).await?.pid().filter(|pid| *pid != 1);
    // The barriers of the other nodes no longer wait for a node that has left.
    stop::flush(state).await.map_err(|error| {
        CliError::new(error.exit, format!("{}; the node has not left", error.message))
    })?;
    let clock = Clock::system();
    let mut last_printed = Duration::ZERO;
    let mut printer = BestEffortOutput::default();
    loop {
        let report: LeaveReport = server::post(state, "/v1/leave", &()).await?;
        if format == Format::Json {
            printer.json(&report);
        } else if report.alone {
            output::message("this node has no peers to hand over to; it runs until it is stopped");
        } else if report.done || clock.elapsed() >= last_printed + LINE_INTERVAL {
            last_printed = clock.elapsed();
            let LeaveReport { files_seen, files, bytes_handed, bytes_left, .. } = report;
            let left = match bytes_left {
                0 => String::new(),
                bytes => format!(
                    "; {} not accepted by other nodes, to be fetched from the store again",
                    ByteSize(bytes)
                ),
            };
            output::message(&format!(
                "{files_seen} of {files} files processed, {} handed over{left}",
                ByteSize(bytes_handed)
            ));
        }
        if report.done {
            if let Some(pid) = pid.filter(|_| !report.alone) {
                stop::wait_for_exit(pid, EXIT_WAIT_MAX).await;
                stop::check_all_stored(state)?;
            } else if !report.alone {
                stop::check_nothing_lost(state)?;
            }
            return printer.finish();
        }
        clock.sleep(INTERVAL).await;
    }
}
