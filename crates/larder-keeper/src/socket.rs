// SPDX-License-Identifier: Apache-2.0
//! The keeper's socket and protocol.
//!
//! Each message is one `SOCK_SEQPACKET` packet of JSON, with descriptors attached by `SCM_RIGHTS`.
//! The keeper greets each connection with `Holding`, and answers each request with `Done`.
//!
//! A keeper outlives upgrades of the server, so releases must understand each other. Unknown fields
//! are ignored, and only an incompatible change raises [`VERSION`].

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::fs::PermissionsExt,
    },
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::{
    io::{Errno, retry_on_intr},
    net::{
        self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags,
        SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags,
        SocketType,
        sockopt::{Timeout, set_socket_timeout},
    },
};
use serde::{Deserialize, Serialize};

use crate::Holdings;

/// The name of the socket in the state directory.
pub const SOCKET: &str = "keeper.sock";
/// The version of the protocol.
const VERSION: u32 = 1;
/// Maximum size of a message. It has room for a mount point of `PATH_MAX` bytes, and the name of
/// each descriptor.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of descriptors in a message: the kernel's `SCM_MAX_FD`.
const DESCRIPTORS_MAX: usize = 253;
/// How long either side waits for the other.
pub(crate) const REPLY_WAIT_MAX: Duration = Duration::from_secs(5);

/// A message, without the holdings that accompany it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum Message {
    /// The keeper's greeting, with all that it holds.
    Holding { pid: u32, is_transient: bool },
    /// Replaces the keeper's holdings. If the sender is serving them, the keeper's deadline is
    /// suspended until the sender disconnects.
    Hold { is_serving: bool },
    /// Tells the keeper to close all descriptors.
    Release,
    /// Tells a CSI node plugin to close all descriptors and to let the sender be the keeper.
    Yield,
    /// The keeper has carried out a request.
    Done,
}

#[derive(Serialize, Deserialize)]
struct Packet {
    version: u32,
    message: Message,
    /// The names of the attached descriptors, in order.
    names: Vec<String>,
    mountpoint: Option<OsString>,
    keep_for_ms: u64,
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

/// The open state directory. Its files are reached through the descriptor, so that neither the
/// working directory nor the length limit of socket paths matters.
#[derive(Debug)]
pub(crate) struct SocketDirectory(File);

/// A connection between a keeper and a server.
#[derive(Debug)]
pub(crate) struct Connection(OwnedFd);

impl SocketDirectory {
    pub(crate) fn open(state: &Path) -> io::Result<Self> {
        File::open(state).map(Self)
    }

    /// Returns a path to the file `name`, valid in this process.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{name}", self.0.as_raw_fd()).into()
    }

    /// Creates the listening socket in place of any other. The caller must hold the keeper's lock.
    pub(crate) fn listen(&self) -> io::Result<OwnedFd> {
        let path = self.path(SOCKET);
        let listener = socket(SocketFlags::NONBLOCK)?;
        let _ = fs::remove_file(&path);
        net::bind(&listener, &SocketAddrUnix::new(&path)?)?;
        // Nobody can connect before `listen`.
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        net::listen(&listener, 16)?;
        Ok(listener)
    }

    /// Connects to the keeper, or returns `None` if none is listening.
    pub(crate) fn connect(&self) -> io::Result<Option<Connection>> {
        let connection = Connection::new(socket(SocketFlags::empty())?)?;
        let address = SocketAddrUnix::new(self.path(SOCKET))?;
        match retry_on_intr(|| net::connect(&connection, &address)) {
            Ok(()) => Ok(Some(connection)),
            Err(Errno::NOENT | Errno::CONNREFUSED) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

fn socket(flags: SocketFlags) -> io::Result<OwnedFd> {
    let flags = flags | SocketFlags::CLOEXEC;
    Ok(net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?)
}

impl Connection {
    pub(crate) fn accept(listener: &OwnedFd) -> io::Result<Self> {
        Self::new(net::accept_with(listener, SocketFlags::CLOEXEC)?)
    }

    fn new(socket: OwnedFd) -> io::Result<Self> {
        set_socket_timeout(&socket, Timeout::Recv, Some(REPLY_WAIT_MAX))?;
        set_socket_timeout(&socket, Timeout::Send, Some(REPLY_WAIT_MAX))?;
        Ok(Self(socket))
    }

    /// Sends a request and waits until the keeper has carried it out.
    pub(crate) fn request(&self, message: Message, holdings: &Holdings) -> io::Result<()> {
        self.send(message, holdings)?;
        let (reply, _) = self.receive()?;
        match reply {
            Message::Done => Ok(()),
            other => Err(io::Error::other(format!("unexpected reply {other:?}"))),
        }
    }

    pub(crate) fn send(&self, message: Message, holdings: &Holdings) -> io::Result<()> {
        let text = serde_json::to_vec(&Packet {
            version: VERSION,
            message,
            names: holdings.descriptors.keys().cloned().collect(),
            mountpoint: holdings.mountpoint.clone().map(PathBuf::into_os_string),
            keep_for_ms: holdings.keep_for.as_millis().try_into().unwrap_or(u64::MAX),
        })?;
        let descriptors: Vec<_> = holdings.descriptors.values().map(AsFd::as_fd).collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(&descriptors)) {
            return Err(io::Error::other("too many descriptors"));
        }
        let data = [IoSlice::new(&text)];
        retry_on_intr(|| net::sendmsg(self, &data, &mut control, SendFlags::NOSIGNAL))?;
        Ok(())
    }

    /// Waits for the next message.
    ///
    /// Fails with `ConnectionReset` if the other side has disconnected.
    pub(crate) fn receive(&self) -> io::Result<(Message, Holdings)> {
        let mut text = vec![0; MESSAGE_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = retry_on_intr(|| {
            let data = &mut [IoSliceMut::new(&mut text)];
            net::recvmsg(self, data, &mut control, RecvFlags::CMSG_CLOEXEC)
        });
        let text = match received {
            Ok(received) if received.bytes == 0 => return Err(Errno::CONNRESET.into()),
            Ok(received) => &text[..received.bytes],
            Err(Errno::AGAIN) => return Err(io::ErrorKind::TimedOut.into()),
            Err(error) => return Err(error.into()),
        };
        let mut descriptors = Vec::new();
        for attached in control.drain() {
            if let RecvAncillaryMessage::ScmRights(attached) = attached {
                descriptors.extend(attached);
            }
        }
        let Versioned { version } = serde_json::from_slice(text)?;
        if version != VERSION {
            return Err(io::Error::other(format!(
                "it uses protocol version {version}, and this release uses {VERSION}"
            )));
        }
        let packet: Packet = serde_json::from_slice(text)?;
        if packet.names.len() != descriptors.len() {
            return Err(io::Error::other("descriptors were lost in transit"));
        }
        let holdings = Holdings {
            descriptors: packet.names.into_iter().zip(descriptors).collect(),
            mountpoint: packet.mountpoint.map(PathBuf::from),
            keep_for: Duration::from_millis(packet.keep_for_ms),
        };
        Ok((packet.message, holdings))
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
