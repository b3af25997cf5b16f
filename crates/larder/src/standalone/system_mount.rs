// SPDX-License-Identifier: Apache-2.0
//! The binary as a helper of mount(8) and umount(8), which run it under other names.
//!
//! | file system type | what runs |
//! |---|---|
//! | `larder` | `mount.larder URI DIR [-sfnv] [-o OPTIONS] [-t TYPE]` |
//! | `fuse.larder` | `larder URI DIR -o OPTIONS`, through `mount.fuse3` |
//! | either, to unmount | `umount.larder DIR [-flnrv] [-t TYPE]` |

use std::{
    ffi::{OsStr, OsString},
    path::Path,
    process::{Command, ExitCode, Stdio},
};

use larder_server::exit::Exit;

const MOUNT: &str = "mount.larder";
const UNMOUNT: &str = "umount.larder";
/// The exit code of mount(8) and umount(8) for a failure. They give other meanings to Larder's.
const FAILURE: u8 = 32;

/// Translates the arguments that mount(8) gives `mount.larder` into those of `larder mount`.
/// Returns any other command line unchanged.
pub(crate) fn translate(words: Vec<OsString>) -> Vec<OsString> {
    if !is_mount(&words) {
        return words;
    }
    let mut translated = vec!["larder".into(), "mount".into()];
    let mut words = words.into_iter().skip(1);
    while let Some(word) = words.next() {
        match word.to_str() {
            // No mtab, and verbose.
            Some("-n" | "-v") => {}
            Some("-t") => _ = words.next(),
            _ => translated.push(word),
        }
    }
    translated
}

/// Returns the code with which the command line `words` reports `exit`.
pub(crate) fn exit_code(words: &[OsString], exit: Exit) -> ExitCode {
    let is_helper = is_mount(words) || has_name(words, UNMOUNT);
    if is_helper && exit != Exit::Ok { FAILURE.into() } else { exit.code() }
}

/// Asks umount(8) to run its helper for `point`. Otherwise umount would look for the helper that
/// all FUSE file systems share. Only root can record this, and only `mount --fake` knows how.
pub(super) fn register_for_unmount(source: &str, point: &Path) {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let mut command = Command::new("mount");
    command.args(["--fake", "--internal-only", "--no-canonicalize", "--types=fuse.larder"]);
    command.args(["--options=helper=larder", "--source", source, "--target"]).arg(point);
    // Without the helper, the server uploads its queue after the unmount.
    let _ = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
}

/// Returns the arguments in `words`, if they are the command line of the helper of umount(8).
pub(crate) fn unmount_arguments(words: &[OsString]) -> Option<&[OsString]> {
    words.get(1..).filter(|_| has_name(words, UNMOUNT))
}

fn is_mount(words: &[OsString]) -> bool {
    let is_uri = |word: &OsString| {
        word.to_str().is_some_and(|it| !it.starts_with('-') && it.contains("://"))
    };
    has_name(words, MOUNT) || words.get(1).is_some_and(is_uri)
}

fn has_name(words: &[OsString], name: &str) -> bool {
    words.first().and_then(|it| Path::new(it).file_name()) == Some(OsStr::new(name))
}
