// SPDX-License-Identifier: Apache-2.0
//! Logging to stderr, including panics. The server keeps running if logs cannot be written.

mod recent;
mod writer;

use std::io::{self, IsTerminal, Write};

use tracing_subscriber::{
    EnvFilter, Registry, layer::SubscriberExt, reload, util::SubscriberInitExt,
};

use crate::{
    config::LogFormat,
    exit::{CliError, CliResult},
};
pub(crate) use recent::RecentLines;
use recent::RecordingWriter;
use writer::LogWriter;

/// Handle for all stderr output of the server. Dropping it waits briefly for queued lines to be
/// written.
#[derive(Debug)]
pub struct LogGuard {
    writer: LogWriter,
    level: LogLevelHandle,
    recent: RecentLines,
}

/// Changes the log level of the running process.
#[derive(Debug, Clone)]
pub(crate) struct LogLevelHandle(reload::Handle<EnvFilter, Registry>);

impl LogLevelHandle {
    pub(crate) fn set(&self, level: &str) {
        // This fails only if the subscriber is gone, and it lives as long as the process.
        let _ = self.0.reload(filter(level));
    }
}

impl LogGuard {
    pub(crate) fn level(&self) -> LogLevelHandle {
        self.level.clone()
    }

    pub(crate) fn recent(&self) -> RecentLines {
        self.recent.clone()
    }

    /// Prints a plain message, in order with the log lines.
    pub(crate) fn print(&self, text: &str) {
        let _ = self.writer.clone().write_all(format!("{text}\n").as_bytes());
    }
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        self.writer.drain();
    }
}

/// Installs the stderr logger and a panic hook that logs panics. Call this once.
pub fn start(level: &str, format: LogFormat) -> CliResult<LogGuard> {
    let (filter, level) = reload::Layer::new(filter(level));
    let recent = RecentLines::default();
    let sink = RecordingWriter { sink: io::stderr(), recent: recent.clone() };
    let lines = LogWriter::spawn(sink).map_err(|error| {
        CliError::failed(format!("failed to start the logging thread: {error}"))
    })?;
    let written = lines.clone();
    let log = LogGuard { writer: lines.clone(), level: LogLevelHandle(level), recent };
    // The subscriber reports its own errors with `eprintln!`, which panics if stderr is closed.
    let subscriber = tracing_subscriber::registry().with(filter);
    let output = tracing_subscriber::fmt::layer()
        .with_writer(move || written.clone())
        .log_internal_errors(false);
    match format {
        LogFormat::Json => subscriber.with(output.json().flatten_event(true)).init(),
        LogFormat::Text => {
            let colour = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
            subscriber.with(output.with_ansi(colour).with_target(false)).init();
        }
    }
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or("no message");
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
        tracing::error!(%message, %location, %thread, "a task panicked; this is a bug in larder");
        // Flush now, because the process may be about to exit.
        lines.drain();
    }));
    Ok(log)
}

fn filter(level: &str) -> EnvFilter {
    EnvFilter::try_new(directives(level)).unwrap_or_else(|_| EnvFilter::new("info"))
}

/// Builds the log filter. A bare level applies to Larder's own crates; dependencies log only
/// warnings and errors.
///
/// s3s is silenced because it logs an error for every rejected request, which would let any client
/// fill the disk. Rejections are counted in metrics instead. fuser warns of each operation
/// that is left to the kernel, and of its reply to each request that Larder has answered itself.
///
/// reqsign and the AWS SDK are silenced at every level, because they log tokens: reqsign with its
/// credential providers, and the SDK with its requests. Larder logs their errors itself.
fn directives(level: &str) -> String {
    const SILENCED: &str = "aws_=off,reqsign_core=off,reqsign_aws_core=off,reqsign_aws_v4=off,\
                            reqsign_file_read_tokio=off";
    if level.contains(['=', ',']) {
        return format!("{level},{SILENCED}");
    }
    let libraries = if matches!(level, "off" | "error") { level } else { "warn" };
    let errors = if level == "off" { level } else { "error" };
    format!("{libraries},larder={level},s3s=off,fuser={errors},fuser::reply=off,{SILENCED}")
}

#[cfg(test)]
mod tests {
    use super::directives;

    #[test]
    fn reqsign_is_silenced_at_every_level() {
        for level in ["error", "trace", "info,reqsign_core=trace"] {
            assert!(directives(level).ends_with("reqsign_file_read_tokio=off"));
            let off = directives(level).rfind("reqsign_core=off").expect("there");
            assert!(off > directives(level).find("reqsign_core=trace").unwrap_or(0));
        }
        assert!(directives("info").starts_with("warn,larder=info,s3s=off,"));
    }
}
