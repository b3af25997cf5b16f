// SPDX-License-Identifier: Apache-2.0
//! Parses the output of `alluxio fs mount` and `alluxio fsadmin report ufs`:
//!
//! ```text
//! s3://b/x  on  /x  (s3, capacity=-1B, used=-1B, not read-only, not shared, properties={k=v})
//! ```
//!
//! Other lines, such as prompts and logs, are ignored. A part of an entry is an error, so that a
//! wrapped line cannot lose a mount or its options.

use std::collections::BTreeMap;

use larder_core::{Error, Result};

use crate::{input::Input, properties::Property};

/// One mount of Alluxio.
#[derive(Debug)]
pub(crate) struct MountEntry {
    /// The path in Alluxio's namespace. Only the root ends with a slash.
    pub(crate) mount_point: String,
    /// The URI of the under file system.
    pub(crate) ufs: String,
    pub(crate) is_read_only: bool,
    pub(crate) options: Vec<Property>,
}

/// Returns the mounts, ordered by mount point.
pub(crate) fn parse(input: &Input) -> Result<Vec<MountEntry>> {
    let mut entries = BTreeMap::<String, MountEntry>::new();
    for (number, line) in input.lines() {
        let line = plain(line);
        let location = input.location(number);
        let Some(entry) = entry(&line, &location) else {
            if is_fragment(&line) {
                return Err(Error::invalid(format!(
                    "{location}: incomplete mount entry, probably a wrapped or truncated line; \
                     save the table with `alluxio fs mount > FILE`"
                )));
            }
            continue;
        };
        let differs =
            |it: &MountEntry| it.ufs != entry.ufs || it.is_read_only != entry.is_read_only;
        if entries.get(&entry.mount_point).is_some_and(differs) {
            return Err(Error::invalid(format!(
                "{location}: {:?} is listed twice, with different settings; keep one line",
                entry.mount_point
            )));
        }
        entries.insert(entry.mount_point.clone(), entry);
    }
    if entries.is_empty() {
        return Err(Error::invalid(format!(
            "{} lists no mounts; expected the output of `alluxio fs mount`",
            input.name
        )));
    }
    Ok(entries.into_values().collect())
}

/// Returns whether a line of `input` is a mount entry.
pub(crate) fn has_entries(input: &Input) -> bool {
    input.lines().any(|(_, line)| entry(&plain(line), "").is_some())
}

/// Removes a terminal's control sequences, and turns tabs and no-break spaces into spaces.
fn plain(line: &str) -> String {
    let mut pieces = line.split("\x1b[");
    let first = pieces.next().into_iter();
    let rest = pieces.map(|it| it.split_once(|c| ('@'..='~').contains(&c)).unwrap_or_default().1);
    first.chain(rest).collect::<String>().replace(['\t', '\u{a0}'], " ").trim().to_owned()
}

fn entry(line: &str, location: &str) -> Option<MountEntry> {
    if line.starts_with('#') {
        return None;
    }
    let (head, tail) = line.split_once(", capacity=")?;
    let (paths, kind) = head.rsplit_once('(')?;
    // Both paths may contain " on ". Alluxio prints two spaces, but a copy may have only one.
    let separator = |word: &str| {
        let mut sides = paths.match_indices(word).map(|(at, _)| (at, at + word.len()));
        sides.find(|(_, end)| paths[*end..].trim_start().starts_with('/'))
    };
    let (start, end) = separator("  on  ").or_else(|| separator(" on "))?;
    // The end of a wrapped URI would pass for a local directory.
    let ufs = Some(paths[..start].trim())
        .filter(|it| it.contains(':') || matches!(kind, "local" | ""))?;
    let (flags, options) = tail.split_once("properties={")?;
    let (options, _) = options.rsplit_once('}').filter(|(_, rest)| rest.contains(')'))?;
    let (before_flag, _) = flags.split_once("read-only")?;
    Some(MountEntry {
        mount_point: format!("/{}", paths[end..].trim().trim_matches('/')),
        ufs: ufs.to_owned(),
        is_read_only: !before_flag.trim_end().ends_with("not"),
        options: parse_options(options, location),
    })
}

fn is_fragment(line: &str) -> bool {
    let starts_entry = line.split_once(" on ").is_some_and(|(ufs, rest)| {
        let first = ufs.split(' ').next().unwrap_or_default();
        (first.starts_with('/') || first.contains("://")) && rest.trim_start().starts_with('/')
    });
    let ends_entry = line.contains("read-only, ") && line.contains("properties={");
    !line.starts_with('#') && (starts_entry || ends_entry)
}

/// Parses a Java map, `a.b=1, c.d=2`. Values are not quoted, so a comma starts another option only
/// if a property name follows.
fn parse_options(text: &str, location: &str) -> Vec<Property> {
    let is_name = |key: &str| {
        key.contains('.') && key.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    let mut options: Vec<Property> = Vec::new();
    for piece in text.split(", ").filter(|it| !it.is_empty()) {
        let (key, value) = piece.split_once('=').unwrap_or((piece, ""));
        match options.last_mut() {
            Some(last) if !(piece.contains('=') && is_name(key)) => {
                last.value.extend([", ", piece]);
            }
            _ => options.push(Property::new(key, value, location.to_owned())),
        }
    }
    options
}
