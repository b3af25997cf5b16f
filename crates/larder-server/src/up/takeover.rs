// SPDX-License-Identifier: Apache-2.0
//! Obtains the listeners and the FUSE mount: from the keeper if a previous server left them there,
//! and otherwise afresh. A crash and a planned restart both end up here.
//!
//! Nothing may access a kept mount before it is served again, because the access would wait for
//! this very process.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use larder_client::{Filesystem, MountRecord};
use larder_control::MountContinuity;
use larder_core::{Error, MountName, Result, TaskKind, listen::bind_error};
use larder_csi::{KeyMountParts, KeyMounts, detach_key_mounts};
use larder_fuse::{BareMountpoint, FuseFrontEnd};
use larder_http::PublicFrontEnd;
use larder_keeper::{BARE, Holdings, KeeperLink};
use larder_mounts::{Rejection, TableObserver};
use larder_protocol::member::WorkerId;
use larder_staging::StagingBacklog;
use tokio::{runtime, time::timeout};

use super::{restart::Invocation, signals::Ending};
use crate::{config::Config, server_arguments::Up, state::StateDirectory};

/// The name of the S3 listener's descriptor.
const S3: &str = "s3";
/// The name of the HTTP listener's descriptor.
const HTTP: &str = "http";
/// Connections that may wait on a listener during a restart. The kernel caps it at `somaxconn`.
const BACKLOG: i32 = 65_535;
/// How long a successor waits for its peers before it serves.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_millis(200);

/// What the previous server left with the keeper.
pub(super) struct Takeover {
    pub(super) keeper: KeeperLink,
    /// Whether clients of a previous server are waiting for this one.
    is_successor: bool,
    pub(super) invocation: Arc<Invocation>,
    inherited: Holdings,
    /// What this server gives to the keeper.
    own: Holdings,
    node: WorkerId,
    /// Whether the successor may run in another container (`--keep-mount`). The listeners are then
    /// not kept, because they belong to this container's network.
    pub(super) keeps_mount: bool,
}

impl Takeover {
    /// Receives the keeper's holdings, and frees the ports that are not configured any more.
    ///
    /// Fails if a keeper is running but does not hand over.
    pub(super) fn begin(
        config: &Config,
        state: &StateDirectory,
        invocation: Arc<Invocation>,
        options: &Up,
    ) -> Result<Self> {
        let keeps_mount = options.keep_mount;
        let (keeper, mut inherited) = KeeperLink::open(&state.path(""))?;
        let count = inherited.descriptors.len();
        inherited.descriptors.retain(|name, descriptor| {
            let wanted = match name.as_str() {
                S3 => config.s3.listen.0,
                HTTP => config.http.listen.0,
                _ => return true,
            };
            let bound = descriptor.try_clone().and_then(|it| TcpListener::from(it).local_addr());
            !keeps_mount && bound.is_ok_and(|bound| satisfies(bound, wanted))
        });
        if inherited.descriptors.len() < count {
            keeper.retain(&inherited);
        }
        if count > 0 {
            tracing::info!("took over from the keeper");
        }
        let wait_max = larder_fuse::uninterruptible_wait_max().unwrap_or(Duration::MAX);
        let keep_for = config.fuse.keep_for.0.min(wait_max);
        let mut own = Holdings { keep_for, ..Holdings::default() };
        // Whoever has started any other server also starts the next one.
        if options.detached
            && !keeps_mount
            && let Err(error) = invocation.command(state).and_then(|it| own.set_relaunch(&it))
        {
            tracing::warn!(%error, "nothing will start this server again if it dies");
        }
        let node = state.worker_id()?;
        Ok(Self { keeper, is_successor: count > 0, invocation, inherited, own, node, keeps_mount })
    }

    /// Makes the mount point immutable, unless a mount on it waits to be adopted.
    pub(super) fn mark(&self, mountpoint: &Path) -> Result<()> {
        if self.inherited.mountpoint.is_some() && larder_fuse::is_mounted(mountpoint) {
            return Ok(());
        }
        larder_fuse::mark(mountpoint)
    }

    /// A successor does not exit because of one store, which would break the clients of all.
    pub(super) fn store_rejection(&self) -> Rejection {
        if self.is_successor { Rejection::Reported } else { Rejection::Fatal }
    }

    /// Waits for `catch_up`, which fetches what this node has missed. While clients are waiting,
    /// peers that are slow to answer are left to the background.
    pub(super) async fn wait_for_peers(
        &self,
        catch_up: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<()> {
        if !self.is_successor {
            return catch_up.await;
        }
        let task = TaskKind::Recovery.spawn(catch_up);
        match timeout(CATCH_UP_WAIT_MAX, task).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    }

    pub(super) fn s3_listener(&mut self, config: &Config) -> Result<TcpListener> {
        let address = config.s3.listen.0;
        self.listener(S3, address).map_err(|error| bind_error("S3", "--s3", address, error))
    }

    pub(super) fn http_front_end(&mut self, config: &Config) -> Result<PublicFrontEnd> {
        let address = config.http.listen.0;
        let front_end = self.listener(HTTP, address).and_then(PublicFrontEnd::with_listener);
        front_end.map_err(|error| bind_error("HTTP", "--http", address, error))
    }

    fn listener(&mut self, name: &str, address: SocketAddr) -> io::Result<TcpListener> {
        let listener = match self.inherited.descriptors.remove(name) {
            Some(inherited) => inherited.into(),
            None => TcpListener::bind(address)?,
        };
        rustix::net::listen(&listener, BACKLOG)?;
        if !self.keeps_mount {
            self.own.add(name, &listener)?;
        }
        Ok(listener)
    }

    /// Adopts the kept mount or mounts afresh, if a mount point is configured, and gives the mount
    /// and the listeners to the keeper. Blocks.
    pub(super) fn finish(
        mut self,
        fuse: Option<(larder_fuse::Settings, PathBuf)>,
        filesystem: &Arc<Filesystem>,
        backlog: &Arc<StagingBacklog>,
        runtime: runtime::Handle,
    ) -> Result<Option<KeptMount>> {
        let mount = fuse
            .map(|(settings, point)| self.mount(&settings, &point, filesystem, backlog, runtime));
        let mount = mount.transpose()?;
        self.inherited.descriptors.clear();
        self.keeper.hold(self.own);
        if let (None, Some(previous)) = (&mount, &self.inherited.mountpoint) {
            tracing::warn!("no mount point is configured; unmounting {}", previous.display());
            detach_all(previous);
        }
        Ok(mount)
    }

    fn mount(
        &mut self,
        settings: &larder_fuse::Settings,
        mountpoint: &Path,
        filesystem: &Arc<Filesystem>,
        backlog: &Arc<StagingBacklog>,
        runtime: runtime::Handle,
    ) -> Result<KeptMount> {
        let (bare, is_known) = self.open_bare(mountpoint)?;
        if let Some(bare) = &bare {
            bare.guard(&placeholder_names(&filesystem.mounts(), settings.view.root.as_ref()));
        }
        let served = Arc::clone(filesystem);
        let mounted = match self.inherited.take_mount(None) {
            Some(kept) => FuseFrontEnd::adopt(settings, mountpoint, served, runtime.clone(), kept),
            None => FuseFrontEnd::mount(settings, mountpoint, served, runtime.clone()),
        };
        let front_end = mounted.inspect_err(|_| {
            bare.iter().filter(|_| !is_known).for_each(BareMountpoint::disown);
        })?;
        let descriptors = front_end.descriptors().unwrap_or_else(|error: Error| {
            tracing::warn!(%error, "the mount will not survive a restart");
            None
        });
        let is_kept = descriptors.is_some();
        self.own.set_mount(None, descriptors);
        if is_kept {
            self.own.mountpoint = Some(front_end.mountpoint().to_owned());
            if let Some(Err(error)) = bare.as_ref().map(|it| self.own.add(BARE, it)) {
                tracing::warn!(%error, "the next server will not update the placeholders");
            }
        }
        if let Some(drafts) = front_end.drafts() {
            backlog.watch(&drafts);
        }
        let parts = KeyMountParts {
            settings: settings.clone(),
            mountpoint: front_end.mountpoint().to_owned(),
            filesystem: Arc::clone(filesystem),
            backlog: Arc::clone(backlog),
            keeper: self.keeper.clone(),
            runtime,
        };
        let key_mounts = Arc::new(KeyMounts::start(parts, &mut self.inherited, &mut self.own));
        let root = settings.view.root.clone();
        Ok(KeptMount { front_end, key_mounts, root, is_kept, bare: bare.map(Arc::new) })
    }

    /// Opens the directory below the mount, and returns whether this node has mounted on it before.
    fn open_bare(&mut self, mountpoint: &Path) -> Result<(Option<BareMountpoint>, bool)> {
        let node = self.node.to_string();
        if larder_fuse::is_mounted(mountpoint) {
            let Some(kept) = &self.inherited.mountpoint else {
                // This removes a dead mount. It also objects to strays, which are dealt with below.
                let prepared = larder_fuse::prepare_mountpoint(mountpoint);
                if larder_fuse::is_mounted(mountpoint) {
                    return prepared.map(|()| (None, true));
                }
                return self.open_bare(mountpoint);
            };
            let descriptor = self.inherited.descriptors.remove(BARE);
            let bare =
                descriptor.and_then(|it| BareMountpoint::inherit(mountpoint, kept, it, node));
            return Ok((bare, true));
        }
        let bare = BareMountpoint::find(mountpoint, node);
        let is_known = bare.as_ref().is_some_and(BareMountpoint::set_strays_aside);
        Ok((bare, is_known))
    }

    /// Ends what the previous server left, because this one was told to stop while it started.
    pub(super) fn abandon(mut self) -> Ending {
        self.inherited.descriptors.clear();
        if self.keeps_mount && self.keeper.is_separate() {
            return Ending::Stop;
        }
        self.keeper.release();
        if let Some(mountpoint) = &self.inherited.mountpoint {
            detach_all(mountpoint);
        }
        Ending::Stop
    }
}

/// Detaches the main mount at `mountpoint` and the mounts of all keys, which nobody serves.
pub fn detach_all(mountpoint: &Path) {
    detach_key_mounts(mountpoint, &[]);
    larder_fuse::detach_mount(mountpoint);
}

/// The FUSE mount, and whether the keeper holds it.
pub(super) struct KeptMount {
    pub(super) front_end: FuseFrontEnd,
    pub(super) key_mounts: Arc<KeyMounts>,
    /// The mount whose files are at the mount point, if that does not list all mounts.
    pub(super) root: Option<MountName>,
    is_kept: bool,
    bare: Option<Arc<BareMountpoint>>,
}

impl KeptMount {
    pub(super) fn continuity(&self) -> MountContinuity {
        if self.front_end.is_adopted() {
            MountContinuity::Adopted
        } else {
            MountContinuity::Mounted
        }
    }

    /// Stops serving and leaves the mount to a successor. Unmounts if the keeper does not hold it.
    pub(super) fn hand_over(self) -> Result<()> {
        if !self.is_kept {
            return self.unmount();
        }
        std::thread::scope(|scope| {
            scope.spawn(|| self.key_mounts.hand_over());
            self.front_end.hand_over();
        });
        Ok(())
    }

    pub(super) fn unmount(self) -> Result<()> {
        std::thread::scope(|scope| {
            scope.spawn(|| self.key_mounts.unmount());
            self.front_end.unmount()
        })
    }

    /// Returns what keeps the kernel's mount and the placeholders in step with the mount table.
    pub(super) fn observer(&self) -> TableObserver {
        let updater = self.front_end.updater();
        let bare = self.bare.clone();
        let mut guarded = None;
        let key_mounts = Arc::clone(&self.key_mounts);
        let root = self.root.clone();
        Box::new(move |mounts: &[MountRecord]| {
            key_mounts.refresh();
            let names = placeholder_names(mounts, root.as_ref());
            if let Some(bare) = bare.as_ref().filter(|_| guarded.as_ref() != Some(&names)) {
                bare.guard(&names);
                guarded = Some(names);
            }
            let is_shown = |it: &&MountRecord| root.as_ref().is_none_or(|root| *root == it.name);
            let error =
                updater.update(mounts.iter().filter(is_shown).any(|it| it.is_writable)).err()?;
            Some(format!(
                "the FUSE mount stays read-only until Larder is stopped and started, because \
                 remounting it failed: {error}"
            ))
        })
    }
}

/// Returns the writable mounts that are directories in the mount point.
fn placeholder_names(mounts: &[MountRecord], root: Option<&MountName>) -> Vec<String> {
    mounts
        .iter()
        .filter(|it| it.is_writable && root.is_none())
        .map(|it| it.name.to_string())
        .collect()
}

/// Returns whether a listener on `bound` is what the setting `wanted` asks for. Port 0 stands for
/// any port.
fn satisfies(bound: SocketAddr, wanted: SocketAddr) -> bool {
    bound.ip() == wanted.ip() && (wanted.port() == 0 || wanted.port() == bound.port())
}
