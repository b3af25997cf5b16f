// SPDX-License-Identifier: Apache-2.0
//! Checks the state directory and the cache directories.

use std::{
    fs,
    path::{Path, PathBuf},
};

use larder_control::{Check, Verdict};
use larder_core::ByteSize;
use rustix::{
    fs::{Mode, OFlags, open},
    io::Errno,
};

use crate::machine::{DiskInfo, encryption_of};

/// Pages are not cached when the free space falls below this.
const FREE_MIN: u64 = 1 << 30;

/// Returns a failure if the state directory is not writable.
pub fn unwritable_state(state: &Path) -> Option<Check> {
    let shown = state.display();
    let why = writable(state).err()?;
    let message = format!("{shown} is not writable ({why}); fix it or choose another with --state");
    Some(Check::new(Verdict::Fail, "state", message))
}

/// Checks the cache directories with their sizes, and whether they and `state` are encrypted.
pub fn caches(caches: &[(PathBuf, Option<ByteSize>)], state: &Path) -> Vec<Check> {
    let places = caches.iter().map(|(path, _)| path.as_path()).chain([state]);
    caches.iter().map(|(path, size)| cache(path, *size)).chain(places.map(encryption)).collect()
}

/// Checks that a cache directory is writable, and that its disk suits it.
pub fn cache(path: &Path, size: Option<ByteSize>) -> Check {
    let subject = "cache";
    let shown = path.display();
    if let Err(why) = writable(path) {
        let message =
            format!("{shown} is not writable ({why}); fix it or choose another with --cache");
        return Check::new(Verdict::Fail, subject, message);
    }
    let disk = match DiskInfo::inspect(path) {
        Ok(disk) => disk,
        Err(error) => return Check::new(Verdict::Fail, subject, error.to_string()),
    };
    let DiskInfo { free, total, ref kind, discards } = disk;
    let summary = format!("{shown} on {kind}, {free} of {total} free");
    let warn = |why: &str| Check::new(Verdict::Warn, subject, format!("{summary}; {why}"));
    if disk.is_remote() {
        return warn("a cache on a network file system is slow, use a local disk");
    }
    if kind.starts_with("fuse") {
        return warn("the cache cannot safely memory-map files on FUSE, use another file system");
    }
    if free.0 < FREE_MIN {
        return warn("too little space to cache pages, free some up or reduce the cache size");
    }
    match size {
        Some(size) if size > total => warn(&format!(
            "the configured size of {size} exceeds the disk and is capped at {total}; reduce it"
        )),
        _ if discards => {
            let better = "mounted with discard, which slows down eviction; prefer fstrim.timer";
            Check::new(Verdict::Ok, subject, format!("{summary}, {better}"))
        }
        _ => Check::new(Verdict::Ok, subject, summary),
    }
}

fn encryption(location: &Path) -> Check {
    let shown = location.display();
    match encryption_of(location) {
        Some(by) => Check::new(Verdict::Ok, "encryption", format!("{shown} is encrypted by {by}")),
        None => {
            let message =
                "use LUKS or fscrypt for confidential data, unless the disk is self-encrypting";
            Check::new(Verdict::Warn, "encryption", format!("{shown} is not encrypted; {message}"))
        }
    }
}

/// Tests whether a file can be created in `directory`, or in its nearest existing ancestor.
fn writable(directory: &Path) -> Result<(), String> {
    let existing = directory.ancestors().find(|ancestor| ancestor.exists());
    let existing = existing.unwrap_or(Path::new("."));
    // An unnamed file leaves the directory unchanged, for example for a backup that is reading it.
    match open(existing, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::WUSR) {
        Err(Errno::OPNOTSUPP) => {}
        opened => {
            let written = opened.and_then(|file| rustix::io::write(file, b"x"));
            return written.map(drop).map_err(|error| error.to_string());
        }
    }
    let temporary = existing.join(format!(".larder-doctor-{}", std::process::id()));
    let written = fs::write(&temporary, b"x").map_err(|error| error.to_string());
    // Removal can only fail if the write failed too.
    let _ = fs::remove_file(&temporary);
    written
}
