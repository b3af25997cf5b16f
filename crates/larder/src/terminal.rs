// SPDX-License-Identifier: Apache-2.0
//! The width and the colours of the text that a command prints.

use std::{
    env,
    io::{self, IsTerminal},
};

use clap::builder::styling::AnsiColor;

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
