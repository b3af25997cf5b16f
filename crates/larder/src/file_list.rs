// SPDX-License-Identifier: Apache-2.0
//! Parses the files given to `--files-from` and `--exclude-from`: one entry per line, as written by
//! `find` or by an editor on any platform.

use std::{
    collections::HashSet,
    fs::File,
    io::{self, Read},
    path::Path,
};

use larder_control::JobBody;
use larder_core::ByteSize;
use larder_server::{
    exit::{CliError, CliResult},
    output,
};

/// Maximum size of a list: half the request limit, because names grow when encoded as JSON.
const BYTES_MAX: u64 = JobBody::BYTES_MAX as u64 / 2;

/// Reads the names from a `--files-from` list.
pub(crate) fn read(list: &Path) -> CliResult<Vec<String>> {
    let names = read_with(list, |bytes| names(bytes).map_err(str::to_owned))?;
    if let Some(name) = names.iter().find(|it| it.trim() != *it) {
        let list = list.display();
        output::warning(format!("{list}: the space at either end of {name:?} is part of the name"));
    }
    Ok(names)
}

/// Reads the patterns from an `--exclude-from` list.
pub(crate) fn read_patterns(list: &Path) -> CliResult<Vec<String>> {
    read_with(list, patterns)
}

fn read_with(
    list: &Path,
    parse: impl Fn(&[u8]) -> Result<Vec<String>, String>,
) -> CliResult<Vec<String>> {
    let wrong = |why: String| CliError::usage(format!("{}: {why}", list.display()));
    let mut bytes = Vec::new();
    let read = match list.to_str() {
        Some("-") => io::stdin().take(BYTES_MAX + 1).read_to_end(&mut bytes),
        _ => File::open(list).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes)),
    };
    if read.map_err(|error| wrong(format!("failed to read the list: {error}")))? as u64 > BYTES_MAX
    {
        return Err(wrong(format!("the list exceeds {}; split it", ByteSize(BYTES_MAX))));
    }
    parse(&bytes).map_err(wrong)
}

fn lines(bytes: &[u8]) -> Result<impl Iterator<Item = &str>, &'static str> {
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("expected UTF-8 text with one name per line")?;
    Ok(text.trim_start_matches('\u{feff}').split(['\n', '\r']))
}

/// Parses the pattern syntax that rsync, rclone and git have in common. Include rules are rejected,
/// because ignoring one would change the meaning of the others.
fn patterns(bytes: &[u8]) -> Result<Vec<String>, String> {
    let mut patterns = Vec::new();
    for line in lines(bytes)? {
        // A backslash preserves a trailing space.
        let line = if line.ends_with("\\ ") { line.trim_start() } else { line.trim() };
        if line.starts_with("+ ") || line.starts_with('!') {
            return Err(format!(
                "'{line}' is an include rule, which an exclude list cannot contain; remove the \
                 line, or prefix it with a backslash if it is a file name"
            ));
        }
        if ["P ", "protect ", "exclude ", "include "].iter().any(|rule| line.starts_with(rule)) {
            return Err(format!(
                "'{line}' is an rsync filter rule; keep only its pattern, or prefix it with a \
                 backslash if it is a file name"
            ));
        }
        if !line.is_empty() && !line.starts_with(['#', ';']) {
            patterns.push(line.strip_prefix("- ").unwrap_or(line).to_owned());
        }
    }
    Ok(patterns)
}

fn names(bytes: &[u8]) -> Result<Vec<String>, &'static str> {
    let lines = Vec::from_iter(lines(bytes)?);
    // `find .` starts with a dot, and prints each directory without a slash.
    let found = if lines.first() == Some(&".") { &lines[..] } else { &[] };
    let directories: HashSet<&str> =
        found.iter().filter_map(|it| Some(it.rsplit_once('/')?.0)).collect();
    let is_name =
        |it: &&str| !matches!(it.trim(), "" | "." | "./" | "/") && !directories.contains(it);
    let names = lines.iter().copied().filter(is_name);
    let names: Vec<String> = names.map(str::to_owned).collect();
    if names.is_empty() { Err("the list is empty; expected one name per line") } else { Ok(names) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exclude_lists_accept_rsync_and_git_syntax() {
        let read = patterns("\u{feff}# caches\r\n*.pyc  \r\n\r\n; old\n- tmp/\n\\#a\\ ".as_bytes());
        assert_eq!(read.expect("a list"), ["*.pyc", "tmp/", "\\#a\\ "]);
        for wrong in [&b"+ a"[..], b"*\n!keep", b"P uploads/", b"\xff\xfea\0"] {
            assert!(patterns(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn file_lists_accept_any_line_ending_but_only_utf8() {
        let read = names("\u{feff}./a b\r\n\r\n/d/é\r#c".as_bytes());
        assert_eq!(read.expect("a list"), ["./a b", "/d/é", "#c"]);
        assert_eq!(names(b".\n./d\n./d/e\n./d/e/f\n./g\n").expect("a list"), ["./d/e/f", "./g"]);
        for wrong in [&b"\xff\xfea\0"[..], b"a\0b\0", b"caf\xe9", b" \n"] {
            assert!(names(wrong).is_err(), "{wrong:?}");
        }
    }
}
