// SPDX-License-Identifier: Apache-2.0
//! Translates `--include` and `--exclude` patterns to globs.
//!
//! A pattern matches the trailing components of a path. If it starts with `/` or `./`, it is
//! anchored at the job's directory instead. A pattern that ends with a slash matches directories.

use globset::{Glob, GlobBuilder};
use larder_core::{Error, Result};

/// A parsed pattern.
#[derive(Debug, Clone)]
pub(crate) struct Pattern<'a> {
    /// The pattern as the user typed it.
    text: &'a str,
    /// The pattern without its anchor prefix and directory suffix.
    body: &'a str,
    is_anchored: bool,
    /// Whether the pattern ends with `/` or `/**`.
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
            let message =
                format!("the pattern '{text}' matches no file; use '*' to match all files");
            return Err(Error::invalid(message));
        }
        if text.contains("{{") && text.contains("}}") && text.contains(['^', '$', '|']) {
            return Err(Error::invalid(format!(
                "the pattern '{text}' contains an rclone-style regular expression; use wildcards \
                 instead"
            )));
        }
        let is_anchored = path.len() < text.len();
        Ok(Self { text, body, is_anchored, is_directory: directory.is_some() })
    }

    /// Returns whether the pattern matches every file.
    pub(crate) fn is_all(&self) -> bool {
        matches!(self.text, "*" | "**" | "/**" | "**/*")
    }

    /// Returns whether the pattern targets only the direct children of a directory, like `tmp/*`.
    pub(crate) fn is_shallow(&self) -> bool {
        !self.is_directory && self.text.ends_with("/*") && !self.text.ends_with("**/*")
    }

    /// Returns the prefix shared by all matching paths.
    pub(crate) fn literal_prefix(&self) -> &'a str {
        let end = self.body.find(['*', '?', '[', '{', '\\']).unwrap_or(self.body.len());
        if self.is_anchored { &self.body[..end] } else { "" }
    }

    /// Returns a glob for the files or directories that the pattern names.
    pub(crate) fn names(&self) -> Result<Glob> {
        self.build(self.body, "", true)
    }

    /// Returns a glob for the files that the pattern names, or the files under the directories it
    /// names.
    pub(crate) fn files(&self) -> Result<Glob> {
        self.build(self.body, if self.is_directory { "/**" } else { "" }, true)
    }

    /// Returns the patterns that the user may have meant, allowing for comma-separated lists, stray
    /// spaces, quotes, a URI scheme and Windows backslashes.
    pub(crate) fn corrections(&self) -> Vec<String> {
        let parts = self.text.split(|letter| letter == ',' && !self.text.contains('{'));
        let corrected = parts.map(|part| {
            let part = part.trim().trim_matches(['"', '\'']);
            with_slashes(part.strip_prefix("file://").unwrap_or(part))
        });
        corrected.filter(|it| it != self.text).collect()
    }

    /// Returns globs for how other tools interpret the pattern, beyond [`Pattern::names`]: the AWS
    /// CLI lets `*` match slashes, and rsync, tar and gsutil match paths that start above the job's
    /// directory. `roots` are the paths of the job's directories, each ending with a slash.
    pub(crate) fn other_interpretations(&self, roots: &[String]) -> Result<Vec<Glob>> {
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
            // Ignore an invalid glob, because stripping the prefix may have split a pair of
            // brackets.
            globs.extend(anchored.build(rest, "", false).ok());
        }
        Ok(globs)
    }

    fn build(&self, body: &str, end: &str, stops_at_slash: bool) -> Result<Glob> {
        let start = if self.is_anchored { "" } else { "**/" };
        let glob = format!("{start}{}{end}", expand_double_star(body));
        GlobBuilder::new(&glob).literal_separator(stops_at_slash).build().map_err(|error| {
            Error::invalid(format!("invalid pattern '{}': {}", self.text, error.kind()))
        })
    }
}

/// Converts Windows separators to slashes. A backslash at the start of a name and before a wildcard
/// is an escape, and is kept.
fn with_slashes(path: &str) -> String {
    let convert = |name: &str| match name.strip_prefix('\\') {
        Some(rest) if rest.starts_with(['*', '?', '[', '{']) => name.to_owned(),
        _ => name.replace('\\', "/"),
    };
    path.split('/').map(convert).collect::<Vec<_>>().join("/")
}

/// Rewrites `**` so that it also matches slashes when it is only part of a path component, which
/// globset does not support.
fn expand_double_star(path: &str) -> String {
    let mut expanded = String::with_capacity(path.len());
    let mut letters = path.chars().peekable();
    let mut before = None;
    let mut in_class = false;
    while let Some(letter) = letters.next() {
        if letter == '*' && !in_class && letters.peek() == Some(&'*') {
            while letters.next_if_eq(&'*').is_some() {}
            let is_whole = matches!((before, letters.peek()), (None | Some('/'), None | Some('/')));
            expanded.push_str(if is_whole { "**" } else { "{*,*/**/*}" });
        } else {
            expanded.push(letter);
            match letter {
                '\\' => expanded.extend(letters.next()),
                '[' => in_class = true,
                ']' => in_class = false,
                _ => {}
            }
        }
        before = Some(letter);
    }
    expanded
}
