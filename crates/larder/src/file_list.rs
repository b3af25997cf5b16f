// SPDX-License-Identifier: Apache-2.0
//! The lists of `--files-from` and `--exclude-from`: an entry on each line, as `find` and editors
//! of any system write them.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use larder_control::JobBody;
use larder_core::ByteSize;

use crate::exit::{Exit, Failure};

/// Names take more room as JSON.
const BYTES_MAX: u64 = JobBody::BYTES_MAX as u64 / 2;

/// The keys that a list names.
pub(crate) fn read(list: &Path) -> Result<Vec<String>, Failure> {
    read_with(list, |bytes| keys(bytes).map_err(str::to_owned))
}

/// The patterns of a list of excludes.
pub(crate) fn read_patterns(list: &Path) -> Result<Vec<String>, Failure> {
    read_with(list, patterns)
}

fn read_with(
    list: &Path,
    parse: impl Fn(&[u8]) -> Result<Vec<String>, String>,
) -> Result<Vec<String>, Failure> {
    let wrong = |why: String| Failure::new(Exit::Usage, format!("{}: {why}", list.display()));
    let mut bytes = Vec::new();
    let read = match list.to_str() {
        Some("-") => io::stdin().take(BYTES_MAX + 1).read_to_end(&mut bytes),
        _ => File::open(list).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes)),
    };
    if read.map_err(|error| wrong(format!("it can't be read: {error}")))? as u64 > BYTES_MAX {
        return Err(wrong(format!("a list has {} at most; split it", ByteSize(BYTES_MAX))));
    }
    parse(&bytes).map_err(wrong)
}

fn lines(bytes: &[u8]) -> Result<impl Iterator<Item = &str>, &'static str> {
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("save it as UTF-8, with one name on each line")?;
    Ok(text.trim_start_matches('\u{feff}').split(['\n', '\r']))
}

/// Reads what rsync, rclone and git have in common. Rules that include are refused: skipping one
/// would change what the others mean.
fn patterns(bytes: &[u8]) -> Result<Vec<String>, String> {
    let mut patterns = Vec::new();
    for line in lines(bytes)? {
        // A backslash keeps a space at the end.
        let line = if line.ends_with("\\ ") { line.trim_start() } else { line.trim() };
        if line.starts_with("+ ") || line.starts_with('!') {
            return Err(format!(
                "'{line}' includes files, which a list of excludes can't; remove the line, or put \
                 a backslash before it if it is a name"
            ));
        }
        if ["P ", "protect ", "exclude ", "include "].iter().any(|rule| line.starts_with(rule)) {
            return Err(format!(
                "'{line}' is a filter rule of rsync; write only its pattern, or put a backslash \
                 before it if it is a name"
            ));
        }
        if !line.is_empty() && !line.starts_with(['#', ';']) {
            patterns.push(line.strip_prefix("- ").unwrap_or(line).to_owned());
        }
    }
    Ok(patterns)
}

fn keys(bytes: &[u8]) -> Result<Vec<String>, &'static str> {
    let lines = lines(bytes)?;
    let names =
        lines.map(|line| line.strip_prefix("./").or(line.strip_prefix('/')).unwrap_or(line));
    let keys: Vec<String> =
        names.filter(|name| !name.trim().is_empty()).map(str::to_owned).collect();
    if keys.is_empty() { Err("it names no file; write one name on each line") } else { Ok(keys) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_excludes_are_read_as_rsync_and_git_write_them() {
        let read = patterns("\u{feff}# caches\r\n*.pyc  \r\n\r\n; old\n- tmp/\n\\#a\\ ".as_bytes());
        assert_eq!(read.expect("a list"), ["*.pyc", "tmp/", "\\#a\\ "]);
        for wrong in [&b"+ a"[..], b"*\n!keep", b"P uploads/", b"\xff\xfea\0"] {
            assert!(patterns(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn lists_of_any_editor_are_read_or_refused() {
        let read = keys("\u{feff}./a b\r\n\r\n/d/é\r#c".as_bytes());
        assert_eq!(read.expect("a list"), ["a b", "d/é", "#c"]);
        for wrong in [&b"\xff\xfea\0"[..], b"a\0b\0", b"caf\xe9", b" \n"] {
            assert!(keys(wrong).is_err(), "{wrong:?}");
        }
    }
}
