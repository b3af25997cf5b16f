// SPDX-License-Identifier: Apache-2.0
//! Resolves what only the command can know about a job's patterns and file list: the working
//! directory, and symbolic links on the way to the job's directory. The server resolves full paths.

use std::path::Path;

use larder_control::job::{JobKind, JobOptions};
use larder_core::MountPoint;
use larder_jobs::{may_be_full_path, removes_files};
use larder_server::{machine::larder_mount_point, output};

use super::resolver::{FILE, absolute};

/// Returns whether [`resolve_patterns`] needs the server's mount point.
pub(crate) fn needs_mount_point(options: &JobOptions, work: &JobKind) -> bool {
    removes_files(work) && !options.exclude.is_empty()
}

/// Turns patterns that start with `../` into full paths. If the job removes files, also excludes
/// what each exclude names when it is read as a local path.
pub(crate) fn resolve_patterns(
    options: &mut JobOptions,
    work: &JobKind,
    mount_point: Option<&MountPoint>,
) {
    options.include.iter_mut().chain(&mut options.exclude).for_each(resolve_parent);
    if !removes_files(work) {
        return;
    }
    let (_, directories) = work.command_line();
    for pattern in options.exclude.clone() {
        if let Some(local) = local_reading(&pattern, &directories, mount_point) {
            output::warning(format!(
                "--exclude '{pattern}' is also a local path, so '{local}' is excluded too"
            ));
            options.exclude.push(local);
        }
    }
}

/// Returns whether a list has full paths or directories for the server to resolve. If not, turns it
/// into keys.
pub(crate) fn resolve_list(names: &mut [String]) -> bool {
    names.iter_mut().for_each(resolve_parent);
    if names.iter().any(|name| may_be_full_path(name) || name.ends_with('/')) {
        return true;
    }
    for name in names {
        if let Some(key) = name.strip_prefix("./") {
            *name = key.to_owned();
        }
    }
    false
}

/// A path that starts with `../` can only be relative to the working directory.
fn resolve_parent(text: &mut String) {
    if text.starts_with("../") {
        // Without a working directory the path stays relative, and the server rejects it.
        let path = absolute(text).unwrap_or_else(|| text.as_str().into());
        let slash = if text.ends_with('/') { "/" } else { "" };
        *text = format!("{FILE}{}{slash}", path.display());
    }
}

/// Returns the pattern for the place in `directories` that the local path `pattern` leads to,
/// unless `pattern` spares that place as it is.
fn local_reading(pattern: &str, directories: &[&str], own: Option<&MountPoint>) -> Option<String> {
    for (slash, _) in pattern.trim_end_matches('/').match_indices('/') {
        let (start, rest) = pattern.split_at(slash + 1);
        let real = Path::new(start).canonicalize().ok()?;
        let location = location_of(&real, own)?;
        let Some(inner) = directories.iter().find_map(|it| location.strip_prefix(it)) else {
            continue;
        };
        // The filter also matches a pattern that starts with the last names of the job's directory.
        let names = start.trim_start_matches("./");
        let is_anchored_elsewhere = names != start && !inner.is_empty();
        let is_spared = real.to_str() == start.strip_suffix('/')
            || (location.ends_with(&format!("/{names}")) && !is_anchored_elsewhere);
        return (!is_spared).then(|| format!("./{}{rest}", escape_wildcards(inner)));
    }
    None
}

/// Returns a canonical local directory in the form in which jobs name it.
fn location_of(directory: &Path, own: Option<&MountPoint>) -> Option<String> {
    let Some(path) = larder_mount_point(directory) else {
        return Some(format!("{FILE}{}/", directory.display()));
    };
    let below = directory.strip_prefix(&path).ok()?.to_string_lossy();
    let root = own.filter(|it| it.path == path).and_then(|it| it.root.clone());
    Some(format!("{}/", MountPoint { path, root }.larder_path(&below).trim_end_matches('/')))
}

fn escape_wildcards(path: &str) -> String {
    let escape = |text: String, letter: char| text.replace(letter, &format!("\\{letter}"));
    r"\*?[]{}".chars().fold(path.to_owned(), escape)
}
