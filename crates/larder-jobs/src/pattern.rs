// SPDX-License-Identifier: Apache-2.0
//! From the patterns of `--include` and `--exclude` to globs.
//!
//! A pattern matches the end of a path, from a slash on, unless it begins with `/` or `./`: then it
//! matches from the job's directory on. One that ends with a slash matches directories.

use globset::{Glob, GlobBuilder};
use larder_core::{Error, Result};

/// A parsed pattern.
#[derive(Debug, Clone)]
pub(crate) struct Pattern<'a> {
    /// As it was typed.
    text: &'a str,
    /// Without what anchors it or makes it one for directories.
    body: &'a str,
    is_anchored: bool,
    /// It ends with `/` or `/**`.
    pub(crate) is_directory: bool,
}

impl<'a> Pattern<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self> {
        let mut path = text;
        while let Some(rest) = path.strip_prefix("./").or_else(|| path.strip_prefix('/')) {
            path = rest;
        }
        let directory = ["/**", "/.", "/"].into_iter().find_map(|end| path.strip_suffix(end));
        let body = directory.map_or(path, |body| body.trim_end_matches('/'));
        if body.is_empty() {
            let sentence = format!("the pattern '{text}' matches no file; '*' matches all");
            return Err(Error::invalid(sentence));
        }
        if text.contains("{{") && text.contains("}}") && text.contains(['^', '$', '|']) {
            return Err(Error::invalid(format!(
                "the pattern '{text}' holds a regular expression as rclone takes it; use wildcards"
            )));
        }
        let is_anchored = path.len() < text.len();
        Ok(Self { text, body, is_anchored, is_directory: directory.is_some() })
    }

    /// Whether it matches every file.
    pub(crate) fn is_all(&self) -> bool {
        matches!(self.text, "*" | "**" | "/**" | "**/*")
    }

    /// Whether it is meant for the files directly in a directory, such as `tmp/*`.
    pub(crate) fn is_shallow(&self) -> bool {
        !self.is_directory && self.text.ends_with("/*") && !self.text.ends_with("**/*")
    }

    /// What every path that it matches begins with.
    pub(crate) fn literal_prefix(&self) -> &'a str {
        let end = self.body.find(['*', '?', '[', '{', '\\']).unwrap_or(self.body.len());
        if self.is_anchored { &self.body[..end] } else { "" }
    }

    /// Matches the paths of the files or directories that it names.
    pub(crate) fn names(&self) -> Result<Glob> {
        self.build(self.body, "", true)
    }

    /// Matches the paths of files: those that it names, or those in the directories that it names.
    pub(crate) fn files(&self) -> Result<Glob> {
        self.build(self.body, if self.is_directory { "/**" } else { "" }, true)
    }

    /// The patterns that it may have been meant as: a list with commas, or one with stray spaces,
    /// quotes, a URI's scheme or the backslashes of Windows.
    pub(crate) fn corrections(&self) -> Vec<String> {
        let parts = self.text.split(|letter| letter == ',' && !self.text.contains('{'));
        let corrected = parts.map(|part| {
            let part = part.trim().trim_matches(['"', '\'']);
            with_slashes(part.strip_prefix("file://").unwrap_or(part))
        });
        corrected.filter(|it| it != self.text).collect()
    }

    /// What other tools take it for, beyond [`Pattern::names`]: the AWS CLI lets `*` match slashes,
    /// and rsync, tar and gsutil match paths that begin above the job's directory. `roots` are the
    /// paths of the job's directories, each ending with a slash.
    pub(crate) fn other_readings(&self, roots: &[String]) -> Result<Vec<Glob>> {
        if !self.body.contains('/') {
            return Ok(Vec::new());
        }
        let mut globs = Vec::new();
        if self.body.contains('*') {
            globs.push(self.build(self.body, "", false)?);
        }
        let anchored = Self { is_anchored: true, ..self.clone() };
        let tails = roots.iter().flat_map(|root| {
            root.match_indices('/').map(|(slash, _)| &root[slash + 1..]).filter(|it| !it.is_empty())
        });
        for rest in tails.filter_map(|tail| self.body.strip_prefix(tail)) {
            // The cut may have parted a pair of brackets.
            globs.extend(anchored.build(rest, "", false).ok());
        }
        Ok(globs)
    }

    fn build(&self, body: &str, end: &str, stops_at_slash: bool) -> Result<Glob> {
        let start = if self.is_anchored { "" } else { "**/" };
        let glob = format!("{start}{}{end}", spread(body));
        GlobBuilder::new(&glob).literal_separator(stops_at_slash).build().map_err(|error| {
            Error::invalid(format!("the pattern '{}' is wrong: {}", self.text, error.kind()))
        })
    }
}

/// Turns the separators of Windows into slashes. A backslash between the start of a name and a
/// wildcard is an escape, and stays.
fn with_slashes(path: &str) -> String {
    let convert = |name: &str| match name.strip_prefix('\\') {
        Some(rest) if rest.starts_with(['*', '?', '[', '{']) => name.to_owned(),
        _ => name.replace('\\', "/"),
    };
    path.split('/').map(convert).collect::<Vec<_>>().join("/")
}

/// Has `**` stand for slashes too where it is not all between two of them, as the library wants it.
fn spread(path: &str) -> String {
    let mut spread = String::with_capacity(path.len());
    let (mut letters, mut before, mut in_class) = (path.chars().peekable(), None, false);
    while let Some(letter) = letters.next() {
        if letter == '*' && !in_class && letters.peek() == Some(&'*') {
            while letters.next_if_eq(&'*').is_some() {}
            let is_whole = matches!((before, letters.peek()), (None | Some('/'), None | Some('/')));
            spread.push_str(if is_whole { "**" } else { "{*,*/**/*}" });
        } else {
            spread.push(letter);
            match letter {
                '\\' => spread.extend(letters.next()),
                '[' => in_class = true,
                ']' => in_class = false,
                _ => {}
            }
        }
        before = Some(letter);
    }
    spread
}
