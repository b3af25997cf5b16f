// SPDX-License-Identifier: Apache-2.0
//! The file system tree: inodes, open files and directories, and the operations on them.
//! Independent of FUSE request and reply types.

use std::{collections::BTreeSet, ffi::OsStr, sync::Arc};

use fuser::{FileAttr, OpenFlags};
use larder_client::{ChangeListener, FileHandle, Filesystem, Node, ReadMedium, directory};
use larder_core::{ByteRange, Error, FileStatus, Path, Result};
use larder_staging::{DataSource, Drafts, StoredFile, mount_journal::MountJournal};
use rustix::fs::OFlags;
use tokio::sync::{Semaphore, SetOnce};

use crate::{
    adoption::PendingRequests,
    attribute::{AttributeDefaults, UsePosixMetadata},
    buffer::{ReplyBuffer, ReplyBuffers},
    executor::ReadPaths,
    faults::{DeclinedInodes, ReadDecision},
    inode::{Inode, InodeTable},
    listing::OpenDirectory,
    mount_changes::CachedMounts,
    namespace::{Namespace, ResolvedEntry},
    open_file::{DraftHandle, OpenFile},
    open_retry::OpenRetries,
    open_table::OpenTable,
    passthrough::{self, IoMode, IoModes},
    process::ProcessTask,
    program::{Callers, CallingProcess, current_grant},
    prune::KernelNotifier,
    read_permits::ReadPermits,
    reopen::DormantFiles,
    small_files::SmallFileMemory,
    write_state::{
        ChangeCount, DirectoryTimes, EmptiedDirectories, OpenLinks, PendingChanges,
        RecentContentTypes, ScanDetector, WritePermissionCache,
    },
    xattr::Xattrs,
};

/// Maximum length of a file name on Linux.
pub(crate) const NAME_LENGTH_MAX: usize = 255;

/// The bit that marks the handle of a draft. Request numbers never reach it.
pub(crate) const DRAFT_HANDLE_BASE: u64 = 1 << 62;

/// All state of the mounted file system.
#[derive(Debug)]
pub(crate) struct Tree {
    pub(crate) namespace: Namespace,
    pub(crate) callers: Callers,
    pub(crate) journal: MountJournal,
    /// The file system's device, as `major:minor`.
    pub(crate) device: String,
    /// Whether a previous process mounted the file system.
    pub(crate) is_adopted: bool,
    pub(crate) requests: Arc<PendingRequests>,
    /// Set once the directory renames of a previous process are completed or rolled back.
    pub(crate) renames_recovered: SetOnce<()>,
    pub(crate) defaults: AttributeDefaults,
    pub(crate) buffers: Arc<ReplyBuffers>,
    pub(crate) read_permits: ReadPermits,
    pub(crate) small_files: SmallFileMemory,
    pub(crate) declined_inodes: DeclinedInodes,
    pub(crate) inodes: InodeTable,
    pub(crate) cached_mounts: CachedMounts,
    pub(crate) notifier: KernelNotifier,
    pub(crate) files: OpenTable<OpenFile>,
    pub(crate) open_retries: OpenRetries,
    pub(crate) dormant: DormantFiles,
    pub(crate) io_modes: IoModes,
    pub(crate) listings: OpenTable<OpenDirectory>,
    /// Files that are being written; `None` if no mount is writable.
    pub(crate) drafts: Option<Arc<Drafts>>,
    pub(crate) draft_handles: OpenTable<DraftHandle>,
    /// Permits for FUSE threads to block on the staging disk. There are fewer permits than threads,
    /// so that reads are still served if that disk hangs.
    pub(crate) disk_permits: Arc<Semaphore>,
    pub(crate) pending_changes: PendingChanges,
    pub(crate) emptied: EmptiedDirectories,
    pub(crate) open_links: OpenLinks,
    pub(crate) write_permissions: WritePermissionCache,
    pub(crate) directory_times: DirectoryTimes,
    pub(crate) scan_detector: ScanDetector,
    pub(crate) content_types: RecentContentTypes,
    /// Whether read-only mounts also show symlinks, permissions and times.
    pub(crate) always_show_posix: bool,
    /// The mount that holds the trash, if configured.
    pub(crate) trash: Option<String>,
}

/// A directory entry as the kernel identifies it: parent inode and name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EntryName<'a> {
    pub(crate) parent: u64,
    pub(crate) name: &'a OsStr,
}

/// An owned [`EntryName`], which can outlive the request.
pub(crate) type OwnedEntryName = (fuser::INodeNo, std::ffi::OsString);

pub(crate) fn name((parent, name): &OwnedEntryName) -> EntryName<'_> {
    EntryName { parent: parent.0, name }
}

/// An open that has not been confirmed to the kernel yet. Dropping it rolls the open back.
#[derive(Debug)]
pub(crate) struct PendingOpen {
    tree: Arc<Tree>,
    pub(crate) file: Arc<OpenFile>,
    is_confirmed: bool,
    /// Set once the open has joined the I/O mode of its inode; holds the backing file, if any.
    mode: Option<IoMode>,
}

impl Drop for PendingOpen {
    fn drop(&mut self) {
        if !self.is_confirmed {
            self.tree.files.remove(self.file.number);
            if self.mode.is_some() {
                self.tree.io_modes.release(self.file.inode);
            }
        }
    }
}

impl ChangeListener for Tree {
    /// Asks the kernel to prune the inode of a replaced file version, so that the next access looks
    /// the name up again. If a program has the file open, the name stays cached until its TTL
    /// expires, which on a writable mount is zero.
    fn on_replaced(&self, path: &Path, previous: &FileStatus) {
        let number = self.inodes.number(&Inode::File(path.clone(), previous.clone()));
        if self.inodes.get(number).is_some() {
            self.notifier.prune(&[number]);
        }
    }
}

impl Tree {
    /// Looks up a name. The caller must pass the result to [`Tree::remember`] when it replies to
    /// the kernel.
    pub(crate) async fn lookup(self: &Arc<Self>, name: EntryName<'_>) -> Result<ResolvedEntry> {
        let parent = self.inode(name.parent)?;
        let is_writable = match &*parent {
            Inode::Directory(directory) => self.is_writable(directory),
            _ => self.trash_of(name).is_some(),
        };
        // The slow paths are boxed to keep the future of every lookup small.
        if is_writable {
            return Box::pin(self.lookup_writable(name)).await;
        }
        // Keys are UTF-8, so any other name cannot exist.
        let name = name.name.to_str();
        let name = name.ok_or_else(|| Error::not_found("the name is not valid UTF-8"))?;
        match &*parent {
            Inode::Directory(directory) if self.always_show_posix => {
                let named = Box::pin(self.resolve_nofollow(directory, name)).await?;
                Box::pin(self.fill_metadata(directory, name, named)).await
            }
            _ => self.namespace.resolve(&parent, name).await,
        }
    }

    /// Increments the lookup count of `inode` and returns its attributes.
    pub(crate) fn remember(&self, inode: &Inode) -> FileAttr {
        let number = self.inodes.remember(inode);
        if let Some(candidates) = self.inodes.prune_candidates() {
            self.notifier.prune(&candidates);
        }
        match inode {
            // Prefer the inode already in the table. An inode built from a listing has less
            // metadata and would show a different modification time.
            Inode::File(path, _) if self.shows_posix(path) => {
                self.attributes_of(number, self.inodes.get(number).as_deref().unwrap_or(inode))
            }
            _ => self.attributes_of(number, inode),
        }
    }

    /// Returns whether the mount of `path` is writable, and therefore stores permissions and times.
    pub(crate) fn is_writable(&self, path: &Path) -> bool {
        self.drafts.is_some() && self.namespace.filesystem().is_writable(&path.mount)
    }

    /// Returns whether the mount of `path` shows symlinks, permissions and times.
    pub(crate) fn shows_posix(&self, path: &Path) -> bool {
        self.always_show_posix || self.is_writable(path)
    }

    pub(crate) fn attributes_of(&self, number: u64, inode: &Inode) -> FileAttr {
        let posix = match inode {
            Inode::File(path, _) if self.shows_posix(path) => UsePosixMetadata::Yes,
            _ => UsePosixMetadata::No,
        };
        let mut attributes = self.defaults.attributes(number, inode, posix);
        if let Inode::Directory(path) = inode
            && let Some(time) = self.directory_times.get(path)
        {
            (attributes.mtime, attributes.ctime) = (time, time);
        }
        if self.drafts.is_some()
            && let Some(changed) = self.inodes.times(number).changed
        {
            attributes.ctime = changed
                .max(Some(attributes.ctime).filter(|it| *it <= self.now()).unwrap_or(changed));
        }
        attributes
    }

    pub(crate) fn forget(&self, number: u64, count: u64) {
        self.inodes.forget(number, count);
    }

    pub(crate) fn attributes(&self, number: u64) -> Result<FileAttr> {
        Ok(self.attributes_of(number, &*self.inode(number)?))
    }

    /// Opens the stored version `number` for `program`.
    pub(crate) async fn open(
        self: &Arc<Self>,
        number: u64,
        flags: OpenFlags,
        program: CallingProcess,
    ) -> Result<PendingOpen> {
        if let Some(opening) = self.finish_retry(program, number) {
            return Ok(opening);
        }
        let (inode, changes) = (&*self.inode(number)?, self.pending_changes.count());
        let opening = self.begin_open(number, self.namespace.open(inode).await?, program);
        self.choose_mode(opening, inode, flags, changes).await
    }

    /// Adds a file to the open-file table, so that a replacement or removal sees that it is open.
    pub(crate) fn begin_open(
        self: &Arc<Self>,
        number: u64,
        handle: FileHandle,
        program: CallingProcess,
    ) -> PendingOpen {
        let permits = self.read_permits.for_mount(&handle.path().mount);
        let numbers = (program.request.number(), number);
        let file = Arc::new(OpenFile::new(handle, numbers, program.user, permits));
        self.files.insert(file.number, Arc::clone(&file));
        PendingOpen { tree: Arc::clone(self), file, is_confirmed: false, mode: None }
    }

    /// Decides whether the kernel reads a file directly. Its open began at `changes`.
    pub(crate) async fn choose_mode(
        &self,
        mut opening: PendingOpen,
        inode: &Inode,
        flags: OpenFlags,
        changes: ChangeCount,
    ) -> Result<PendingOpen> {
        let is_direct = OFlags::from_bits_retain(flags.0.cast_unsigned()).contains(OFlags::DIRECT);
        let medium = if is_direct { ReadMedium::Disk } else { ReadMedium::Memory };
        let number = opening.file.inode;
        let handle = opening.file.handle();
        let filesystem = self.namespace.filesystem();
        let wants_local = passthrough::pays_off(handle.status().length, medium)
            && self.io_modes.disabled_reason().is_none();
        let mut local = None;
        if wants_local && self.io_modes.is_undecided(number) {
            local = Box::pin(filesystem.local_file(handle, medium)).await;
        }
        // Only the final mode tells whether the file survives a change without a copy.
        if opening.mode.insert(self.io_modes.acquire(number, local)?).is_none() {
            self.preserve_if_changing(&opening.file, inode, changes).await?;
            if wants_local {
                filesystem.record_regular_open(handle);
            }
        }
        Ok(opening)
    }

    /// Completes an open just before the reply is sent. Returns the handle number and the I/O mode.
    pub(crate) fn confirm_open(&self, mut opening: PendingOpen) -> (u64, IoMode) {
        let backing = opening.mode.take().flatten();
        opening.file.confirm(&self.journal, backing.as_ref().map(|backing| backing.id));
        opening.is_confirmed = true;
        (opening.file.number, backing)
    }

    /// Records a passthrough open in the statistics. The returned future may run after the file is
    /// closed.
    pub(crate) fn count_passthrough(
        self: &Arc<Self>,
        number: u64,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (tree, file) = (Arc::clone(self), self.files.get(number));
        async move {
            if let Ok(file) = file {
                tree.namespace.filesystem().count_local(file.handle()).await;
            }
        }
    }

    /// Returns the data source of a handle, and its open file unless it is a draft.
    pub(crate) fn source(&self, number: u64) -> Result<(DataSource, Option<Arc<OpenFile>>)> {
        if number >= DRAFT_HANDLE_BASE {
            return Ok((self.draft_handles.get(number)?.draft.source(), None));
        }
        let file = self.files.get(number).or_else(|_| self.wake(number))?;
        let copy = file.copy.get().cloned();
        let stored = || DataSource::Stored(Arc::clone(&file.stored));
        Ok((copy.map_or_else(stored, DataSource::Staged), Some(file)))
    }

    /// Closes an open file that the kernel has released.
    pub(crate) fn release(&self, number: u64) {
        if let Some(file) = self.files.remove(number) {
            file.record.remove();
            self.io_modes.release(file.inode);
        } else if let Some(inode) = self.dormant.remove(number) {
            self.io_modes.release(inode);
        }
    }

    /// Returns the fast path and the full path for a read of `file`. If `buffered` names the open
    /// file and the calling thread, the read may be declined, which gives no buffer.
    pub(crate) fn read(
        self: Arc<Self>,
        file: Arc<StoredFile>,
        offset: u64,
        size: u32,
        buffered: Option<(Arc<OpenFile>, ProcessTask)>,
    ) -> ReadPaths<
        impl Future<Output = Option<Option<ReplyBuffer>>>,
        impl Future<Output = Result<Option<ReplyBuffer>>>,
    > {
        let (tree, open) = (Arc::clone(&self), Arc::clone(&file));
        let resident = async move {
            let (filesystem, mut buffer) = tree.buffer(size);
            let into = buffer.as_mut_slice();
            let length = filesystem.read_resident(&open.handle, offset, into).await?;
            buffer.truncate(length);
            Some(Some(buffer))
        };
        let full = async move {
            let range = ByteRange::new(offset, offset.saturating_add(size.into()));
            let decision = match buffered.filter(|(open, _)| open.faults.applies_to(range)) {
                Some((open, thread)) => {
                    let filesystem = &**self.namespace.filesystem();
                    let file = (filesystem, open.handle());
                    let decision = Box::pin(open.faults.decide(file, thread, range)).await;
                    if decision == ReadDecision::Decline {
                        let now = filesystem.clock().elapsed();
                        self.declined_inodes.record(open.inode, range.length(), now);
                    }
                    decision
                }
                None => ReadDecision::Serve,
            };
            let ahead = match decision {
                ReadDecision::Serve => None,
                ReadDecision::ServeWithAhead(bytes) => Some(bytes),
                ReadDecision::Decline => return Ok(None),
            };
            let (filesystem, mut buffer) = self.buffer(size);
            let into = buffer.as_mut_slice();
            let length = filesystem.read_with_ahead(&file.handle, offset, into, ahead).await?;
            buffer.truncate(length);
            Ok(Some(buffer))
        };
        ReadPaths { resident, full }
    }

    fn buffer(&self, size: u32) -> (&Arc<Filesystem>, ReplyBuffer) {
        (self.namespace.filesystem(), Arc::clone(&self.buffers).take(size as usize))
    }

    /// Returns the directory path of an inode, or `None` for the root.
    pub(crate) fn directory(&self, number: u64) -> Result<Option<Path>> {
        match &*self.inode(number)? {
            Inode::Root => Ok(None),
            Inode::Directory(path) => Ok(Some(path.clone())),
            Inode::File(..) | Inode::Draft(_) => Err(Error::not_a_directory("not a directory")),
        }
    }

    /// Returns the entries of `directory` that the store may not list: drafts and emptied
    /// directories.
    pub(crate) fn extra_entries(&self, directory: &Path) -> Vec<(String, Inode)> {
        let Some(drafts) = self.drafts.as_ref().filter(|_| self.is_writable(directory)) else {
            return Vec::new();
        };
        let start = directory.key.as_str().len();
        let files = drafts.below(directory).into_iter().filter_map(|(path, draft)| {
            let name = &path.key.as_str()[start..];
            (!name.contains('/')).then(|| (name.to_owned(), Inode::Draft(draft)))
        });
        let names: BTreeSet<String> = self.emptied.child_names(directory);
        let directories = names.into_iter().filter_map(|name| {
            let path = directory::child(directory, &name, &Node::Directory).ok()?;
            Some((name, Inode::Directory(path)))
        });
        files.chain(directories).collect()
    }

    /// Returns the extended attributes of an inode.
    pub(crate) async fn xattrs(&self, number: u64) -> Result<Xattrs> {
        let inode = self.inode(number)?;
        let path = match &*inode {
            Inode::Root => return Ok(Xattrs::default()),
            Inode::Directory(path) | Inode::File(path, _) => path.clone(),
            Inode::Draft(draft) => draft.path(),
        };
        let filesystem = self.namespace.filesystem();
        let grant = filesystem.authorize_known(&current_grant(), &path).await?;
        let explanation = filesystem.explain(&grant, &path).await?;
        Ok(Xattrs::new(&inode, explanation))
    }

    pub(crate) fn inode(&self, number: u64) -> Result<Arc<Inode>> {
        let inode = self.inodes.get(number);
        inode.ok_or_else(|| {
            Error::stale("the kernel requested an inode that it has already forgotten")
        })
    }
}
