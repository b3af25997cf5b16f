// SPDX-License-Identifier: Apache-2.0
//! Parses a properties file as `java.util.Properties` does, and trims keys and values as Alluxio
//! does.

use std::cell::Cell;

use larder_core::{Error, Result};

use crate::input::Input;

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// A line of a properties file, or an option of a mount.
#[derive(Debug)]
pub(crate) struct Property {
    pub(crate) key: String,
    /// The value, before `${…}` is expanded.
    pub(crate) value: String,
    /// `FILE:LINE`.
    pub(crate) location: String,
    /// Whether the imported configuration reflects this property.
    pub(crate) is_imported: Cell<bool>,
}

impl Property {
    pub(crate) fn new(key: &str, value: &str, location: String) -> Self {
        let trim = |text: &str| text.trim_matches(|c| c <= ' ').to_owned();
        Self { key: trim(key), value: trim(value), location, is_imported: Cell::new(false) }
    }

    /// Returns an error that names this property and its line.
    pub(crate) fn error(&self, problem: &str) -> Error {
        Error::invalid(format!("{}: {}: {problem}", self.location, self.key.escape_debug()))
    }
}

/// Returns the properties in the order of the file, including those with repeated keys.
pub(crate) fn parse(input: &Input) -> Result<Vec<Property>> {
    let property = |(number, line): (usize, String)| {
        let location = input.location(number);
        let (key, value) = split(&line);
        match unescape(key).zip(unescape(value)) {
            Some((key, value)) => Ok(Property::new(&key, &value, location)),
            None => Err(Error::invalid(format!(
                "{location}: \\u is not followed by four hexadecimal digits; write a backslash as \
                 \\\\"
            ))),
        }
    };
    logical_lines(input).into_iter().map(property).collect()
}

/// Drops comments and joins continuation lines. Each result has the number of its first line.
fn logical_lines(input: &Input) -> Vec<(usize, String)> {
    let mut lines = Vec::new();
    let mut first = 0;
    let mut pending = String::new();
    for (number, line) in input.lines() {
        let line = line.trim_start_matches(BLANKS);
        if pending.is_empty() {
            if line.starts_with(['#', '!']) {
                continue;
            }
            first = number;
        }
        pending.push_str(line);
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        if backslashes % 2 == 1 {
            pending.pop();
        } else {
            lines.push((first, std::mem::take(&mut pending)));
        }
    }
    lines.push((first, pending));
    lines.retain(|(_, line)| !line.is_empty());
    lines
}

/// Splits a line at the first `=`, `:` or blank that is not escaped.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line.find(|c: char| {
        let is_separator = !is_escaped && (matches!(c, '=' | ':') || BLANKS.contains(&c));
        is_escaped = !is_escaped && c == '\\';
        is_separator
    });
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANKS);
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest))
}

/// Returns `None` for a malformed `\u`. Works in UTF-16, because two escapes may be one character.
fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let c = match if c == '\\' { chars.next() } else { None } {
            Some('u') => {
                let digit = |unit: u16, _| Some((unit << 4) | chars.next()?.to_digit(16)? as u16);
                units.push((0..4).try_fold(0, digit)?);
                continue;
            }
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\x0c',
            Some(escaped) => escaped,
            None => c,
        };
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}
