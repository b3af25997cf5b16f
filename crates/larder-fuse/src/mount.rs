// SPDX-License-Identifier: Apache-2.0
//! Entry point: mounts or adopts the file system, and hands it over or unmounts it within a bounded
//! time.
//!
//! Unmounting waits briefly for programs that still use the mount, then detaches it lazily. The
//! mount point is freed at once, and open files keep working until they are closed or this process
//! exits. An open file therefore never blocks shutdown.

use std::{
    fs::{self, File},
    io, mem,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use larder_client::Filesystem;
use larder_core::{Clock, Error, Result};
use larder_staging::{
    Drafts, Recovery,
    mount_journal::{MountJournal, Records, Slot},
};
use tokio::runtime;

use crate::{
    Settings,
    adoption::{DRAINED, MountDescriptors, MountRecord, resend_unavailable_reason},
    device::Device,
    mount_updater::MountUpdater,
    mount_watch::{MountLoss, MountWatch},
    mountpoint::{self, MountLine, UnmountMode},
    negotiate,
    process_access::process_access_warning,
    server_builder::ServerBuilder,
    session::{IdleSession, RunningSession, offers_resend},
    state::FuseServer,
};

/// How long a handover waits for the changes in progress.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Interval between checks for changes in progress.
const HANDOVER_WAIT_STEP: Duration = Duration::from_millis(10);
/// How long a handover then waits for all requests in progress, while new ones wait too.
const DRAIN_WAIT_MAX: Duration = Duration::from_millis(100);
/// How long a handover waits for the requests in progress if the kernel cannot resend them. The
/// limit allows for the upload of a large file.
pub const DRAIN_WAIT_WITHOUT_RESEND_MAX: Duration = Duration::from_secs(3_600);
/// How long an unmount waits for the mount to become idle.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(3);
/// Interval between unmount attempts.
const IDLE_WAIT_STEP: Duration = Duration::from_millis(50);
/// How long an unmount waits for the session's threads to exit.
const END_WAIT_MAX: Duration = Duration::from_secs(2);
/// Kernel read-ahead size. The kernel starts with 128 KiB regardless of what the file system
/// requests.
pub const READ_AHEAD_KB: u32 = 4096;

/// A mounted FUSE front end. Unmounts when dropped.
#[derive(Debug)]
pub struct FuseFrontEnd {
    mountpoint: PathBuf,
    line: MountLine,
    device: Arc<Device>,
    server: FuseServer,
    session: RunningSession,
    /// Keeps the mount's own record in the journal.
    record: Slot,
    journal: MountJournal,
    state: MountState,
}

/// A mount that exists in the kernel, whether or not it is served.
#[derive(Debug, Clone)]
struct KernelMount {
    mountpoint: PathBuf,
    line: MountLine,
    device: Arc<Device>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MountState {
    Mounted,
    Unmounted,
}

/// What is still in use after a mount is detached from its mount point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DetachedMount {
    Nothing,
    /// Open files, which keep working until they are closed or the process exits.
    OpenFiles,
}

impl FuseFrontEnd {
    /// Mounts `filesystem` on the empty directory `mountpoint`. Operations that wait for a store
    /// run on `runtime`, which must have timers enabled and outlive the mount.
    ///
    /// Fails if the directory is missing, not empty or in use, FUSE is unavailable, or permission
    /// is denied.
    pub fn mount(
        settings: &Settings,
        mountpoint: &Path,
        filesystem: Arc<Filesystem>,
        runtime: runtime::Handle,
    ) -> Result<Self> {
        let mountpoint = mountpoint::prepare(mountpoint)?;
        let builder = ServerBuilder { settings, filesystem, runtime };
        let device = Arc::new(Device::mount(&mountpoint, builder.options(), &settings.view)?);
        let Some(line) = mountpoint::mounted_at(&mountpoint)? else {
            let shown = mountpoint.display();
            return Err(Error::unavailable(format!("{shown} was unmounted during startup")));
        };
        let mount = KernelMount { mountpoint: mountpoint.clone(), line, device };
        Self::initialize(&builder, mount).inspect_err(|_| {
            let _ = mountpoint::detach(&mountpoint, UnmountMode::Lazily);
        })
    }

    /// Adopts the mount that `kept` belongs to. If that is not possible, logs why, detaches that
    /// mount and mounts afresh. The process that served it must have exited.
    pub fn adopt(
        settings: &Settings,
        mountpoint: &Path,
        filesystem: Arc<Filesystem>,
        runtime: runtime::Handle,
        kept: MountDescriptors,
    ) -> Result<Self> {
        let builder = ServerBuilder { settings, filesystem, runtime };
        let device = Arc::new(Device(kept.device));
        let journal = File::from(kept.journal);
        // Once the connection has ended, another mount may have the same device number.
        let number = MountJournal::device_of(&journal).filter(|_| device.is_connected());
        let find = |mountpoint: PathBuf| {
            let line = mountpoint::mounted_at(&mountpoint).ok()??;
            let is_kept = number.is_some() && line.device_number() == number;
            is_kept.then(|| KernelMount { mountpoint, line, device: Arc::clone(&device) })
        };
        let mut mount = mountpoint::absolute(mountpoint).ok().and_then(find);
        let adopted = MountJournal::open(journal.into()).and_then(|(journal, mut records)| {
            let (record, slot) = MountRecord::take_from(&mut records)?;
            let adopted = match mount.clone() {
                Some(mount) => Self::resume(&builder, mount, &record, slot, &journal, &mut records),
                None => {
                    mount = find(record.mountpoint().to_owned());
                    Err(Error::not_found("it is not mounted at the configured mount point"))
                }
            };
            adopted.inspect_err(|_| {
                journal.mark_unusable();
            })
        });
        adopted.or_else(|error| {
            tracing::warn!(
                %error,
                "cannot adopt the previous mount; remounting, which fails its open files"
            );
            if let Some(KernelMount { mountpoint, .. }) = mount {
                mountpoint::detach(&mountpoint, UnmountMode::Lazily)
                    .map_err(|error| unmount_error(&mountpoint, error))?;
            }
            Self::mount(settings, mountpoint, builder.filesystem, builder.runtime)
        })
    }

    /// Answers the first request of a new mount, and starts to serve it.
    fn initialize(builder: &ServerBuilder<'_>, mount: KernelMount) -> Result<Self> {
        let init = mount.device.read_init().map_err(session_error)?;
        let journal = mount.line.device_number().map(MountJournal::create).transpose();
        let journal = journal.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot create a journal; the mount will not survive a restart");
            None
        });
        let journal = journal.unwrap_or_default();
        let server = builder.build(&mount.device, &mount.line, &journal, None)?;
        let recovery = server.vfs.recover()?;
        let session = IdleSession::negotiate(server.clone(), builder.settings, &init);
        let session = session.map_err(session_error)?;
        let record = MountRecord {
            mountpoint: mount.mountpoint.as_os_str().as_bytes().to_vec(),
            options: builder.options(),
            mounted: server.vfs.mounted(),
            init,
            init_reply: session.init_reply.clone(),
        };
        let replied = rustix::io::write(&mount.device, &record.init_reply);
        replied.map_err(|errno| session_error(errno.into()))?;
        raise_read_ahead(&mount.line.device);
        Self::serve(builder, mount, server, session, recovery, &journal, record.write(&journal))
    }

    /// Restores the state of a previous process, and starts to serve its mount.
    fn resume(
        builder: &ServerBuilder<'_>,
        mount: KernelMount,
        record: &MountRecord,
        slot: Slot,
        journal: &MountJournal,
        records: &mut Records,
    ) -> Result<Self> {
        record.check_options(builder.options())?;
        if mount.line.source != builder.settings.view.source() {
            return Err(Error::unsupported(format!("it shows {}", mount.line.source)));
        }
        if builder.settings.view.is_noexec && !mount.line.is_noexec {
            return Err(Error::unsupported("it was mounted without noexec"));
        }
        let locks = &builder.settings.locks;
        let has_local_locks = !negotiate::has_sharing(&record.init_reply);
        if has_local_locks && locks.must_share(&builder.filesystem.mounts()) {
            return Err(Error::unsupported(
                "it was mounted without a cluster, so its locks would not exclude other nodes",
            ));
        }
        let is_drained = slot.counter() == DRAINED;
        if !is_drained && !offers_resend(&record.init) {
            return Err(Error::unsupported(
                "requests may be unanswered, and only Linux 6.9 or later can resend them",
            ));
        }
        let server = builder.build(&mount.device, &mount.line, journal, Some(record))?;
        let session = IdleSession::negotiate(server.clone(), builder.settings, &record.init);
        let session = session.map_err(session_error)?;
        if !negotiate::is_same_agreement(&session.init_reply, &record.init_reply) {
            return Err(Error::unsupported("it has other FUSE capabilities, such as passthrough"));
        }
        let recovery = server.vfs.adopt(records)?;
        if !is_drained {
            server.channel.resend().map_err(session_error)?;
        }
        if has_local_locks && locks.is_connected() {
            let place = mount.mountpoint.display().to_string();
            let remedy = "stop and start Larder before you share a writable mount";
            locks.warn(
                &place,
                format!("locks on {place} are not shared with other nodes; {remedy}"),
            );
        }
        slot.set_counter(0);
        Self::serve(builder, mount, server, session, recovery, journal, slot)
    }

    fn serve(
        builder: &ServerBuilder<'_>,
        KernelMount { mountpoint, line, device }: KernelMount,
        server: FuseServer,
        session: IdleSession,
        recovery: Option<Recovery>,
        journal: &MountJournal,
        record: Slot,
    ) -> Result<Self> {
        let vfs = Arc::downgrade(&server.vfs);
        let connection = Arc::downgrade(&device);
        // After a handover the connection lives on, and the next process has the locks.
        let on_end = move || {
            if connection.upgrade().is_some_and(|it| !it.is_connected())
                && let Some(vfs) = vfs.upgrade()
            {
                vfs.disconnect();
            }
        };
        let session = session.run(&device, on_end).map_err(session_error)?;
        server.vfs.start(recovery);
        let passthrough = server.channel.passthrough_disabled_reason().unwrap_or("on");
        let event = if server.vfs.is_adopted() { "adopted the mount" } else { "mounted" };
        tracing::info!(mountpoint = %mountpoint.display(), passthrough, "{event}");
        if builder.options().is_writable
            && let Some(warning) = process_access_warning(&mountpoint, builder.settings.allow_other)
        {
            tracing::warn!("{warning}");
        }
        let state = MountState::Mounted;
        let journal = journal.clone();
        Ok(Self { mountpoint, line, device, server, session, record, journal, state })
    }

    /// Returns whether a previous process mounted the file system.
    pub fn is_adopted(&self) -> bool {
        self.server.vfs.is_adopted()
    }

    /// Returns the mount's device number, or `None` if programs do not reach it at its mount point.
    pub fn device_number(&self) -> Option<u64> {
        self.line.device_number().filter(|_| self.watch().loss().is_none())
    }

    /// Returns duplicates of the descriptors that keep the mount alive, or `None` if it has no
    /// journal.
    ///
    /// Fails if this process has too many open files.
    pub fn descriptors(&self) -> Result<Option<MountDescriptors>> {
        let duplicates = self.journal.descriptor().map(|journal| {
            let device = self.device.0.try_clone()?;
            Ok(MountDescriptors { device, journal: journal.try_clone_to_owned()? })
        });
        duplicates.transpose().map_err(|error: io::Error| {
            Error::exhausted("cannot duplicate the mount's descriptors").with_source(error)
        })
    }

    /// Waits for the changes in progress, unless the kernel can resend them to the next process.
    /// Other programs are served meanwhile, which they would not be during the handover.
    pub async fn wait_for_long_changes(&self) {
        let Some(reason) = resend_unavailable_reason() else { return };
        let is_running = self.server.executor.watch_mutations();
        if is_running() {
            tracing::info!(%reason, "waiting for changes on the mount before the handover");
        }
        while is_running() {
            Clock::system().sleep(HANDOVER_WAIT_STEP).await;
        }
    }

    /// Leaves the mount to the next process: lets changes finish for at most a second, and drains
    /// the session. This process must exit before the next one adopts the mount.
    pub fn hand_over(mut self) {
        for _ in 0..HANDOVER_WAIT_MAX.as_millis() / HANDOVER_WAIT_STEP.as_millis() {
            if !self.server.executor.is_mutating() {
                break;
            }
            thread::park_timeout(HANDOVER_WAIT_STEP);
        }
        if resend_unavailable_reason().is_some() {
            _ = self.server.executor.is_draining.set(());
        }
        self.server.vfs.hand_over();
        let bound =
            resend_unavailable_reason().map_or(DRAIN_WAIT_MAX, |_| DRAIN_WAIT_WITHOUT_RESEND_MAX);
        match self.session.drain(&self.device, bound) {
            Ok(true) => self.record.set_counter(DRAINED),
            Ok(false) => tracing::info!("some requests are left for the kernel to resend"),
            Err(error) => {
                tracing::warn!(%error, "cannot stop answering the kernel; programs may see errors")
            }
        }
        // Destructors would unmount, close backing ids and empty the journal.
        mem::forget(self);
    }

    /// Returns the mount point as an absolute path with symlinks resolved.
    pub fn mountpoint(&self) -> &Path {
        &self.mountpoint
    }

    /// Returns the handle through which the owner of the mount table reports its changes.
    pub fn updater(&self) -> MountUpdater {
        MountUpdater { vfs: Arc::downgrade(&self.server.vfs), watch: self.watch() }
    }

    /// Returns a handle that tells whether programs still reach the mount.
    pub fn watch(&self) -> MountWatch {
        MountWatch {
            line: self.line.clone(),
            device: Arc::downgrade(&self.device),
            channel: Arc::downgrade(&self.server.channel),
        }
    }

    /// Returns the files that are being written, or `None` without a staging directory.
    pub fn drafts(&self) -> Option<Arc<Drafts>> {
        self.server.vfs.drafts().cloned()
    }

    /// Unmounts the file system. Blocks for at most about ten seconds, even if files are open. Open
    /// files keep working until they are closed, but the mount point is freed.
    ///
    /// Fails if the mount cannot be detached. The message explains how to unmount it manually.
    pub fn unmount(mut self) -> Result<()> {
        self.finish()
    }

    fn finish(&mut self) -> Result<()> {
        if self.state == MountState::Unmounted {
            return Ok(());
        }
        self.state = MountState::Unmounted;
        // Dropping the file system empties the journal.
        self.journal.mark_unusable();
        // Give deferred permission and time changes a chance to reach the store.
        for _ in 0..IDLE_WAIT_MAX.as_millis() / IDLE_WAIT_STEP.as_millis() {
            if self.server.vfs.has_unsaved_metadata() {
                thread::park_timeout(IDLE_WAIT_STEP);
            }
        }
        let mountpoint = self.mountpoint.clone();
        let shown = mountpoint.display();
        let remaining = self.detach().map_err(|error| unmount_error(&mountpoint, error))?;
        if remaining == DetachedMount::Nothing {
            self.session.wait_for_end(END_WAIT_MAX);
        }
        self.server.vfs.close_locks();
        tracing::info!(mountpoint = %shown, "unmounted");
        Ok(())
    }

    /// Unmounts once, unless the path leads to another mount or to none.
    fn detach_if_ours(&self, how: UnmountMode) -> io::Result<()> {
        let is_ours = match self.watch().loss() {
            None => true,
            // A mount that responds belongs to another server.
            Some(MountLoss::Aborted) => mountpoint::is_dead(&self.mountpoint),
            Some(MountLoss::Unmounted | MountLoss::Covered(_)) => false,
        };
        if is_ours { mountpoint::detach(&self.mountpoint, how) } else { Ok(()) }
    }

    fn detach(&mut self) -> io::Result<DetachedMount> {
        // Only root can tell a busy mount from one that it may not unmount.
        if !rustix::process::geteuid().is_root() {
            self.detach_if_ours(UnmountMode::Lazily)?;
            return Ok(DetachedMount::Nothing);
        }
        let attempts = IDLE_WAIT_MAX.as_millis() / IDLE_WAIT_STEP.as_millis();
        for _ in 0..attempts {
            match self.detach_if_ours(UnmountMode::IfIdle) {
                Ok(()) => return Ok(DetachedMount::Nothing),
                // Sleep before retrying. A busy mount keeps the session alive, so this waits for
                // its whole timeout.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    self.session.wait_for_end(IDLE_WAIT_STEP);
                }
                Err(_) => break,
            }
        }
        tracing::warn!(
            mountpoint = %self.mountpoint.display(),
            "mount is still busy; detaching it lazily"
        );
        self.detach_if_ours(UnmountMode::Lazily)?;
        Ok(DetachedMount::OpenFiles)
    }
}

impl Drop for FuseFrontEnd {
    fn drop(&mut self) {
        if let Err(error) = self.finish() {
            tracing::error!(%error, "failed to unmount");
        }
    }
}

fn unmount_error(mountpoint: &Path, error: io::Error) -> Error {
    let shown = mountpoint.display();
    Error::unavailable(format!("cannot unmount {shown}; run `umount -l {shown}`"))
        .with_source(error)
}

fn session_error(error: io::Error) -> Error {
    Error::unavailable("cannot start the FUSE session").with_source(error)
}

/// Raises the kernel's read-ahead. Requires root; without it, single-threaded sequential reads are
/// slower.
fn raise_read_ahead(device: &str) {
    let file = mountpoint::read_ahead_file(device);
    if let Err(error) = fs::write(&file, READ_AHEAD_KB.to_string()) {
        tracing::debug!(%error, file = %file.display(), "cannot raise the kernel read-ahead");
    }
}
