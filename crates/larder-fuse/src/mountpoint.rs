// SPDX-License-Identifier: Apache-2.0
//! Validates the mount point, removes dead mounts from it, and unmounts.
//!
//! A dead Larder mount, whose process was killed, is unmounted. Any other mount is left alone and
//! reported, except the trigger of an automounter, which is there to be mounted on.
//!
//! `/proc/self/mountinfo` is read before the directory is accessed, because a system call on a
//! mount fails if its server has exited, and never returns if the server hangs. To test the server,
//! this module uses statfs(2), the only call that reliably reaches it. The kernel serves stat(2)
//! from its cache for a while.

use std::{
    ffi::OsStr,
    fs, io,
    os::unix::ffi::OsStrExt,
    path::{self, Path, PathBuf},
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use larder_core::{Error, Result};
use rustix::{
    fs::{IFlags, ioctl_getflags, ioctl_setflags, statfs},
    io::Errno,
    mount::{UnmountFlags, unmount},
};

pub(crate) use crate::mountinfo::{MountLine, mounted_at};

/// The file system subtype of Larder's mounts.
pub(crate) const SUBTYPE: &str = "larder";
/// The name of the marker file that `mark` creates in a mount point directory.
pub const MARK: &str = "LARDER-IS-NOT-MOUNTED";
/// How long to wait for an existing mount to respond.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(5);
/// Maximum number of stacked dead mounts to remove.
const DEAD_MOUNTS_MAX: usize = 16;

/// How to unmount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnmountMode {
    /// Only if the mount is not in use.
    IfIdle,
    /// Detach immediately; the mount is destroyed when its last user is done.
    Lazily,
}

/// Checks that `directory` can be used as a mount point, removes dead Larder mounts from it, and
/// returns its absolute path.
///
/// Fails if the directory cannot be used. The message gives the cause and the remedy.
pub(crate) fn prepare(directory: &Path) -> Result<PathBuf> {
    check_fuse()?;
    let absolute = absolute(directory)?;
    for _ in 0..DEAD_MOUNTS_MAX {
        let Some(line) = mounted_at(&absolute)? else { return check_directory(&absolute) };
        if line.kind == "autofs" {
            return Ok(absolute);
        }
        remove_dead(&absolute, &line)?;
    }
    Err(Error::unavailable(format!(
        "more than {DEAD_MOUNTS_MAX} dead mounts are stacked on {}; unmount them with `umount -l`",
        absolute.display()
    )))
}

/// Creates an immutable mount point, which not even root can write to while nothing is mounted on
/// it.
///
/// Fails if the directory cannot be used as a mount point or made immutable.
pub fn mark(directory: &Path) -> Result<()> {
    // Ignore errors: creation fails on a dead mount, which `prepare` removes, and `prepare` reports
    // any other problem.
    let _ = fs::create_dir_all(directory);
    let point = prepare(directory)?;
    let marked = || -> io::Result<()> {
        if !point.join(MARK).exists() {
            fs::write(point.join(MARK), "")?;
        }
        let open = fs::File::open(&point)?;
        Ok(ioctl_setflags(&open, ioctl_getflags(&open)? | IFlags::IMMUTABLE)?)
    };
    marked().map_err(|error| {
        let shown = point.display();
        Error::invalid(format!(
            "cannot mark {shown} as immutable; this requires root, and ext4, XFS or btrfs"
        ))
        .with_source(error)
    })
}

/// Returns whether Larder is mounted at `directory`, alive or not. Never accesses the mount.
pub fn is_mounted(directory: &Path) -> bool {
    mount_device(directory).is_some()
}

/// Returns the device number of the Larder mount at `directory`. Never accesses the mount.
pub fn mount_device(directory: &Path) -> Option<u64> {
    let line = absolute(directory).and_then(|point| mounted_at(&point)).ok()??;
    line.device_number().filter(|_| line.is_larder())
}

/// Returns the name that `df` shows for the Larder mount at `directory`. Never accesses the mount.
pub fn mount_source(directory: &Path) -> Option<String> {
    let line = absolute(directory).and_then(|point| mounted_at(&point)).ok()??;
    line.is_larder().then_some(line.source)
}

/// Unmounts the mount at `point`.
pub(crate) fn detach(point: &Path, how: UnmountMode) -> io::Result<()> {
    let flags = match how {
        UnmountMode::IfIdle => UnmountFlags::NOFOLLOW,
        UnmountMode::Lazily => UnmountFlags::NOFOLLOW | UnmountFlags::DETACH,
    };
    match unmount(point, flags) {
        Ok(()) => Ok(()),
        // Only root can unmount directly; other users must go through fusermount3.
        Err(Errno::PERM) => detach_with_fusermount(point, how),
        Err(error) => Err(error.into()),
    }
}

fn detach_with_fusermount(point: &Path, how: UnmountMode) -> io::Result<()> {
    let mut command = Command::new("fusermount3");
    command.arg(match how {
        UnmountMode::IfIdle => "-u",
        UnmountMode::Lazily => "-uz",
    });
    let command = command.arg("--").arg(point).stdin(Stdio::null());
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::new(io::ErrorKind::ResourceBusy, stderr.trim().to_owned()))
}

/// Checks that FUSE is available on this machine.
fn check_fuse() -> Result<()> {
    if !Path::new("/dev/fuse").exists() {
        return Err(Error::unsupported(
            "/dev/fuse does not exist; load the module with `modprobe fuse`, or start the \
             container with `--device /dev/fuse --cap-add SYS_ADMIN`",
        ));
    }
    let root = rustix::process::geteuid().is_root();
    let path = std::env::var_os("PATH").unwrap_or_default();
    if !root && !std::env::split_paths(&path).any(|dir| dir.join("fusermount3").exists()) {
        return Err(Error::unsupported(
            "fusermount3 is not installed, and only root can mount without it; install it with \
             `apt install fuse3`",
        ));
    }
    Ok(())
}

/// Returns the absolute path with symlinks resolved. The last component is not accessed if it is a
/// mount point, because that fails for a dead mount.
pub fn absolute(directory: &Path) -> Result<PathBuf> {
    let shown = directory.display();
    let describe = |error: io::Error| explain(directory, error);
    let absolute = path::absolute(directory).map_err(describe)?;
    let (Some(parent), Some(name)) = (absolute.parent(), absolute.file_name()) else {
        return Err(Error::invalid(format!(
            "cannot use {shown} as a mount point; specify a directory"
        )));
    };
    let candidate = parent.canonicalize().map_err(describe)?.join(name);
    if mounted_at(&candidate)?.is_some() {
        return Ok(candidate);
    }
    // A link may lead to a mount, so follow it without accessing its target.
    if let Ok(target) = fs::read_link(&candidate)
        && let (Some(parent), Some(name)) = (target.parent(), target.file_name())
        && let Ok(parent) = candidate.with_file_name(".").join(parent).canonicalize()
        && mounted_at(&parent.join(name))?.is_some()
    {
        return Ok(parent.join(name));
    }
    candidate.canonicalize().map_err(describe)
}

fn explain(directory: &Path, error: io::Error) -> Error {
    let shown = directory.display();
    match error.kind() {
        io::ErrorKind::NotFound => Error::not_found(format!(
            "the mount point {shown} does not exist; create the directory first"
        )),
        io::ErrorKind::PermissionDenied => {
            Error::denied(format!("no permission to use {shown} as a mount point"))
        }
        _ => Error::invalid(format!("cannot use {shown} as a mount point")).with_source(error),
    }
}

/// Unmounts a dead Larder mount. Returns an error for any other mount.
fn remove_dead(point: &Path, line: &MountLine) -> Result<()> {
    let shown = point.display();
    let kind = &line.kind;
    match probe(point) {
        MountProbe::Alive => Err(Error::already_exists(format!(
            "{shown} is already a mount point ({kind}); unmount it with `umount {shown}` or \
             choose another directory"
        ))),
        MountProbe::Unresponsive => Err(Error::unavailable(format!(
            "the mount at {shown} ({kind}) is not responding; unmount it with `umount -l \
             {shown}` or choose another directory"
        ))),
        MountProbe::Dead if line.is_larder() => {
            tracing::info!(
                mountpoint = %shown,
                "removing a dead mount left by a previous Larder process"
            );
            detach(point, UnmountMode::Lazily).map_err(|error| {
                Error::denied(format!(
                    "cannot remove the dead mount at {shown}; unmount it with `umount -l {shown}`"
                ))
                .with_source(error)
            })
        }
        MountProbe::Dead => Err(Error::already_exists(format!(
            "there is a dead mount ({kind}) at {shown}; unmount it with `fusermount3 -uz \
             {shown}` or choose another directory"
        ))),
    }
}

/// Returns whether the connection of the mount at `point` has ended. Accesses the mount.
pub(crate) fn is_dead(point: &Path) -> bool {
    probe(point) == MountProbe::Dead
}

/// The state of a mount's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MountProbe {
    Alive,
    Dead,
    Unresponsive,
}

fn probe(point: &Path) -> MountProbe {
    let (sender, receiver) = mpsc::channel();
    let point = point.to_owned();
    // Probe on a separate thread. If the mount hangs, the thread hangs too and is abandoned.
    let spawned = thread::Builder::new().name("larder-probe".into()).spawn(move || {
        let _ = sender.send(statfs(&point));
    });
    if spawned.is_err() {
        return MountProbe::Unresponsive;
    }
    match receiver.recv_timeout(PROBE_WAIT_MAX) {
        Ok(Err(Errno::NOTCONN)) => MountProbe::Dead,
        Ok(_) => MountProbe::Alive,
        Err(_) => MountProbe::Unresponsive,
    }
}

fn check_directory(point: &Path) -> Result<PathBuf> {
    let shown = point.display();
    let describe = |error: io::Error| explain(point, error);
    if !fs::metadata(point).map_err(describe)?.is_dir() {
        return Err(Error::not_a_directory(format!(
            "the mount point {shown} is not a directory; choose an empty directory"
        )));
    }
    if fs::read_dir(point)
        .map_err(describe)?
        .any(|it| !it.is_ok_and(|it| crate::is_placeholder(&it)))
    {
        return Err(Error::not_empty(format!(
            "the mount point {shown} is not empty, and mounting would hide its contents; choose \
             an empty directory"
        )));
    }
    Ok(point.to_owned())
}

/// Returns the sysfs file that holds a mount's read-ahead size.
pub(crate) fn read_ahead_file(device: &str) -> PathBuf {
    let name: &OsStr = OsStr::from_bytes(device.as_bytes());
    Path::new("/sys/class/bdi").join(name).join("read_ahead_kb")
}
