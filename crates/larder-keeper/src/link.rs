// SPDX-License-Identifier: Apache-2.0
//! The server's side of the keeper: takes over its holdings, gives it the server's own, and
//! replaces a keeper that has died.
//!
//! A server that has a mount or is detached always has a keeper. Any other starts a keeper only for
//! a planned restart, but uses one that was started separately. All methods block.

use std::{
    fs,
    io::{self, Read},
    os::unix::process::CommandExt,
    path::{self, Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use larder_core::{Clock, Error, Result};
use parking_lot::Mutex;
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::{
    BARE, Holdings,
    poll::has_hung_up,
    process::LOCK,
    socket::{Connection, Message, REPLY_WAIT_MAX, SocketDirectory},
};

const LOG: &str = "larder::keeper::link";
/// Interval between checks of the keeper and the mount.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between attempts to reach a keeper while there is none.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks of a keeper that is starting or exiting.
const STEP: Duration = Duration::from_millis(2);
/// How long to wait for a transient keeper to exit.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(1);
/// The keeper waits at least this long for the successor of a planned restart.
const HANDOVER_KEEP_MIN: Duration = Duration::from_secs(60);

/// The server's handle to its keeper. Dropping it leaves the keeper waiting for the next server.
#[derive(Debug, Clone)]
pub struct KeeperLink(Arc<Mutex<Link>>);

#[derive(Debug)]
struct Link {
    state: PathBuf,
    directory: SocketDirectory,
    keeper: Option<ConnectedKeeper>,
    /// What the keeper must hold. Empty until the server is serving, and after a release.
    holdings: Holdings,
    is_handing_over: bool,
    /// Whether the server has stopped answering, and only waits to exit.
    has_stopped: bool,
}

#[derive(Debug)]
struct ConnectedKeeper {
    connection: Connection,
    /// The PID of a transient keeper, which may be a child of this process.
    transient: Option<Pid>,
}

impl KeeperLink {
    /// Connects to the keeper of the locked state directory, if one is running, and returns
    /// duplicates of its holdings.
    ///
    /// Fails if a keeper is running but does not hand over.
    pub fn open(state: &Path) -> Result<(Self, Holdings)> {
        let failed = |error: io::Error| {
            let pid = fs::read_to_string(state.join(LOCK)).unwrap_or_default();
            Error::already_exists(format!(
                "cannot take over from the keeper (pid {}) of {}: {error}; end that process, \
                 which also ends its mount",
                pid.trim(),
                state.display()
            ))
        };
        let mut link = Link {
            state: path::absolute(state).map_err(failed)?,
            directory: SocketDirectory::open(state).map_err(failed)?,
            keeper: None,
            holdings: Holdings::default(),
            is_handing_over: false,
            has_stopped: false,
        };
        let holdings = link.connect().map_err(failed)?.unwrap_or_default();
        Ok((Self(Arc::new(Mutex::new(link))), holdings))
    }

    /// Tells the keeper to close all but `holdings`. Its deadline keeps running, so that a server
    /// that fails at every start cannot keep programs waiting for ever.
    pub fn retain(&self, holdings: &Holdings) {
        // A keeper that has died holds nothing either.
        let _ = self.0.lock().request(Message::Hold { is_serving: false }, holdings);
    }

    /// Gives the keeper what this server is serving, and keeps a keeper running from then on.
    pub fn hold(&self, holdings: Holdings) {
        let mut link = self.0.lock();
        link.holdings = holdings;
        let mut is_failing = link.update().inspect_err(warn).is_err();
        let watched = Arc::downgrade(&self.0);
        let watch = move || {
            let mut interval = WATCH_INTERVAL;
            loop {
                thread::park_timeout(interval);
                let Some(link) = watched.upgrade().map(Self) else { return };
                let mut link = link.0.lock();
                let checked = link.check();
                if let (Err(error), false) = (&checked, is_failing) {
                    warn(error);
                }
                is_failing = checked.is_err();
                interval = if link.keeper.is_some() { WATCH_INTERVAL } else { RETRY_INTERVAL };
            }
        };
        if let Err(error) = thread::Builder::new().name("larder-link".into()).spawn(watch) {
            warn(&error);
        }
    }

    /// Changes what the keeper holds.
    pub fn change(&self, change: impl FnOnce(&mut Holdings)) {
        let mut link = self.0.lock();
        change(&mut link.holdings);
        let _ = link.update().inspect_err(warn);
    }

    /// Returns whether the keeper was started separately.
    pub fn is_separate(&self) -> bool {
        self.0.lock().is_separate()
    }

    /// Waits up to `limit` for a keeper that outlives this server's container to hold the mount,
    /// and returns whether one does. `is_serving` tells it whether this server still answers.
    pub fn wait_for_separate(&self, is_serving: bool, limit: Duration) -> bool {
        let clock = Clock::system();
        loop {
            let mut link = self.0.lock();
            if !link.holdings.has_mount() {
                return false;
            }
            link.has_stopped = !is_serving;
            if link.update().is_ok() && link.is_separate() {
                return true;
            }
            drop(link);
            if clock.elapsed() >= limit {
                return false;
            }
            thread::park_timeout(WATCH_INTERVAL);
        }
    }

    /// Makes sure that a keeper holds everything for a successor.
    ///
    /// Fails if no keeper can be started.
    pub fn prepare_handover(&self) -> Result<()> {
        let mut link = self.0.lock();
        link.is_handing_over = true;
        link.holdings.keep_for = link.holdings.keep_for.max(HANDOVER_KEEP_MIN);
        link.update().map_err(|error| {
            link.is_handing_over = false;
            Error::internal("cannot start the keeper").with_source(error)
        })
    }

    /// Tells the keeper to close everything, and waits for a transient keeper to exit.
    pub fn release(&self) {
        let mut link = self.0.lock();
        link.holdings = Holdings::default();
        link.release();
    }
}

fn warn(error: &io::Error) {
    tracing::warn!(
        target: LOG, %error,
        "no keeper is running, so a crash would break the mount; retrying"
    );
}

impl Link {
    fn is_separate(&self) -> bool {
        self.keeper.as_ref().is_some_and(|keeper| keeper.transient.is_none())
    }

    /// Replaces a keeper that has died, and stops keeping a mount that was unmounted.
    fn check(&mut self) -> io::Result<()> {
        if self.holdings.descriptors.is_empty() {
            return Ok(());
        }
        if self.holdings.has_mount_ended() {
            self.holdings.take_mount(None);
            self.holdings.descriptors.remove(BARE);
            self.holdings.mountpoint = None;
            return self.update();
        }
        match &self.keeper {
            Some(keeper) if !has_hung_up(&keeper.connection) => return Ok(()),
            Some(_) => tracing::warn!(target: LOG, "the keeper has exited; replacing it"),
            None => {}
        }
        self.disconnect();
        self.update()
    }

    /// Brings the keeper up to date, and starts or ends a transient one as needed.
    fn update(&mut self) -> io::Result<()> {
        // The first attempt fails if the keeper has just died.
        self.try_update().or_else(|_| self.try_update())
    }

    fn try_update(&mut self) -> io::Result<()> {
        let is_needed =
            self.holdings.has_mount() || self.holdings.has_relaunch() || self.is_handing_over;
        if self.keeper.is_none() && self.connect()?.is_none() && is_needed {
            self.spawn()?;
        }
        let Some(keeper) = &self.keeper else { return Ok(()) };
        if keeper.transient.is_some() && !is_needed {
            self.release();
            return Ok(());
        }
        let held = self.request(Message::Hold { is_serving: !self.has_stopped }, &self.holdings);
        held.inspect_err(|_| self.disconnect())
    }

    fn request(&self, message: Message, holdings: &Holdings) -> io::Result<()> {
        self.keeper.as_ref().map_or(Ok(()), |it| it.connection.request(message, holdings))
    }

    /// Connects to a running keeper and returns its holdings.
    fn connect(&mut self) -> io::Result<Option<Holdings>> {
        let Some(connection) = self.directory.connect()? else { return Ok(None) };
        match connection.receive() {
            Ok((Message::Holding { pid, is_transient }, holdings)) => {
                let transient = i32::try_from(pid).ok().and_then(Pid::from_raw);
                let transient = transient.filter(|_| is_transient);
                self.keeper = Some(ConnectedKeeper { connection, transient });
                Ok(Some(holdings))
            }
            Ok((other, _)) => Err(io::Error::other(format!("unexpected greeting {other:?}"))),
            // The keeper was exiting.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Starts a transient keeper and connects to it.
    fn spawn(&mut self) -> io::Result<()> {
        // This path works even if the binary has been replaced or removed.
        let mut child = Command::new("/proc/self/exe")
            .arg0("larder")
            .args(["keep", "--transient", "--state"])
            .arg(&self.state)
            // The server's environment may contain credentials.
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH"))
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let clock = Clock::system();
        let mut connected = self.connect();
        while matches!(connected, Ok(None))
            && clock.elapsed() < REPLY_WAIT_MAX
            && matches!(child.try_wait(), Ok(None))
        {
            thread::park_timeout(STEP);
            connected = self.connect();
        }
        if self.keeper.as_ref().is_some_and(|it| it.transient == Some(Pid::from_child(&child))) {
            return Ok(());
        }
        // The child has failed, or another keeper was faster.
        let _ = child.kill();
        let status = child.wait()?;
        if connected?.is_some() {
            return Ok(());
        }
        let mut message = String::new();
        let _ = child.stderr.take().map(|mut stderr| stderr.read_to_string(&mut message));
        Err(io::Error::other(format!("`larder keep` ended with {status}: {}", message.trim())))
    }

    fn release(&mut self) {
        let _ = self.request(Message::Release, &Holdings::default());
        self.disconnect();
    }

    /// Closes the connection. Waits briefly for a transient keeper to exit, and reaps it.
    fn disconnect(&mut self) {
        let Some(ConnectedKeeper { connection, transient: Some(pid) }) = self.keeper.take() else {
            return;
        };
        let clock = Clock::system();
        // `waitpid` fails if the keeper is not a child of this process.
        while (matches!(waitpid(Some(pid), WaitOptions::NOHANG), Ok(None))
            || !has_hung_up(&connection))
            && clock.elapsed() < EXIT_WAIT_MAX
        {
            thread::park_timeout(STEP);
        }
    }
}
