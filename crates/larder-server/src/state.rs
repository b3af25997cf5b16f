// SPDX-License-Identifier: Apache-2.0
//! The state directory: its lock, this worker's ID, and values that are computed once and
//! persisted.
//!
//! The `lock` file is held for the life of the process, so two servers can never share a state
//! directory. It contains the PID for diagnostics. The directory is private to one user (0700).

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use larder_atomic_file::write_private;
use larder_control::socket_path;
use larder_core::{Clock, Error, Result};
use larder_protocol::member::WorkerId;
use rand::{TryRng, rngs::SysRng};
use rustix::fs::FlockOperation;

/// How long to wait for the lock of a server that may just have been killed.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(1);
/// File that a running server has locked. It contains the server's PID.
const LOCK: &str = "lock";
/// File for the output of a server that has no terminal of its own.
pub(crate) const OUTPUT: &str = "output.log";
/// File that holds the node's ID.
const WORKER_ID: &str = "worker-id";
/// File that records the missing capabilities detected for each store.
pub const STORES: &str = "stores.json";
/// The default cache directory.
pub(crate) const CACHE: &str = "cache";
/// Directory for background job state.
pub(crate) const JOBS: &str = "jobs";
/// Directory where files written through FUSE wait to be uploaded.
pub const STAGING: &str = "staging";
/// Directory for the parts of multipart uploads to stores other than S3.
pub const UPLOADS: &str = "uploads";
/// Journal of the multipart uploads that this process has started at stores.
pub(crate) const UPLOAD_JOURNAL: &str = "uploads-begun";

/// A state directory locked by this process.
#[derive(Debug)]
pub struct StateDirectory {
    directory: PathBuf,
    #[expect(dead_code, reason = "the lock is held as long as the file is open")]
    lock: File,
}

impl StateDirectory {
    /// Creates the directory if needed and locks it.
    ///
    /// Fails with `AlreadyExists` if another process holds the lock; `Denied` or `Invalid` if the
    /// directory is unusable.
    pub fn open(directory: &Path) -> Result<Self> {
        let failed = |error: io::Error| unusable(directory, error);
        create_private(directory)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut lock = options.open(directory.join(LOCK)).map_err(failed)?;
        if !acquire(&lock, directory) {
            let mut owner = String::new();
            let _ = lock.take(32).read_to_string(&mut owner);
            let owner: String = owner.chars().filter(char::is_ascii_digit).collect();
            let owner = if owner.is_empty() { String::new() } else { format!(" (pid {owner})") };
            return Err(Error::already_exists(format!(
                "larder is already running{owner} with the state directory {}; run `larder \
                 stop`, or choose another with --state",
                directory.display()
            )));
        }
        // The PID is only informational, so a full disk must not prevent startup.
        let _ = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        Ok(Self { directory: directory.to_owned(), lock })
    }

    /// Returns the path of `name` inside the state directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the path of the control socket.
    pub(crate) fn socket(&self) -> PathBuf {
        socket_path(&self.directory)
    }

    /// Returns this worker's ID, generating it on first start.
    ///
    /// Fails with `Invalid` if the file exists but does not contain a valid ID.
    pub(crate) fn worker_id(&self) -> Result<WorkerId> {
        if let Some(id) = read_worker_id(&self.directory)? {
            return Ok(id);
        }
        let path = self.path(WORKER_ID);
        let mut bytes = [0; 8];
        random_bytes(&mut bytes)?;
        let id = WorkerId(u64::from_be_bytes(bytes));
        write_private(&path, &format!("{id}\n")).map_err(|error| unusable(&path, error))?;
        Ok(id)
    }

    /// Returns the sizes chosen earlier for cache directories that have no configured size.
    pub(crate) fn load_cache_sizes(&self) -> BTreeMap<PathBuf, u64> {
        let text = fs::read(self.path("cache-sizes.json")).unwrap_or_default();
        // If the file is corrupt, the sizes are simply computed again.
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Persists the sizes chosen for cache directories.
    ///
    /// Fails with `Invalid` if the file cannot be written.
    pub(crate) fn save_cache_sizes(&self, sizes: &BTreeMap<PathBuf, u64>) -> Result<()> {
        let path = self.path("cache-sizes.json");
        let failed = |error: io::Error| unusable(&path, error);
        let text = serde_json::to_string(sizes).map_err(|error| failed(error.into()))?;
        write_private(&path, &text).map_err(failed)
    }
}

/// Returns the PID of the server that has locked a state directory, on whichever machine.
pub fn lock_holder(directory: &Path) -> Option<u32> {
    let lock = File::open(directory.join(LOCK)).ok()?;
    rustix::fs::flock(&lock, FlockOperation::NonBlockingLockShared).err()?;
    io::read_to_string(lock).ok()?.trim().parse().ok()
}

/// Creates a state directory and its parents, which only this user can access.
pub(crate) fn create_private(directory: &Path) -> Result<()> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.map_err(|error| unusable(directory, error))
}

/// Checks that a state directory could be opened once its lock is free, and returns the worker's ID
/// if it has one.
///
/// # Errors
/// As [`StateDirectory::open`] and [`StateDirectory::worker_id`].
pub(crate) fn check_state(directory: &Path) -> Result<Option<WorkerId>> {
    let lock = OpenOptions::new().write(true).open(directory.join(LOCK));
    lock.map_err(|error| unusable(directory, error))?;
    read_worker_id(directory)
}

fn read_worker_id(directory: &Path) -> Result<Option<WorkerId>> {
    let path = directory.join(WORKER_ID);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| unusable(&path, error))?,
    };
    let id = u64::from_str_radix(text.trim(), 16).map_err(|_| {
        Error::invalid(format!(
            "{} is corrupt: expected 16 hexadecimal digits; remove it to generate a new worker ID",
            path.display()
        ))
    })?;
    Ok(Some(WorkerId(id)))
}

/// Takes the lock. If a keeper is there, waits briefly for a killed server to finish exiting.
fn acquire(lock: &File, directory: &Path) -> bool {
    let clock = Clock::system();
    while rustix::fs::flock(lock, FlockOperation::NonBlockingLockExclusive).is_err() {
        if clock.elapsed() > LOCK_WAIT_MAX || !directory.join(larder_keeper::SOCKET).exists() {
            return false;
        }
        thread::park_timeout(Duration::from_millis(5));
    }
    true
}

/// Fills `bytes` from the operating system's random number generator.
pub(crate) fn random_bytes(bytes: &mut [u8]) -> Result<()> {
    SysRng.try_fill_bytes(bytes).map_err(|error| {
        Error::internal("failed to get random bytes from the operating system").with_source(error)
    })
}

/// Builds the error for an unusable state directory, or a file in it.
pub(crate) fn unusable(path: &Path, error: io::Error) -> Error {
    let path = path.display();
    match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            Error::denied(format!(
                "cannot write to the state directory at {path}; change its owner or choose \
                 another with --state"
            ))
            .with_source(error)
        }
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => Error::invalid(format!(
            "the state directory {path}, or one of its parents, is a file; choose a directory \
             with --state"
        )),
        _ => Error::invalid(format!(
            "cannot use the state directory at {path}; choose another with --state"
        ))
        .with_source(error),
    }
}
