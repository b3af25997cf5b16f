// SPDX-License-Identifier: Apache-2.0
//! The FUSE device: the connection to the kernel, and the mount that creates it.
//!
//! Larder mounts by itself, because a mount made by the FUSE library ends with its session.

use std::{
    ffi::CString,
    fs::File,
    io::{self, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
    process::Command,
};

use larder_core::{Error, Result};
use larder_staging::journal_field;
use rustix::{
    ioctl::{Opcode, Setter, ioctl, opcode},
    mount::{MountFlags, mount, mount_remount},
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg},
    process::{getgid, getuid},
};

use crate::{View, mountpoint::SUBTYPE};

/// `FUSE_DEV_IOC_BACKING_CLOSE` in the kernel's `linux/fuse.h`.
const BACKING_CLOSE: Opcode = opcode::write::<u32>(229, 2);
/// The kernel rejects a smaller buffer than 8 KiB, however small the request is.
const INIT_BUFFER_BYTES: usize = 64 << 10;

/// The options that a mount is made with. Only `is_writable` can change later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MountOptions {
    pub(crate) is_writable: bool,
    /// Whether the kernel checks mode bits.
    pub(crate) default_permissions: bool,
    pub(crate) allow_other: bool,
    /// The user that Larder runs as.
    pub(crate) owner: u32,
}

journal_field!(struct MountOptions { is_writable, default_permissions, allow_other, owner });

impl MountOptions {
    /// Returns the options that the FUSE driver itself interprets.
    fn for_driver(self) -> String {
        let permissions = if self.default_permissions { ",default_permissions" } else { "" };
        let others = if self.allow_other { ",allow_other" } else { "" };
        format!("subtype={SUBTYPE}{permissions}{others}")
    }

    /// Returns the options in the notation of mount(8).
    pub(crate) fn to_text(self) -> String {
        let access = if self.is_writable { "rw" } else { "ro" };
        format!("{access},nosuid,nodev,{}", self.for_driver())
    }
}

/// An open `/dev/fuse` that belongs to a mount.
#[derive(Debug)]
pub(crate) struct Device(pub(crate) OwnedFd);

impl Device {
    /// Mounts on `point`, directly if this process may, and otherwise through fusermount3.
    pub(crate) fn mount(point: &Path, options: MountOptions, view: &View) -> Result<Self> {
        let mounted = match mount_directly(point, options, view) {
            Err(denied) if denied.kind() == io::ErrorKind::PermissionDenied => {
                mount_with_fusermount(point, options, view).map_err(|error| match error.kind() {
                    io::ErrorKind::NotFound => denied,
                    _ => error,
                })
            }
            mounted => mounted,
        };
        mounted.map(Self).map_err(|error| mount_error(point, error))
    }

    /// Reads the first request of a new mount, `FUSE_INIT`.
    pub(crate) fn read_init(&self) -> io::Result<Vec<u8>> {
        let mut request = vec![0; INIT_BUFFER_BYTES];
        let length = rustix::io::retry_on_intr(|| rustix::io::read(self, &mut request[..]))?;
        request.truncate(length);
        Ok(request)
    }

    /// Returns `false` once the file system is unmounted or its connection aborted.
    pub(crate) fn is_connected(&self) -> bool {
        let mut polled = libc::pollfd { fd: self.0.as_raw_fd(), events: 0, revents: 0 };
        #[expect(unsafe_code, reason = "rustix is built without its poll(2) wrapper")]
        // SAFETY: the pointer refers to one valid `pollfd`.
        let with_errors = unsafe { libc::poll(&raw mut polled, 1, 0) };
        with_errors <= 0
    }

    /// Unregisters a passthrough backing file. Files that are open keep using it.
    pub(crate) fn close_backing(&self, id: u32) -> io::Result<()> {
        #[expect(unsafe_code, reason = "the FUSE library closes only the ids that it opened")]
        // SAFETY: this ioctl reads one `u32`.
        let closed = unsafe { ioctl(self, Setter::<BACKING_CLOSE, u32>::new(id)) };
        Ok(closed?)
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn mount_directly(point: &Path, options: MountOptions, view: &View) -> io::Result<OwnedFd> {
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let fd = device.as_raw_fd();
    let user = getuid().as_raw();
    let group = getgid().as_raw();
    let driver = options.for_driver();
    let data = format!("fd={fd},rootmode=40000,user_id={user},group_id={group},{driver}");
    let mut flags = MountFlags::NOSUID | MountFlags::NODEV;
    flags.set(MountFlags::RDONLY, !options.is_writable);
    flags.set(MountFlags::NOEXEC, view.is_noexec);
    mount(view.source(), point, "fuse", flags, CString::new(data)?.as_c_str())?;
    Ok(device.into())
}

/// Makes the mount at `point` writable. This needs privilege, and fusermount3 does not offer it.
pub(crate) fn remount_writable(point: &Path) -> io::Result<()> {
    let mut flags = MountFlags::NOSUID | MountFlags::NODEV;
    let is_noexec =
        crate::mountinfo::mounted_at(point).ok().flatten().is_some_and(|it| it.is_noexec);
    flags.set(MountFlags::NOEXEC, is_noexec);
    Ok(mount_remount(point, flags, "")?)
}

/// Runs fusermount3, which sends the device over the socket that `_FUSE_COMMFD` names.
fn mount_with_fusermount(point: &Path, options: MountOptions, view: &View) -> io::Result<OwnedFd> {
    let (ours, theirs) = UnixStream::pair()?;
    let source = view.source().replace('\\', r"\\").replace(',', r"\,");
    let noexec = if view.is_noexec { ",noexec" } else { "" };
    let options = format!("{}{noexec},fsname={source}", options.to_text());
    let mut command = Command::new("fusermount3");
    command.args(["-o", &options, "--"]).arg(point);
    let output = command.env("_FUSE_COMMFD", "0").stdin(OwnedFd::from(theirs)).output()?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    // If this fails, the program's output says why there is no descriptor.
    let _ = recvmsg(&ours, &mut [IoSliceMut::new(&mut [0])], &mut control, flags);
    let device = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    device.ok_or_else(|| io::Error::other(String::from_utf8_lossy(&output.stderr)))
}

fn mount_error(mountpoint: &Path, error: io::Error) -> Error {
    let shown = mountpoint.display();
    // The error contains the output of fusermount3, including its trailing newline.
    let message = error.to_string().trim().to_owned();
    let error = io::Error::new(error.kind(), message.clone());
    if message.contains("user_allow_other") {
        return Error::denied(
            "allow_other requires the line `user_allow_other` in /etc/fuse.conf; add it as root, \
             or disable allow_other",
        );
    }
    if error.kind() == io::ErrorKind::PermissionDenied || message.contains("ermission") {
        return Error::denied(format!(
            "no permission to mount at {shown}; you must own the directory and have access to \
             /dev/fuse, or run as root"
        ))
        .with_source(error);
    }
    Error::unavailable(format!("failed to mount at {shown}")).with_source(error)
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn fusermount_output_is_reported_on_one_line() {
        let message = "fusermount3: mounting over filesystem type 0x1 is forbidden\n";
        let error = mount_error(Path::new("/mnt/x"), io::Error::other(message));
        assert_eq!(error.source().map(ToString::to_string).as_deref(), Some(message.trim_end()));
        let denied = mount_error(Path::new("/mnt/x"), io::Error::other("Permission denied\n"));
        assert!(!denied.source().unwrap().to_string().contains('\n'));
    }
}
