// SPDX-License-Identifier: Apache-2.0
//! `larder keep`: the keeper's process. It has one thread and no async runtime.
//!
//! While no server is serving, programs on the mount wait, and some cannot even be killed. The
//! keeper therefore closes everything after a deadline, and as soon as the mount is unmounted.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use larder_core::{Clock, Error, Result};

use crate::{
    Holdings,
    abort::{abort_mount, is_peer_exiting},
    poll::wait_until_readable,
    relaunch::Relauncher,
    socket::{Connection, Message, REPLY_WAIT_MAX, SOCKET, SocketDirectory},
};

/// The file that the keeper locks. It contains the keeper's PID.
pub(crate) const LOCK: &str = "keeper.lock";
/// Maximum number of connections. A server has one.
const CONNECTIONS_MAX: usize = 8;
/// Interval between checks of the deadline and the mount while no server is serving.
const ORPHANED_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between checks that the socket still exists.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between attempts to take the lock.
const LOCK_INTERVAL: Duration = Duration::from_millis(5);

/// Who runs a keeper. This decides which running keeper it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The server started it. It replaces none.
    Transient,
    /// `larder keep`, which replaces a transient keeper.
    Separate,
    /// A new CSI node plugin, which replaces a transient keeper or another plugin.
    Plugin,
    /// A plugin that was replaced. It replaces a transient keeper.
    Standby,
}

/// The keeper of a state directory.
pub struct Keeper {
    state: PathBuf,
    directory: SocketDirectory,
    listener: OwnedFd,
    /// The inode of the socket file.
    socket_inode: u64,
    role: Role,
    clients: Vec<Client>,
    holdings: Holdings,
    /// The mount's device number, if the mount was seen in this mount namespace. Its absence then
    /// means an unmount.
    seen_mount: Option<u64>,
    /// The mount point of the last mount that was held.
    pub(crate) last_mountpoint: Option<PathBuf>,
    clock: Clock,
    /// When a server was last serving, or else when the keeper started.
    last_served: Duration,
    /// Whether any server has sent a request or disconnected.
    was_used: bool,
    /// Whether another plugin has taken over.
    pub(crate) has_yielded: bool,
    relauncher: Relauncher,
    _lock: File,
}

struct Client {
    connection: Connection,
    is_serving: bool,
}

/// Describes why the keeper of `state` cannot run.
fn failure(state: &Path, error: &io::Error) -> Error {
    let shown = state.display();
    match error.kind() {
        io::ErrorKind::AlreadyExists => Error::already_exists(format!(
            "a keeper is already running with the state directory {shown}; stop it first"
        )),
        _ => Error::internal(format!("cannot run a keeper in {shown}: {error}")),
    }
}

/// Takes the keeper's lock. Returns the holdings of the keeper that this one replaces, if any.
fn lock(directory: &SocketDirectory, role: Role) -> io::Result<(File, Holdings)> {
    let mut options = OpenOptions::new();
    let mut lock = options.write(true).create(true).mode(0o600).open(directory.path(LOCK))?;
    let clock = Clock::system();
    let mut inherited = Holdings::default();
    while lock.try_lock().is_err() {
        if clock.elapsed() > REPLY_WAIT_MAX {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        // If the owner of the lock does not answer, it is starting or exiting.
        if let Some(other) = directory.connect()?
            && let Ok((Message::Holding { is_transient, .. }, holdings)) = other.receive()
        {
            let request = match (role, is_transient) {
                (Role::Transient, _) | (Role::Separate | Role::Standby, false) => {
                    return Err(io::ErrorKind::AlreadyExists.into());
                }
                (_, true) => Message::Release,
                (Role::Plugin, false) => Message::Yield,
            };
            if !holdings.descriptors.is_empty() {
                inherited = holdings;
            }
            let _ = other.request(request, &Holdings::default());
        }
        thread::park_timeout(LOCK_INTERVAL);
    }
    // The PID is only informational, so a full disk must not prevent startup.
    let _ = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
    Ok((lock, inherited))
}

impl Keeper {
    /// Becomes the keeper of `state`.
    ///
    /// Fails with `AlreadyExists` if `state` has a keeper already, and a keeper with this `role`
    /// does not replace it.
    pub fn start(state: &Path, role: Role) -> Result<Self> {
        Self::open(state, role).map_err(|error| failure(state, &error))
    }

    /// Keeps until `stop` is set, or until a transient keeper has nothing to hold.
    pub fn run(mut self, stop: &AtomicBool) -> Result<()> {
        while !stop.load(Ordering::Relaxed) && !self.is_finished() {
            self.step()?;
        }
        self.close();
        Ok(())
    }

    fn open(state: &Path, role: Role) -> io::Result<Self> {
        if role != Role::Transient {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(state)?;
        }
        let directory = SocketDirectory::open(state)?;
        let (lock, holdings) = lock(&directory, role)?;
        let listener = directory.listen()?;
        let clock = Clock::system();
        let mut keeper = Self {
            state: state.to_owned(),
            socket_inode: fs::metadata(directory.path(SOCKET))?.ino(),
            directory,
            listener,
            role,
            clients: Vec::new(),
            holdings: Holdings::default(),
            seen_mount: None,
            last_mountpoint: None,
            last_served: clock.elapsed(),
            clock,
            was_used: false,
            has_yielded: false,
            relauncher: Relauncher::default(),
            _lock: lock,
        };
        keeper.hold(holdings);
        Ok(keeper)
    }

    /// Handles what happens within the next second at most.
    pub(crate) fn step(&mut self) -> Result<()> {
        if !self.has_socket() {
            let shown = self.state.display();
            let message = format!("{shown}/{SOCKET} was removed, so no server can find the keeper");
            return Err(Error::internal(message));
        }
        self.serve().map_err(|error| failure(&self.state, &error))?;
        self.replace_or_give_up();
        Ok(())
    }

    /// Removes the socket, and closes all descriptors.
    pub(crate) fn close(self) {
        let _ = fs::remove_file(self.directory.path(SOCKET));
    }

    fn is_finished(&self) -> bool {
        self.role == Role::Transient
            && self.holdings.descriptors.is_empty()
            && (self.was_used || self.clock.elapsed() > 2 * REPLY_WAIT_MAX)
    }

    fn has_socket(&self) -> bool {
        fs::metadata(self.directory.path(SOCKET)).is_ok_and(|it| it.ino() == self.socket_inode)
    }

    pub(crate) fn is_served(&self) -> bool {
        self.clients.iter().any(|client| client.is_serving)
    }

    pub(crate) fn is_orphaned(&self) -> bool {
        !self.is_served() && !self.holdings.descriptors.is_empty()
    }

    /// Waits briefly for connections and requests, and handles them.
    ///
    /// This does not wait on the FUSE device, because the kernel would then wake the keeper for
    /// every request of the mount.
    fn serve(&mut self) -> io::Result<()> {
        let interval = if self.is_orphaned() { ORPHANED_INTERVAL } else { IDLE_INTERVAL };
        let mut sockets: Vec<_> = self.clients.iter().map(|it| it.connection.as_fd()).collect();
        sockets.push(self.listener.as_fd());
        let mut ready = wait_until_readable(&sockets, interval)?;
        let has_caller = ready.pop() == Some(true);
        if self.is_served() {
            self.last_served = self.clock.elapsed();
        }
        for (mut client, is_ready) in std::mem::take(&mut self.clients).into_iter().zip(ready) {
            self.was_used |= is_ready;
            client.is_serving = client.is_serving && !is_peer_exiting(&client.connection);
            if !is_ready || self.answer(&mut client).is_ok() {
                self.clients.push(client);
            }
        }
        if has_caller
            && let Ok(connection) = Connection::accept(&self.listener)
            && self.clients.len() < CONNECTIONS_MAX
            && !self.is_finished()
            && !self.has_yielded
        {
            let pid = std::process::id();
            let is_transient = self.role == Role::Transient;
            if connection.send(Message::Holding { pid, is_transient }, &self.holdings).is_ok() {
                self.clients.push(Client { connection, is_serving: false });
            }
        }
        Ok(())
    }

    fn answer(&mut self, client: &mut Client) -> io::Result<()> {
        match client.connection.receive()? {
            // The sender repeats its request to the successor.
            _ if self.has_yielded => return Err(io::ErrorKind::ConnectionAborted.into()),
            (Message::Yield, _) if matches!(self.role, Role::Plugin | Role::Standby) => {
                self.has_yielded = true;
            }
            (Message::Hold { is_serving }, holdings) => {
                client.is_serving = is_serving;
                self.hold(holdings);
            }
            (Message::Release, _) => self.hold(Holdings::default()),
            (Message::Holding { .. } | Message::Yield | Message::Done, _) => {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
        client.connection.send(Message::Done, &Holdings::default())
    }

    fn hold(&mut self, mut holdings: Holdings) {
        // A server must not end up in the service or the container of a separate keeper.
        if self.role != Role::Transient {
            holdings.cancel_relaunch();
        }
        self.last_mountpoint = holdings.mountpoint.clone().or(self.last_mountpoint.take());
        self.holdings = holdings;
        self.seen_mount = self.holdings.mountpoint.as_deref().and_then(larder_fuse::mount_device);
    }

    fn is_mounted(&self) -> bool {
        self.holdings.mountpoint.as_deref().is_some_and(larder_fuse::is_mounted)
    }

    /// Replaces a server that has died, or closes all descriptors if waiting for one is pointless.
    fn replace_or_give_up(&mut self) {
        if !self.is_orphaned() {
            return;
        }
        // After a lazy unmount the connection lives on for as long as programs wait on it.
        let is_unmounted = self.seen_mount.is_some() && !self.is_mounted();
        let cause = if self.holdings.has_mount_ended() || is_unmounted {
            "the mount was unmounted".to_owned()
        } else if self.clock.elapsed().saturating_sub(self.last_served) >= self.holdings.keep_for {
            format!("no server took over within {:?}", self.holdings.keep_for)
        } else if !self.relauncher.step(&self.holdings, self.clock.elapsed()) {
            "the server fails at each start".to_owned()
        } else {
            return;
        };
        if let Some(device) = self.seen_mount
            && self.clients.iter().any(|client| is_peer_exiting(&client.connection))
            && let Err(error) = abort_mount(&self.holdings, device)
        {
            let _ = writeln!(
                io::stderr(),
                "larder: cannot abort the mount of a server that hangs while exiting: {error}; \
                 mount fusectl on /sys/fs/fuse/connections and write to the mount's `abort` file"
            );
        }
        self.hold(Holdings::default());
        let _ = writeln!(io::stderr(), "larder: {cause}; closed the mount and the listeners");
    }
}
