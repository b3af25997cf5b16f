// SPDX-License-Identifier: Apache-2.0
//! Command output: data goes to stdout, messages to stderr. If the reader closes the pipe (`larder
//! cat … | head`), the program exits quietly. A command that makes changes completes them before it
//! exits.

use std::{
    env,
    io::{self, IsTerminal, Write},
};

use clap::builder::styling::AnsiColor;
use serde::Serialize;

use crate::exit::{CliError, CliResult, Exit};

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Plain text, for people and line-oriented tools.
    Text,
    /// One JSON value per line.
    Json,
}

impl Format {
    /// Writes one line to stdout: `value` as JSON, or else `text`.
    pub(crate) fn print(self, value: &impl Serialize, text: &str) -> CliResult {
        if self == Self::Json { json(value) } else { line(text) }
    }
}

/// How text for stdout is laid out.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Terminal {
    /// The columns to use: 80 to 100 on a terminal, and unlimited otherwise.
    pub(crate) width: usize,
    pub(crate) has_colour: bool,
}

impl Terminal {
    /// Inspects stdout. Colour needs a terminal, and is turned off by `NO_COLOR` and `TERM=dumb`.
    pub(crate) fn of_stdout() -> Self {
        let is_off = env::var_os("NO_COLOR").is_some_and(|it| !it.is_empty())
            || env::var_os("TERM").is_some_and(|it| it == "dumb");
        // A table without a width of its own reports the terminal's width.
        let width = comfy_table::Table::new().width().map_or(0, usize::from).clamp(80, 100);
        let is_terminal = io::stdout().is_terminal();
        let width = if is_terminal { width } else { usize::MAX };
        Self { width, has_colour: is_terminal && !is_off }
    }

    /// Returns `text` in bold and in `colour`, if colour is on.
    pub(crate) fn paint(self, text: &str, colour: AnsiColor) -> String {
        let style = colour.on_default().bold();
        if self.has_colour { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }
}

/// Writes bytes to stdout.
pub(crate) fn data(bytes: &[u8]) -> CliResult {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return CliError::silent(Exit::Ok);
        }
        CliError::failed(format!("failed to write to stdout: {error}"))
    })
}

/// Writes text and a newline to stdout.
pub(crate) fn line(text: &str) -> CliResult {
    data(format!("{text}\n").as_bytes())
}

/// Writes a value as one line of JSON to stdout.
pub(crate) fn json(value: &impl Serialize) -> CliResult {
    let text = serde_json::to_string(value)
        .map_err(|error| CliError::failed(format!("failed to serialize JSON: {error}")))?;
    line(&text)
}

/// Writes to stdout and defers the first error, so that a command can finish its work even if the
/// output fails.
#[derive(Debug, Default)]
pub(crate) struct BestEffortOutput(Option<CliError>);

impl BestEffortOutput {
    /// Writes a value as one line of JSON, unless an earlier write failed.
    pub(crate) fn json(&mut self, value: &impl Serialize) {
        if self.0.is_none() {
            self.0 = json(value).err();
        }
    }

    /// Writes a line of text, unless an earlier write failed.
    pub(crate) fn line(&mut self, text: &str) {
        if self.0.is_none() {
            self.0 = line(text).err();
        }
    }

    /// Returns the deferred write error, if any. Call this once the work is done.
    pub(crate) fn finish(self) -> CliResult {
        self.0.map_or(Ok(()), Err)
    }
}

/// Prints a line to stderr, ignoring write errors.
pub(crate) fn message(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Prints a warning to stderr.
pub(crate) fn warning(text: impl std::fmt::Display) {
    message(&format!("larder: warning: {text}"));
}

/// Returns whether stderr is a terminal, where a progress bar can be drawn.
pub(crate) fn stderr_is_terminal() -> bool {
    io::stderr().is_terminal()
}
