// SPDX-License-Identifier: Apache-2.0
//! Command output: data goes to stdout, messages to stderr. If the reader closes the pipe (`larder
//! cat … | head`), the program exits quietly. A command that makes changes completes them before it
//! exits.

use std::io::{self, IsTerminal, Write};

use serde::Serialize;

use crate::exit::{CliError, CliResult, Exit};

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Plain text, for people and line-oriented tools.
    Text,
    /// One JSON value per line.
    Json,
}

impl Format {
    /// Writes one line to stdout: `value` as JSON, or else `text`.
    pub fn print(self, value: &impl Serialize, text: &str) -> CliResult {
        if self == Self::Json { json(value) } else { line(text) }
    }
}

/// Writes bytes to stdout.
pub fn data(bytes: &[u8]) -> CliResult {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return CliError::silent(Exit::Ok);
        }
        CliError::failed(format!("failed to write to stdout: {error}"))
    })
}

/// Writes text and a newline to stdout.
pub fn line(text: &str) -> CliResult {
    data(format!("{text}\n").as_bytes())
}

/// Writes a value as one line of JSON to stdout.
pub fn json(value: &impl Serialize) -> CliResult {
    let text = serde_json::to_string(value)
        .map_err(|error| CliError::failed(format!("failed to serialize JSON: {error}")))?;
    line(&text)
}

/// Writes to stdout and defers the first error, so that a command can finish its work even if the
/// output fails.
#[derive(Debug, Default)]
pub struct BestEffortOutput(Option<CliError>);

impl BestEffortOutput {
    /// Writes a value as one line of JSON, unless an earlier write failed.
    pub fn json(&mut self, value: &impl Serialize) {
        if self.0.is_none() {
            self.0 = json(value).err();
        }
    }

    /// Writes a line of text, unless an earlier write failed.
    pub fn line(&mut self, text: &str) {
        if self.0.is_none() {
            self.0 = line(text).err();
        }
    }

    /// Returns the deferred write error, if any. Call this once the work is done.
    pub fn finish(self) -> CliResult {
        self.0.map_or(Ok(()), Err)
    }
}

/// Prints a line to stderr, ignoring write errors.
pub fn message(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Prints a warning to stderr.
pub fn warning(text: impl std::fmt::Display) {
    message(&format!("larder: warning: {text}"));
}

/// Returns whether stderr is a terminal, where a progress bar can be drawn.
pub fn stderr_is_terminal() -> bool {
    io::stderr().is_terminal()
}
