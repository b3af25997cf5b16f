// SPDX-License-Identifier: Apache-2.0
//! The inodes, drafts and directories of a mount, and the paths that they have. No I/O.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fmt::Debug,
    sync::{Arc, Once},
    time::Duration,
};

use larder_client::{Node, directory};
use larder_core::{Error, FileStatus, Path, Result, Version};
use larder_staging::Drafts;

use crate::{
    context::MountContext,
    coordinator::Coordinator,
    directories::Directories,
    inodes::{AttributeDefaults, Inode, InodeKind, InodeTable, Link, child_path},
    parts::VfsParts,
    refusal::{Refusal, forgotten, read_only, too_long, unmounted},
    rename_locks::RenameLocks,
    request::current_request,
    store::{Namespace, RecentContentTypes, ResolvedEntry, WriteProbe},
};

/// For this long after its upload, a file counts as just saved: a copy of it needs no revalidation,
/// and rsync's changes of its metadata are batched.
pub(crate) const BATCH_WINDOW: Duration = Duration::from_secs(1);
/// Maximum length of a file name on Linux.
pub const NAME_LENGTH_MAX: usize = 255;

/// The names and inodes of a mount.
#[derive(Debug)]
pub(crate) struct Names {
    pub(super) context: Arc<MountContext>,
    pub(crate) namespace: Arc<Namespace>,
    pub(crate) coordinator: Arc<dyn Coordinator>,
    pub(crate) inodes: Arc<InodeTable>,
    pub(crate) defaults: AttributeDefaults,
    /// Files that are being written; `None` if no mount is writable.
    pub(crate) drafts: Option<Arc<Drafts>>,
    pub(crate) directories: Arc<Directories>,
    pub(crate) rename_locks: Arc<RenameLocks>,
    pub(crate) write_probe: Arc<WriteProbe>,
    pub(crate) content_types: RecentContentTypes,
    /// Complete once the other front ends know of this mount's upload queues.
    pub(super) queues_shown: Once,
    /// The mount that holds the trash, if configured.
    trash: Option<String>,
}

/// The location of a name on a writable mount.
#[derive(Debug)]
pub(crate) struct EntryLocation<'a> {
    pub(crate) drafts: &'a Drafts,
    /// The inode number of the parent directory.
    pub(crate) parent: u64,
    /// The parent directory; its key is empty or ends with a slash.
    pub(crate) directory: Path,
    /// The entry's path as a file.
    pub(crate) file: Path,
    pub(crate) name: String,
}

/// A directory entry as the kernel identifies it.
#[derive(Debug, Clone)]
pub struct EntryName {
    /// The inode number of the directory.
    pub parent: u64,
    /// The name in that directory.
    pub name: OsString,
}

impl Names {
    pub(crate) fn new(
        parts: &VfsParts,
        context: &Arc<MountContext>,
        namespace: &Arc<Namespace>,
        coordinator: &Arc<dyn Coordinator>,
    ) -> Result<Arc<Self>> {
        let VfsParts { filesystem, journal, .. } = parts;
        let inodes = InodeTable::new(filesystem.budget(), journal.clone());
        let inodes = inodes.with_root(parts.root.clone());
        inodes.root().follow(&filesystem.mount_points());
        let defaults = AttributeDefaults {
            mounted: parts.mounted.unwrap_or_else(|| context.now()),
            uid: parts.uid.unwrap_or_else(|| rustix::process::geteuid().as_raw()),
            gid: parts.gid.unwrap_or_else(|| rustix::process::getegid().as_raw()),
            is_writable: parts.is_writable.into(),
        };
        let drafts = parts.drafts()?;
        let directories = Directories::new(
            Arc::clone(namespace),
            Arc::clone(coordinator),
            drafts.as_ref().map(|it| Arc::clone(&it.staging)),
            context,
            defaults.mounted,
        );
        Ok(Arc::new(Self {
            context: Arc::clone(context),
            namespace: Arc::clone(namespace),
            coordinator: Arc::clone(coordinator),
            inodes: Arc::new(inodes),
            defaults,
            drafts,
            directories: Arc::new(directories),
            rename_locks: Arc::default(),
            write_probe: WriteProbe::new(Arc::clone(filesystem)),
            content_types: RecentContentTypes::default(),
            queues_shown: Once::new(),
            trash: parts.trash.clone(),
        }))
    }

    /// Returns an inode for an operation that uses its path.
    ///
    /// Fails if that path is in another store now, or is that of a removed directory.
    pub(crate) fn inode(&self, number: u64) -> Result<Arc<Inode>> {
        match self.inodes.get_with_link(number).ok_or_else(forgotten)? {
            (_, Link::Relocated) => Err(unmounted()),
            (inode, _) if self.namespace.is_hidden(&inode) => Err(unmounted()),
            (inode, Link::Removed) if matches!(*inode, Inode::Directory(_)) => {
                Err(Error::not_found("the directory was removed"))
            }
            (inode, _) => Ok(inode),
        }
    }

    /// Returns the directory path of an inode, or `None` for the root.
    pub(crate) fn directory(&self, number: u64) -> Result<Option<Path>> {
        match &*self.inode(number)? {
            Inode::Root => Ok(None),
            Inode::Directory(path) => Ok(Some(path.clone())),
            Inode::File(..) | Inode::Draft(_) => Err(Error::not_a_directory("not a directory")),
        }
    }

    /// Looks up `name`, if it is a mount point or leads to one.
    pub(crate) fn mount_entry(&self, name: &EntryName) -> Option<ResolvedEntry> {
        self.namespace.filesystem.nested_mount_points()?;
        let directory = self.directory(name.parent).ok()?;
        self.namespace.resolve_mount_entry(directory.as_ref(), name.name.to_str()?)
    }

    /// Fails if `name` is a mount point or leads to one, and so can't be removed or renamed.
    pub(crate) fn check_holds_no_mount(&self, name: &EntryName) -> Result<()> {
        match self.mount_entry(name).and_then(|it| it.inode.path()) {
            Some(path) => Err(Refusal::MountPoint.error(format!("{path} has a mount"))),
            None => Ok(()),
        }
    }

    pub(crate) fn is_removed(&self, number: u64) -> bool {
        self.drafts.is_some() && self.inodes.state(number).link == Link::Removed
    }

    pub(crate) fn path_of(&self, number: u64) -> Option<Path> {
        self.inodes.get(number).as_deref().and_then(Inode::file_path)
    }

    /// Returns the path of a file that has not lost it on this mount, and its stored version.
    pub(crate) fn version_of(&self, number: u64) -> Option<(Path, Option<FileStatus>)> {
        match &*self.inodes.get_named(number)? {
            Inode::File(path, status) if InodeKind::of(status) == InodeKind::File => {
                Some((path.clone(), Some(status.clone())))
            }
            Inode::Draft(draft) if draft.is_linked() => Some((draft.path(), draft.stored_status())),
            _ => None,
        }
    }

    pub(crate) fn uri_of(&self, path: &Path) -> String {
        let mount = self.namespace.filesystem.mount(&path.mount);
        mount.map(|it| it.store_uri(&path.key)).unwrap_or_default()
    }

    /// Returns the inode that the current request renames, if it is a repeat.
    pub(crate) fn repeated_subject(&self) -> Option<(u64, Arc<Inode>)> {
        let number = self.context.requests.repeated(current_request())?;
        Some((number, self.inodes.get(number)?))
    }

    /// Returns the location of `name`.
    ///
    /// Fails if its mount is read-only or the name is invalid.
    pub(crate) fn locate(&self, name: &EntryName) -> Result<EntryLocation<'_>> {
        let directory = &match &*self.inode(name.parent)? {
            Inode::Directory(directory) => directory.clone(),
            _ => self.trash_of(name).ok_or_else(read_only)?,
        };
        let parent = name.parent;
        let name = &name.name;
        let drafts = self.drafts_of(directory)?;
        if name.len() > NAME_LENGTH_MAX {
            return Err(too_long());
        }
        let name = name.to_str().ok_or_else(|| {
            Refusal::InvalidName.error("file names in a store must be valid UTF-8")
        })?;
        let file = child_path(directory, name)?;
        Ok(EntryLocation {
            drafts,
            parent,
            directory: directory.clone(),
            file,
            name: name.to_owned(),
        })
    }

    /// If `name` is a per-user trash directory at the mount point (`.Trash-UID`, as specified by
    /// freedesktop.org), returns the directory that actually holds it.
    pub(crate) fn trash_of(&self, name: &EntryName) -> Option<Path> {
        let in_root = name.name.to_str().filter(|_| self.inodes.lists_mounts(name.parent))?;
        in_root.strip_prefix(".Trash-")?.parse::<u32>().ok()?;
        let mounts = self.namespace.filesystem.mounts();
        let is_candidate = |name: &str| self.trash.as_ref().is_none_or(|trash| trash == name);
        let mut candidates =
            mounts.iter().filter(|it| it.is_writable && is_candidate(it.name.as_str()));
        let only = candidates.next().filter(|_| candidates.next().is_none())?;
        Some(larder_client::directory::root(only.name.clone()))
    }

    /// Returns the draft table, or `EROFS` if `path` is on a read-only mount.
    pub(crate) fn drafts_of(&self, path: &Path) -> Result<&Drafts> {
        let drafts = self.drafts.as_deref();
        drafts.filter(|_| self.namespace.is_writable(path)).ok_or_else(read_only)
    }

    /// Returns the entries of `directory` that the store may not list: drafts, and new and
    /// emptied directories.
    pub(crate) fn extra_entries(&self, directory: &Path) -> Vec<(String, Inode)> {
        let Some(drafts) = self.drafts.as_ref().filter(|_| self.namespace.is_writable(directory))
        else {
            return Vec::new();
        };
        let start = directory.key.as_str().len();
        let mut files = Vec::new();
        let mut names: BTreeSet<String> = self.directories.emptied.child_names(directory);
        for (path, draft) in drafts.below(directory) {
            let rest = &path.key.as_str()[start..];
            match rest.split_once('/') {
                None => files.push((rest.to_owned(), Inode::Draft(draft))),
                // The store may have no other key in that directory.
                Some((name, _)) if draft.stored().is_none() => _ = names.insert(name.to_owned()),
                Some(_) => {}
            }
        }
        let directories = names.into_iter().filter_map(|name| {
            let path = directory::child(directory, &name, &Node::Directory).ok()?;
            Some((name, Inode::Directory(path)))
        });
        let queued = drafts.staging.queued_directories_in(directory).into_iter().map(|path| {
            (path.key.as_str()[start..].trim_end_matches('/').to_owned(), Inode::Directory(path))
        });
        files.into_iter().chain(directories).chain(queued).collect()
    }

    /// Sets the change time (ctime) of an inode to now.
    pub(crate) fn touch_ctime(&self, number: u64) {
        self.inodes.update_state(number, |state| state.changed = Some(self.context.now()));
    }

    /// Records that an inode now refers to a copy of version `source`. If the copy has a different
    /// version, the kernel's cached pages are dropped at the next open. The data is usually the
    /// same, but some stores copy their current version regardless of the one requested.
    pub(crate) fn record_copy(&self, number: u64, source: &Version, copy: &Version) {
        if source != copy {
            self.inodes.update_state(number, |state| state.is_copied = true);
        }
    }

    /// Returns whether an open may keep the pages that the kernel has cached of an inode.
    pub(crate) fn keeps_cache(&self, number: u64) -> bool {
        if self.drafts.is_none() || !self.inodes.state(number).is_copied {
            return true;
        }
        self.inodes.update_state(number, |state| state.is_copied = false);
        false
    }

    /// Returns whether this mount uploaded the inode to an object store within the batch window.
    pub(crate) fn is_just_saved(&self, number: u64, path: &Path) -> bool {
        let age = self
            .inodes
            .state(number)
            .saved
            .and_then(|it| self.context.now().duration_since(it).ok());
        age.is_some_and(|age| age < BATCH_WINDOW) && self.namespace.is_object_store(path)
    }

    /// Detaches the inode of a removed directory from its path. The kernel refuses to use that
    /// inode for as long as a program or a bind mount holds it, so a directory made again needs
    /// another one.
    pub(crate) fn detach_directory(&self, directory: &Path) {
        let inode = Inode::Directory(directory.clone());
        let number = self.inodes.number(&inode);
        if self.inodes.is_current(number, &inode) {
            self.inodes.detach(number, Link::Removed);
        }
    }

    /// On an immutable mount, the kernel keeps an old name for too long.
    pub(crate) fn follows_renames(&self, path: &Path) -> bool {
        self.coordinator.follows_renames()
            && self.drafts.is_some()
            && self.namespace.may_change(path)
    }
}

impl EntryLocation<'_> {
    /// Returns the entry's path as a directory, with a trailing slash.
    pub(crate) fn as_directory(&self) -> Result<Path> {
        child_path(&self.directory, &format!("{}/", self.name))
    }
}
