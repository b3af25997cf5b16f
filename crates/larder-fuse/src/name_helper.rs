// SPDX-License-Identifier: Apache-2.0
//! Makes a kernel without `FUSE_NOTIFY_PRUNE` drop cached names, through a short-lived process.
//!
//! - A `stat` of a name that has changed gets `ESTALE`, and the kernel looks that name up again.
//! - Reconfiguring a file system, even without any change, drops all names that are not in use.
//!
//! Both can wait for an answer from the server. A thread of the server that did so would keep it
//! from ending when it is killed. The helper has no descriptor of the FUSE device, so for the
//! kernel it is a program like any other.

use std::{
    ffi::OsStr,
    io::{self, Read, Write},
    mem,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use rustix::{
    fs::CWD,
    mount::{FsPickFlags, fsconfig_reconfigure, fspick},
};

use crate::{mountpoint::is_mounted, settings::NameHelperCommand};

/// The pause between two runs, which bounds their share of a core.
const PAUSE: Duration = Duration::from_millis(200);
/// The names of one run. Each may cost a request to the store, so more are dropped all at once.
const NAMES_MAX: usize = 256;

/// Runs the helper for one mount.
#[derive(Debug)]
pub(crate) struct NameHelper {
    revalidations: Arc<Queue>,
    /// Does not wait behind a `stat` whose store is slow. `None` without the right to reconfigure.
    prunes: Option<Arc<Queue>>,
}

/// The input of the next run: paths that end with NUL. The empty path stands for all names.
#[derive(Debug)]
struct Queue {
    command: NameHelperCommand,
    mountpoint: PathBuf,
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    paths: Vec<PathBuf>,
    has_thread: bool,
}

impl NameHelper {
    pub(crate) fn new(command: NameHelperCommand, mountpoint: &Path) -> Self {
        let queue = || {
            Arc::new(Queue { command, mountpoint: mountpoint.to_owned(), state: Mutex::default() })
        };
        Self { revalidations: queue(), prunes: may_prune_all().then(queue) }
    }

    pub(crate) fn revalidate(&self, paths: Vec<PathBuf>) {
        if !self.revalidations.push(paths, NAMES_MAX) {
            self.prune_all();
        }
    }

    pub(crate) fn prune_all(&self) {
        if let Some(prunes) = &self.prunes {
            prunes.push(vec![PathBuf::new()], 1);
        }
    }
}

impl Queue {
    /// Adds as many `paths` as fit within `limit`, and returns whether all did.
    fn push(self: &Arc<Self>, mut paths: Vec<PathBuf>, limit: usize) -> bool {
        let mut state = self.state.lock();
        state.paths.append(&mut paths);
        let has_room = state.paths.len() <= limit;
        state.paths.truncate(limit);
        if !state.has_thread && !state.paths.is_empty() {
            let this = Arc::clone(self);
            let thread = thread::Builder::new().name("larder-names".to_owned());
            state.has_thread = thread.spawn(move || this.drain()).is_ok();
        }
        has_room
    }

    fn drain(&self) {
        while let Some(paths) = self.take() {
            if let Err(error) = self.run(&paths) {
                tracing::warn!(%error, "failed to drop names that the kernel has cached");
            }
            thread::park_timeout(PAUSE);
        }
    }

    fn take(&self) -> Option<Vec<PathBuf>> {
        let mut state = self.state.lock();
        state.has_thread = !state.paths.is_empty();
        state.has_thread.then(|| mem::take(&mut state.paths))
    }

    fn run(&self, paths: &[PathBuf]) -> io::Result<()> {
        let NameHelperCommand(subcommand) = self.command;
        let mut command = Command::new("/proc/self/exe");
        command.arg(subcommand).arg(&self.mountpoint);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let input = paths.iter().flat_map(|it| it.as_os_str().as_bytes().iter().chain(b"\0"));
        let input = Vec::from_iter(input.copied());
        let written = child.stdin.take().map_or(Ok(()), |mut it| it.write_all(&input));
        let output = child.wait_with_output()?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("{}: {}", output.status, message.trim())));
        }
        written
    }
}

/// Returns whether this process may reconfigure file systems, which takes `CAP_SYS_ADMIN`.
pub fn may_prune_all() -> bool {
    fspick(CWD, "/", FsPickFlags::FSPICK_CLOEXEC).is_ok()
}

/// Does the helper's work on the paths in `input`.
///
/// Fails if `input` cannot be read, or the mount cannot be reconfigured.
pub fn drop_names(mountpoint: &Path, mut input: impl Read) -> io::Result<()> {
    let mut paths = Vec::new();
    input.read_to_end(&mut paths)?;
    if !is_mounted(mountpoint) {
        return Ok(());
    }
    for path in paths.split_inclusive(|it| *it == 0).filter_map(|it| it.strip_suffix(b"\0")) {
        if path.is_empty() {
            fsconfig_reconfigure(fspick(CWD, mountpoint, FsPickFlags::FSPICK_CLOEXEC)?)?;
        } else {
            // The name is dropped whatever the call returns.
            let _ = mountpoint.join(OsStr::from_bytes(path)).symlink_metadata();
        }
    }
    Ok(())
}
