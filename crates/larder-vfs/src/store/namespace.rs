// SPDX-License-Identifier: Apache-2.0
//! Resolves names to inodes, and opens the version that an inode refers to.
//!
//! Lookups use listings, while opens use per-file metadata. The two are cached separately, so they
//! can disagree about a file's version for a while. The per-file metadata wins, because that
//! metadata determines what an open reads. A path on which the two disagreed is marked *disputed*.
//! Lookups of such a path also fetch its metadata, until the listing and the metadata agree again.
//! Otherwise the kernel would keep looking up one version and opening another.
//!
//! Locking: one mutex guards the set of disputed paths, and is held only for a single lookup or
//! update.

use std::{collections::HashSet, sync::Arc, time::Duration};

use larder_client::{FileHandle, Filesystem, Node, directory, message::StatRequest};
use larder_core::{
    Error, ErrorKind, FileStatus, Freshness, MountName, Owners, Path, Result, StoreKind, identity,
};
use parking_lot::Mutex;

use crate::{
    inodes::{ENTRY_TTL_MAX, Inode, MOUNT_TTL, WRITABLE_DIRECTORY_TTL, entry_ttl},
    request::current_grant,
};

/// Maximum number of disputed paths (paths whose listing and metadata disagree on the version). At
/// the limit the set is cleared, which costs one retried open per path.
const DISPUTED_MAX: usize = 4096;

/// The result of a lookup: an inode, and how long the kernel may cache the name.
#[derive(Debug)]
pub(crate) struct ResolvedEntry {
    pub(crate) inode: Inode,
    pub(crate) ttl: Duration,
}

/// Larder's namespace as a tree of inodes.
#[derive(Debug)]
pub(crate) struct Namespace {
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) settings: NamespaceSettings,
    disputed: Mutex<HashSet<Path>>,
}

/// See [`crate::VfsParts`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct NamespaceSettings {
    /// Whether there is a staging directory, without which no mount is writable.
    pub(crate) can_write: bool,
    pub(crate) owners: Owners,
    pub(crate) allows_others: bool,
    pub(crate) is_id_mappable: bool,
}

impl Namespace {
    pub(crate) fn new(filesystem: Arc<Filesystem>, settings: NamespaceSettings) -> Self {
        Self { filesystem, settings, disputed: Mutex::default() }
    }

    /// Returns whether the mount of `path` is writable.
    pub(crate) fn is_writable(&self, path: &Path) -> bool {
        self.settings.can_write && self.filesystem.is_writable(&path.mount)
    }

    /// Returns which owners the mount of `path` shows.
    pub(crate) fn owners(&self, path: &Path) -> Owners {
        let is_native = self.filesystem.kind(&path.mount) == StoreKind::Directory;
        if is_native || self.is_object_store(path) { self.settings.owners } else { Owners::Off }
    }

    /// Returns whether `path` is in an object store or snapshot, which has no native directory
    /// entries.
    pub(crate) fn is_object_store(&self, path: &Path) -> bool {
        matches!(self.filesystem.kind(&path.mount), StoreKind::Objects | StoreKind::Snapshot)
    }

    /// Returns the paths that a URI without an endpoint has on the mounts.
    pub(crate) fn paths_with_uri(&self, uri: &str) -> Vec<Path> {
        let mounts = self.filesystem.mounts();
        mounts.iter().filter_map(|it| Some(Path::new(it.name.clone(), it.key_of(uri)?))).collect()
    }

    /// Looks up `name` in `directory`, or in the root, if it is a mount point or leads to one. This
    /// precedes every other source of names.
    pub(crate) fn resolve_mount_entry(
        &self,
        directory: Option<&Path>,
        name: &str,
    ) -> Option<ResolvedEntry> {
        let points = self.filesystem.nested_mount_points()?;
        let path = points.entry(directory.unwrap_or(&directory::root(MountName::root())), name)?;
        Some(ResolvedEntry { inode: Inode::Directory(path), ttl: MOUNT_TTL })
    }

    /// Returns whether a mount has been added at or above the path of a stored inode.
    pub(crate) fn is_hidden(&self, inode: &Inode) -> bool {
        let (Inode::Directory(path) | Inode::File(path, _)) = inode else { return false };
        let points = self.filesystem.nested_mount_points();
        points.is_some_and(|it| it.hiding(&path.mount, path.key.name()).is_some())
    }

    /// Looks up `name` in `parent`.
    pub(crate) async fn resolve(&self, parent: &Inode, name: &str) -> Result<ResolvedEntry> {
        match parent {
            Inode::Root => self.resolve_mount(name),
            Inode::Directory(directory) => self.resolve_below(directory, name).await,
            Inode::File(..) | Inode::Draft(_) => Err(Error::not_a_directory(format!(
                "cannot look up '{name}': the parent is not a directory"
            ))),
        }
    }

    fn resolve_mount(&self, name: &str) -> Result<ResolvedEntry> {
        let not_found = |_| Error::not_found(format!("there is no mount '{name}'"));
        let mount = MountName::from_user_input(name).map_err(not_found)?;
        self.filesystem.mount(&mount)?;
        let inode = Inode::Directory(directory::root(mount));
        Ok(ResolvedEntry { inode, ttl: MOUNT_TTL })
    }

    async fn resolve_below(&self, parent: &Path, name: &str) -> Result<ResolvedEntry> {
        let found = self.filesystem.find(&current_grant(), parent, name).await?;
        let path = directory::child(parent, name, &found.node)?;
        let (inode, age) = match found.node {
            Node::Directory => (Inode::Directory(path), found.age),
            Node::File(listed) => {
                let (status, age) = self.reconcile(&path, listed, found.age).await?;
                (Inode::File(path, status), age)
            }
        };
        let ttl = self.ttl(&inode, age, ENTRY_TTL_MAX);
        Ok(ResolvedEntry { inode, ttl })
    }

    /// Returns the metadata that a lookup should report, and its age. It comes from the listing,
    /// unless the listing is known to disagree with the file's own metadata.
    async fn reconcile(
        &self,
        path: &Path,
        listed: FileStatus,
        age: Duration,
    ) -> Result<(FileStatus, Duration)> {
        if !self.disputed.lock().contains(path) {
            return Ok((listed, age));
        }
        let request = StatRequest::new(path.clone());
        let reply = Box::pin(self.filesystem.stat(&current_grant(), request)).await?;
        if reply.status.version == listed.version {
            self.disputed.lock().remove(path);
        }
        Ok((reply.status, reply.age))
    }

    /// Opens the version that `inode` refers to.
    ///
    /// Fails with `Stale` if the mount's freshness rule selects another version, or none. The
    /// kernel then repeats the lookup, and with `O_CREAT` creates a file that is gone.
    pub(crate) async fn open(&self, inode: &Inode) -> Result<FileHandle> {
        let (path, status) = match inode {
            Inode::File(path, status) => (path, status),
            Inode::Draft(_) => {
                return Err(Error::stale("the file has just been opened for writing"));
            }
            Inode::Root | Inode::Directory(_) => {
                return Err(Error::is_a_directory("cannot open a directory as a file"));
            }
        };
        self.filesystem.authorizer().throttle(&current_grant()).await?;
        match self.filesystem.open(&current_grant(), path).await {
            Ok(handle) if identity::is_unchanged(status, handle.status()) => return Ok(handle),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut disputed = self.disputed.lock();
        if disputed.len() >= DISPUTED_MAX {
            disputed.clear();
        }
        disputed.insert(path.clone());
        Err(Error::stale(format!("{path} was overwritten since its name was looked up")))
    }

    /// Fails with `Stale` or `NotFound` if the version of `handle` was gone before it was opened.
    /// The kernel can repeat an open, but not a read.
    pub(crate) async fn confirm_version(&self, handle: &FileHandle) -> Result<()> {
        if self.is_immutable(handle.path()) {
            return Ok(());
        }
        Box::pin(self.filesystem.confirm_version(handle)).await
    }

    /// Returns whether a file never changes: by its mount's setting, or as a table's data file.
    pub(crate) fn is_immutable(&self, path: &Path) -> bool {
        self.filesystem.mount(&path.mount).is_ok_and(|mount| match mount.freshness {
            Freshness::Immutable => true,
            Freshness::MaxAge(age) => self.filesystem.lifetime(path, Duration::ZERO) > age,
            Freshness::Always => false,
        })
    }

    /// Returns how long the kernel may cache a name from a listing that is `age` old.
    pub(crate) fn listed_ttl(&self, inode: &Inode, age: Duration) -> Duration {
        match inode {
            Inode::File(path, _) if self.disputed.lock().contains(path) => Duration::ZERO,
            _ => self.ttl(inode, age, Duration::ZERO),
        }
    }

    /// Returns whether any node may change a file, so that its name is cached only under a lease.
    pub(crate) fn may_change(&self, path: &Path) -> bool {
        self.filesystem.is_writable(&path.mount)
            && self.filesystem.lifetime(path, Duration::ZERO) < Duration::MAX
    }

    fn ttl(&self, inode: &Inode, age: Duration, lease_max: Duration) -> Duration {
        let (path, ttl_if_writable) = match inode {
            Inode::Directory(path) => (path, WRITABLE_DIRECTORY_TTL),
            Inode::File(path, _) => (path, lease_max),
            Inode::Root | Inode::Draft(_) => return Duration::ZERO,
        };
        match self.filesystem.lifetime(path, age) {
            lifetime if lifetime < Duration::MAX && self.filesystem.is_writable(&path.mount) => {
                lifetime.min(ttl_if_writable)
            }
            lifetime => entry_ttl(lifetime),
        }
    }
}
