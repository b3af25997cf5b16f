// SPDX-License-Identifier: Apache-2.0
//! One cache directory: its lock, identity, format version and shutdown state.
//!
//! ```text
//! DIR/lock      flocked while a process uses the directory; contains its pid
//! DIR/format    the layout version
//! DIR/identity  a random id that records refer to, so a swapped disk is detected
//! DIR/state     `clean BYTES SEGMENTS`; `dirty BYTES`: up to BYTES may be unrecorded;
//!               `drained`: unused until it is resumed
//! DIR/scrub     scrubber progress: `SHARE LAST`, in 256ths and Unix milliseconds
//! DIR/pages/ab/cdef…  one sparse backing file per content larger than 64 KiB
//! DIR/slabs/0…1       slabs: the pages of files up to 64 KiB, one per slot
//! ```
//!
//! Formats 1 and 2 used larger pages. Such a directory is upgraded to format 3, so that older
//! binaries stop using it. Its records and slabs cannot be parsed, so reconciliation deletes its
//! data.
//!
//! The state files can be corrupted like any other data, but this only costs performance. A
//! directory with an unreadable format file is accepted if its identity file is valid. An unknown
//! id in the identity file is repaired if it differs by one bit from an id in the index. A
//! directory written by a later version of Larder is left untouched.
//!
//! A directory can be released and reopened, even with a different disk at the same path. It keeps
//! its path and catalogue index, and everything else is read again.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind as IoErrorKind, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use larder_core::{ByteSize, Error, Random, Result};
use parking_lot::{Mutex, RwLock};
use rustix::{
    fs::{FallocateFlags, FlockOperation, fallocate, flock, statvfs},
    io::Errno,
};

use crate::{
    DirectoryOptions, RecordIndex,
    disks::state_file,
    options::CAPACITY_MIN,
    record::{DirectoryId, marker_key},
};

/// The current contents of the `format` file. Future versions must skip the number 7, because a
/// single bit flip turns 3 into 7.
const FORMAT: &str = "larder-pages 3\n";
const FORMAT_PREFIX: &str = "larder-pages ";
/// Earlier formats, whose pages were twice as large.
const LEGACY_FORMATS: [&str; 2] = ["larder-pages 1\n", "larder-pages 2\n"];
const DRAINED: &str = "drained\n";

/// The state in which the previous process left a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShutdownState {
    /// Clean shutdown, with this many bytes and segments.
    Clean { bytes: u64, segments: u64 },
    /// Unclean shutdown: up to `unrecorded` bytes may be on disk without a record.
    Dirty { unrecorded: u64 },
    /// The directory was drained and accepts no pages until it is resumed.
    Drained,
    /// The state is missing or unreadable.
    Unknown,
}

/// The properties of a directory at the time it was opened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DirectoryInfo {
    pub(crate) id: DirectoryId,
    /// The configured capacity, capped at the size of the file system.
    pub(crate) capacity: u64,
    pub(crate) state: ShutdownState,
}

impl DirectoryInfo {
    /// Placeholder for a directory that is not open. No record refers to its id.
    const CLOSED: Self = Self { id: DirectoryId(0), capacity: 0, state: ShutdownState::Unknown };
}

/// A cache directory, which may or may not currently be open.
#[derive(Debug)]
pub(crate) struct CacheDirectory {
    pub(crate) path: PathBuf,
    size: Mutex<ByteSize>,
    opened: RwLock<DirectoryInfo>,
    lock: Mutex<Option<DirectoryLock>>,
    /// Held while creating a slab in this directory or reloading all of its slabs.
    pub(crate) slab_creation: Mutex<()>,
}

/// Holds the lock of a directory until dropped.
#[derive(Debug)]
pub(crate) struct DirectoryLock(#[expect(dead_code, reason = "held for its lock")] File);

impl CacheDirectory {
    /// Creates the handle without opening the directory.
    pub(crate) fn new(options: &DirectoryOptions) -> Self {
        Self {
            path: options.path.clone(),
            size: Mutex::new(options.capacity),
            opened: RwLock::new(DirectoryInfo::CLOSED),
            lock: Mutex::default(),
            slab_creation: Mutex::default(),
        }
    }

    /// Creates, locks and validates the directory. Any previous lock is released first, since it
    /// may belong to a replaced disk.
    pub(crate) fn open(&self, random: &Random, index: &dyn RecordIndex) -> Result<DirectoryInfo> {
        self.unlock();
        let path = &self.path;
        DirectoryOptions { path: path.clone(), capacity: self.size() }.check()?;
        fs::create_dir_all(path).map_err(|error| unusable(path, error))?;
        let held = take_lock(path)?;
        let is_new = check_format(path)?;
        let known = identity(path, index).map_err(|error| unusable(path, error))?;
        let id = match known {
            Some(id) => id,
            None => {
                let id = u128::from(random.next()) << 64 | u128::from(random.next());
                state_file::write(&path.join("identity"), &format!("{id:032x}\n"))
                    .map_err(|error| unusable(path, error))?;
                DirectoryId(id)
            }
        };
        fs::create_dir_all(path.join("pages")).map_err(|error| unusable(path, error))?;
        probe_hole_punching(path)?;
        let capacity = self.usable_size(self.size())?;
        let state = if is_new {
            ShutdownState::Clean { bytes: 0, segments: 0 }
        } else {
            let text =
                state_file::read(&path.join("state")).map_err(|error| unusable(path, error))?;
            known.and(text).map_or(ShutdownState::Unknown, |text| ShutdownState::parse(&text))
        };
        let opened = DirectoryInfo { id, capacity, state };
        *self.opened.write() = opened;
        *self.lock.lock() = Some(held);
        Ok(opened)
    }

    /// Returns the properties read when the directory was last opened.
    pub(crate) fn opened(&self) -> DirectoryInfo {
        *self.opened.read()
    }

    pub(crate) fn id(&self) -> DirectoryId {
        self.opened().id
    }

    /// Releases the directory: closes its lock file and clears its id, so that no record refers to
    /// it.
    pub(crate) fn release(&self) {
        *self.opened.write() = DirectoryInfo::CLOSED;
        self.unlock();
    }

    /// Releases the lock, so that another process can use the directory.
    pub(crate) fn unlock(&self) {
        drop(self.lock.lock().take());
    }

    /// Returns the configured capacity.
    pub(crate) fn size(&self) -> ByteSize {
        *self.size.lock()
    }

    pub(crate) fn set_size(&self, size: ByteSize) {
        *self.size.lock() = size;
    }

    /// Returns `wanted`, capped at what the file system can hold.
    pub(crate) fn usable_size(&self, wanted: ByteSize) -> Result<u64> {
        let space = statvfs(&self.path).map_err(|errno| unusable(&self.path, errno.into()))?;
        let total = space.f_frsize.saturating_mul(space.f_blocks);
        // Leave 5% for file system metadata and directories.
        let usable = (total - total / 20).max(CAPACITY_MIN.0);
        if wanted.0 > usable {
            tracing::warn!(
                directory = %self.path.display(),
                wanted = %wanted,
                usable = %ByteSize(usable),
                "the file system is smaller than the configured cache size; reducing the size \
                 to fit"
            );
        }
        Ok(wanted.0.min(usable))
    }

    /// Returns the scrubber's saved progress, if it is readable.
    pub(crate) fn read_scrub_progress(&self) -> Option<String> {
        state_file::read(&self.path.join("scrub")).ok().flatten()
    }

    /// Saves the scrubber's progress.
    pub(crate) fn write_scrub_progress(&self, text: &str) -> io::Result<()> {
        state_file::write(&self.path.join("scrub"), text)
    }

    /// Durably writes the state for the next process to read.
    pub(crate) fn write_state(&self, state: ShutdownState) -> Result<()> {
        let text = match state {
            ShutdownState::Clean { bytes, segments } => format!("clean {bytes} {segments}\n"),
            ShutdownState::Dirty { unrecorded } => format!("dirty {unrecorded}\n"),
            ShutdownState::Drained => DRAINED.to_owned(),
            ShutdownState::Unknown => "unknown\n".to_owned(),
        };
        state_file::write(&self.path.join("state"), &text)
            .map_err(|error| unusable(&self.path, error))
    }
}

impl ShutdownState {
    fn parse(text: &str) -> Self {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let number = |word: &str| word.parse::<u64>().ok();
        let state = match words[..] {
            ["clean", bytes, segments] => number(bytes)
                .zip(number(segments))
                .map(|(bytes, segments)| Self::Clean { bytes, segments }),
            ["dirty", bytes] => number(bytes).map(|unrecorded| Self::Dirty { unrecorded }),
            ["drained"] => Some(Self::Drained),
            // Accept `drained` even with one flipped bit. The directory must not return to service,
            // because the operator may be about to remove the disk.
            _ if state_file::single_bit_flips(text).any(|before| before == DRAINED) => {
                Some(Self::Drained)
            }
            _ => None,
        };
        state.unwrap_or(Self::Unknown)
    }
}

fn take_lock(path: &Path) -> Result<DirectoryLock> {
    let name = path.join("lock");
    let write =
        || OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&name);
    drop(write().map_err(|error| unusable(path, error))?);
    // Keep the file open read-only, so that the file system can still be remounted read-only.
    let file = File::open(&name).map_err(|error| unusable(path, error))?;
    try_lock(path, &file, None)?;
    let note = write().and_then(|mut file| {
        file.set_len(0)?;
        writeln!(file, "{}", std::process::id())
    });
    note.map_err(|error| unusable(path, error))?;
    Ok(DirectoryLock(file))
}

/// Locks the lock `file` of a directory, unless the process `tolerated` holds it.
pub(super) fn try_lock(path: &Path, file: &File, tolerated: Option<u32>) -> Result<()> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(()),
        Err(Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            let read = file.take(state_file::LENGTH_MAX).read_to_string(&mut holder);
            let holder = read.ok().and_then(|_| holder.trim().parse::<u32>().ok());
            if holder.is_some() && holder == tolerated {
                return Ok(());
            }
            let holder = holder.map(|pid| format!(" (pid {pid})")).unwrap_or_default();
            Err(Error::already_exists(format!(
                "cache directory {} is in use by another larder process{holder}",
                path.display()
            )))
        }
        Err(errno) => Err(unusable(path, errno.into())),
    }
}

/// Validates or writes the format file, and returns whether the directory is new.
fn check_format(path: &Path) -> Result<bool> {
    let format = path.join("format");
    let found = read_format(path)?;
    let unusable = |error| unusable(path, error);
    match found.as_deref() {
        Some(FORMAT) => return Ok(false),
        None if !path.join("pages").exists() => {
            state_file::write(&format, FORMAT).map_err(unusable)?;
            return Ok(true);
        }
        Some(text) if LEGACY_FORMATS.contains(&text) => {}
        found => tracing::warn!(
            directory = %path.display(),
            found = %found.unwrap_or_default().escape_default(),
            "the format file of a cache directory is corrupt; rewriting it and checking all files \
             against the index"
        ),
    }
    reset_state(path).map_err(unusable)?;
    state_file::write(&format, FORMAT).map_err(unusable)?;
    Ok(false)
}

/// Returns the format file of a directory that this version may use. Rejects a `pages` directory
/// that Larder did not create, because reconciliation would delete its files.
pub(super) fn read_format(path: &Path) -> Result<Option<String>> {
    let read = |name| state_file::read(&path.join(name)).map_err(|error| unusable(path, error));
    let found = read("format")?;
    let is_ours = match found.as_deref() {
        None if !path.join("pages").exists() => true,
        Some(text) if text == FORMAT || LEGACY_FORMATS.contains(&text) => true,
        Some(text) if state_file::single_bit_flips(text).any(|before| before == FORMAT) => true,
        Some(text) if is_newer_format(text) => false,
        _ => read("identity")?.is_some_and(|text| parse_identity(&text).is_some()),
    };
    if is_ours { Ok(found) } else { Err(format_error(path, found.as_deref())) }
}

/// Returns whether a later version wrote this format file, allowing for one flipped bit.
fn is_newer_format(text: &str) -> bool {
    let has_number = |text: &str| {
        let rest = text.strip_prefix(FORMAT_PREFIX).and_then(|rest| rest.split_whitespace().next());
        rest.is_some_and(|number| number.parse::<u32>().is_ok_and(|number| number > 3))
    };
    has_number(text) || state_file::single_bit_flips(text).any(|before| has_number(&before))
}

/// Builds the error for a directory with a foreign or unsupported format.
fn format_error(path: &Path, format: Option<&str>) -> Error {
    let path = path.display();
    Error::invalid(match format {
        Some(text) => format!(
            "cache directory {path} has the format '{}', which this version does not support; \
             empty it or use another directory",
            text.trim().escape_default()
        ),
        None => format!(
            "cache directory {path} contains a 'pages' entry that larder did not create; use an \
             empty directory"
        ),
    })
}

/// Reads the directory's id, repairing a single flipped bit. Returns `None` if it is missing or
/// corrupt.
fn identity(path: &Path, index: &dyn RecordIndex) -> io::Result<Option<DirectoryId>> {
    let file = path.join("identity");
    let Some(text) = state_file::read(&file)? else { return Ok(None) };
    let parsed = parse_identity(&text);
    // If the index lookup fails, treat the id as not in the index. The error is reported later, by
    // code that requires the index.
    let is_known = |id: &DirectoryId| matches!(index.get(&marker_key(*id)), Ok(Some(_)));
    if parsed.as_ref().is_some_and(is_known) {
        return Ok(parsed);
    }
    let before = state_file::single_bit_flips(&text).filter_map(|before| parse_identity(&before));
    let repaired = before.into_iter().find(is_known);
    if let Some(DirectoryId(id)) = repaired {
        let directory = path.display();
        tracing::warn!(
            %directory,
            "repaired a flipped bit in the identity file of a cache directory"
        );
        state_file::write(&file, &format!("{id:032x}\n"))?;
    } else if parsed.is_none() {
        let directory = path.display();
        tracing::warn!(
            %directory,
            "the identity file of a cache directory is corrupt; starting with an empty cache"
        );
    }
    Ok(repaired.or(parsed))
}

fn parse_identity(text: &str) -> Option<DirectoryId> {
    let digits = text.strip_suffix('\n').filter(|digits| digits.len() == 32)?;
    let are_digits = digits.bytes().all(|c| c.is_ascii_hexdigit());
    are_digits.then(|| u128::from_str_radix(digits, 16).ok().map(DirectoryId))?
}

/// Resets the state to unknown (unless drained), which forces a full reconciliation.
fn reset_state(path: &Path) -> io::Result<()> {
    let state = path.join("state");
    match state_file::read(&state)?.as_deref().map(ShutdownState::parse) {
        None | Some(ShutdownState::Drained) => Ok(()),
        Some(_) => state_file::write(&state, "unknown\n"),
    }
}

/// Checks that the file system supports hole punching, which eviction requires.
fn probe_hole_punching(path: &Path) -> Result<()> {
    let name = path.join("probe");
    let file = File::create(&name).map_err(|error| unusable(path, error))?;
    let punched = punch_hole(path, &file);
    // Ignore errors: the next probe overwrites a leftover file.
    drop(fs::remove_file(&name));
    punched
}

/// Punches a hole into a scratch `file` on the file system of the directory `path`.
pub(super) fn punch_hole(path: &Path, file: &File) -> Result<()> {
    let punched = rustix::io::write(file, &[1]).and_then(|_| {
        let how = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(file, how, 0, crate::page_set::BLOCK)
    });
    punched.map_err(|errno| match errno {
        Errno::OPNOTSUPP | Errno::NOSYS => Error::unsupported(format!(
            "cache directory {} is on a file system that cannot punch holes; use a local ext4, \
             xfs, btrfs or tmpfs",
            path.display()
        )),
        errno => unusable(path, errno.into()),
    })
}

/// Converts an I/O error on a cache directory into an error with a remedy.
pub(super) fn unusable(path: &Path, error: io::Error) -> Error {
    let path = path.display();
    match error.kind() {
        IoErrorKind::PermissionDenied => Error::denied(format!(
            "cache directory {path} is not writable by this user; change its owner or use \
             another directory"
        )),
        IoErrorKind::ReadOnlyFilesystem => Error::denied(format!(
            "cache directory {path} is on a read-only file system; use another directory"
        ))
        .with_source(error),
        IoErrorKind::NotADirectory | IoErrorKind::AlreadyExists => Error::not_a_directory(format!(
            "cache directory {path} is a file, or one of its parents is; specify a directory"
        )),
        IoErrorKind::StorageFull => Error::exhausted(format!(
            "cache directory {path} is on a full file system; free up space"
        )),
        _ => Error::unavailable(format!(
            "cache directory {path} cannot be used; check its disk or use another directory"
        ))
        .with_source(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records of a legacy format cannot be parsed, so the directory's saved byte count is not
    /// trusted.
    #[test]
    fn legacy_format_resets_the_state() {
        let directory = tempfile::tempdir().unwrap();
        let note =
            |name: &str, text: &str| state_file::write(&directory.path().join(name), text).unwrap();
        let read_state = || {
            ShutdownState::parse(
                &state_file::read(&directory.path().join("state")).unwrap().unwrap(),
            )
        };
        for (before, after) in [
            ("dirty 5\n", ShutdownState::Unknown),
            ("clean 5 2\n", ShutdownState::Unknown),
            ("drained\n", ShutdownState::Drained),
        ] {
            note("format", LEGACY_FORMATS[1]);
            note("state", before);
            assert!(
                !check_format(directory.path()).unwrap(),
                "the directory should not count as new"
            );
            assert_eq!(read_state(), after, "{before}");
            assert!(!check_format(directory.path()).unwrap());
            assert_eq!(read_state(), after, "a second check should change nothing");
        }
    }

    #[test]
    fn states_are_parsed_or_unknown() {
        assert_eq!(
            ShutdownState::parse("clean 5 2\n"),
            ShutdownState::Clean { bytes: 5, segments: 2 }
        );
        assert_eq!(ShutdownState::parse("dirty 7\n"), ShutdownState::Dirty { unrecorded: 7 });
        assert_eq!(ShutdownState::parse("drained\n"), ShutdownState::Drained);
        for wrong in ["", "clean", "clean -1 2", "dirty x", "dirty 1 2 3"] {
            assert_eq!(ShutdownState::parse(wrong), ShutdownState::Unknown, "{wrong}");
        }
    }
}
