// SPDX-License-Identifier: Apache-2.0
//! Creates files.

use std::{
    fmt::Debug,
    pin::{Pin, pin},
    sync::Arc,
};

use larder_client::{move_lock::NameGuard, write::Precondition};
use larder_core::{
    Attributes, Error, ErrorKind, Ownership, Path, PosixMetadata, Result, UnixMillis,
};
use larder_staging::{Creation, Draft, StatFields, name_conflict};
use rustix::fs::OFlags;

use crate::{
    coordinator::Change,
    handles::DraftHold,
    inodes::{Entry, Inode, InodeKind},
    names::{EntryAction, EntryLocation, EntryName},
    refusal::{Refusal, is_a_directory},
    rename_locks::Intent,
    request::{Request, current_grant, current_request, with_grant},
    saves::SaveReason,
    store::put_small,
    vfs::Vfs,
};

/// What `create` does if the name exists in the store although the kernel's lookup did not find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfExists {
    /// Replace the existing file (`O_TRUNC`).
    Replace,
    /// Open the existing file. The program may want to append to what another client just wrote.
    Open,
    /// Fail with `EEXIST`, also if another node is still creating it (`O_EXCL`).
    Fail,
}

impl Vfs {
    /// Creates an empty draft for a name that the kernel believes does not exist.
    async fn create_draft(
        self: &Arc<Self>,
        name: &EntryName,
        permissions: u16,
        if_exists: IfExists,
    ) -> Result<DraftHold> {
        let location = self.names.locate(name)?;
        self.names.wait_for_name(&location.file).await?;
        let is_exclusive = if_exists == IfExists::Fail;
        let reserves = is_exclusive && self.names.needs_placeholder(&location.file);
        let is_random = is_temporary_name(&location.name, permissions);
        let file = &location.file;
        let mut lock = None;
        if is_exclusive {
            let change = match reserves || is_random {
                true => Change::Create(file),
                false => Change::CreateExclusively(file),
            };
            lock = self.resolver.claim_entry(change, &location).await?;
        }
        let creation = match if_exists {
            _ if reserves => None,
            IfExists::Replace => None,
            IfExists::Open if self.is_unused_in_queued(&location) => Some(Creation::OpenOrCreate),
            IfExists::Open => match self.versions.begin_writing(&location.file).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Some(Creation::OpenOrCreate),
                opened => return opened,
            },
            _ if is_random => Some(Creation::RandomName),
            // The lock's previous holder may have taken the name since its lookup.
            _ if lock.is_some()
                && Box::pin(self.resolver.resolve_stored(&location)).await.is_ok() =>
            {
                self.resolver.check_unused(&location).await?;
                Some(Creation::Exclusive)
            }
            IfExists::Fail => Some(self.queue.create_exclusively(&location).await?),
        };
        if !is_exclusive {
            lock = Box::pin(self.lock_new_file(&location, is_a_directory)).await?;
        }
        self.names.write_probe.check(&location.file).await?;
        let draft = self.new_draft(&location, permissions, creation)?;
        draft.hold_name(lock);
        if reserves {
            Box::pin(self.names.reserve_name(&draft)).await?;
        }
        draft.set_content_type(self.names.content_types.take(&location.file));
        self.names.directories.on_added(&location.directory);
        let draft = self.insert_draft(draft, name, &location, if_exists).await?;
        let draft =
            self.versions.hold(&draft).ok_or_else(|| Error::stale("the draft has ended"))?;
        if if_exists == IfExists::Replace && draft.stat().length > 0 {
            self.set_length(&draft, 0).await?;
        }
        Ok(draft)
    }

    fn new_draft(
        &self,
        location: &EntryLocation<'_>,
        permissions: u16,
        creation: Option<Creation>,
    ) -> Result<Draft> {
        let EntryLocation { drafts, directory, file, .. } = location;
        let modified = self.context.now();
        let stat = StatFields { length: 0, permissions: permissions & 0o777, modified };
        let draft = Draft::create(&drafts.staging, &current_grant(), file.clone(), stat, creation)?;
        draft.set_ownership(self.names.new_ownership(directory, InodeKind::File, permissions));
        Ok(draft)
    }

    /// Returns whether a name is in a queued directory, and no other call has just taken it.
    fn is_unused_in_queued(&self, location: &EntryLocation<'_>) -> bool {
        location.drafts.get(&location.file).is_none()
            && self.names.is_directory_queued(&location.directory)
    }

    /// Gives a new draft its name. Returns the draft of a concurrent call if that came first.
    async fn insert_draft(
        &self,
        draft: Draft,
        name: &EntryName,
        location: &EntryLocation<'_>,
        if_exists: IfExists,
    ) -> Result<Arc<Draft>> {
        let is_exclusive = if_exists == IfExists::Fail;
        let (draft, duplicate) = location.drafts.get_or_insert(draft);
        if let Some(duplicate) = duplicate {
            duplicate.detach();
            if is_exclusive && self.names.needs_placeholder(&location.file) {
                self.names.remove_placeholder(&location.file, duplicate.id).await;
            }
            if is_exclusive {
                return Err(name_conflict(&location.file));
            }
        } else if self.names.locate(name).is_ok_and(|now| now.file != draft.path()) {
            self.versions.discard_draft(&draft);
            return Err(Error::stale("the directory was renamed meanwhile"));
        }
        Ok(draft)
    }

    /// Creates a file for open(2). A lock file with `O_EXCL` is saved at once, so that the open
    /// fails on all machines but one. Only a node on its own may leave it to write-back.
    pub(crate) async fn create_file(
        self: &Arc<Self>,
        name: &EntryName,
        mode: u16,
        flags: OFlags,
    ) -> Result<DraftHold> {
        let if_exists = match flags {
            flags if flags.contains(OFlags::EXCL) => IfExists::Fail,
            flags if flags.contains(OFlags::TRUNC) => IfExists::Replace,
            _ => IfExists::Open,
        };
        let is_saved_now = if_exists == IfExists::Fail
            && is_lock_file(name, flags)
            && Box::pin(self.queue.saves_lock_file(&self.names.locate(name)?.file)).await;
        if !is_saved_now {
            return self.create_draft(name, mode, if_exists).await;
        }
        let begun = self.context.requests.repeated(current_request());
        let draft =
            self.create_draft(name, mode, begun.map_or(IfExists::Fail, |_| IfExists::Open)).await?;
        // The time tells a repeat whether the file is its own.
        let time = UnixMillis::from_system_time(draft.stat().modified).0.cast_unsigned();
        if draft.stored().is_none() {
            draft.make_exclusive();
        } else if begun != Some(time) {
            return Err(name_conflict(&draft.path()));
        }
        self.context.requests.begin(current_request(), time);
        self.saves
            .save(&draft, SaveReason::Call)
            .await
            .inspect_err(|_| self.versions.discard_draft(&draft))?;
        Ok(draft)
    }

    /// Creates a regular file without opening it, and uploads it immediately.
    pub async fn make_file(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
        mode: u16,
    ) -> Result<Entry> {
        let _paths = self.names.lock_paths(Intent::Change, &[name.parent]).await;
        let creation = Box::pin(async {
            let draft = self.create_draft(name, mode, IfExists::Fail).await?;
            if let Err(error) = self.saves.save(&draft, SaveReason::Call).await {
                self.versions.discard_draft(&draft);
                return Err(error);
            }
            let saved = Arc::clone(&draft);
            drop(draft);
            self.versions.retire(&saved);
            Ok(self.resolver.resolve(name).await?.inode)
        });
        let create = pin!(self.create_once(name, creation));
        let inode = self.change_entry(request, EntryAction::Create, name, create).await?;
        Ok(self.caches.new_entry(request, &inode))
    }

    /// Creates a named pipe, a socket or a device file, as an empty object with that mode.
    pub async fn make_special(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
        kind: InodeKind,
        mode: u16,
        device: u32,
    ) -> Result<Entry> {
        let _paths = self.names.lock_paths(Intent::Change, &[name.parent]).await;
        let creation = Box::pin(async {
            let location = self.names.locate(name)?;
            let _lock = self.lock_new_file(&location, name_conflict).await?;
            let EntryLocation { directory, file, .. } = location;
            if !self.namespace.is_object_store(&file) {
                return Err(Refusal::NotPermitted.error("only an object store holds special files"));
            }
            let mut attributes = Attributes::default();
            let owners = self.names.new_ownership(&directory, kind, mode);
            let device = Some(device).filter(|it| *it > 0);
            Ownership { mode: Some(kind.with_mode(mode)), device, ..owners }
                .apply_to(&mut attributes);
            PosixMetadata { permissions: None, modified: Some(self.context.now()) }
                .apply_to(&mut attributes);
            let filesystem = &self.namespace.filesystem;
            let status =
                put_small(filesystem, &file, &[], attributes, Some(Precondition::Absent)).await?;
            self.names.directories.on_added(&directory);
            Ok(Inode::File(file, status))
        });
        let create = pin!(self.create_once(name, creation));
        let inode = self.change_entry(request, EntryAction::Create, name, create).await?;
        Ok(self.caches.new_entry(request, &inode))
    }

    /// Authorizes `action` on a directory entry, and runs `change` with that grant.
    pub(super) async fn change_entry<T>(
        &self,
        request: Request,
        action: EntryAction,
        name: &EntryName,
        change: Pin<&mut impl Future<Output = Result<T>>>,
    ) -> Result<T> {
        let work = pin!(async {
            let grant = self.names.authorize(action, name).await?;
            if !matches!(action, EntryAction::Remove | EntryAction::RemoveDirectory) {
                self.resolver.check_directory(name.parent).await?;
            }
            with_grant(grant, change).await
        });
        self.locks.serve_change(request, None, work).await
    }

    /// Locks the name of a new file or link.
    ///
    /// Fails with `refusal` if a directory has taken it.
    pub(super) async fn lock_new_file(
        &self,
        at: &EntryLocation<'_>,
        refusal: fn(&Path) -> Error,
    ) -> Result<Option<NameGuard>> {
        if !self.namespace.is_object_store(&at.file) {
            return Ok(None);
        }
        self.resolver.claim_file(Change::Create(&at.file), at, refusal).await
    }

    /// Runs `creation`, which creates the file or link `name`. A repeat accepts an existing one.
    pub(super) async fn create_once(
        self: &Arc<Self>,
        name: &EntryName,
        creation: impl Future<Output = Result<Inode>>,
    ) -> Result<Inode> {
        let is_repeat = self.context.begin_change();
        match creation.await {
            Err(error) if is_repeat && error.kind() == ErrorKind::AlreadyExists => {
                let found = self.resolver.lookup_writable(name).await?.inode;
                if matches!(found, Inode::File(..)) { Ok(found) } else { Err(error) }
            }
            created => created,
        }
    }
}

/// Returns whether a new file looks like an rsync temporary file, `.NAME.XXXXXX` from mkstemp(3).
/// Such a file is not a lock, so its existence check can wait until the upload.
fn is_temporary_name(name: &str, permissions: u16) -> bool {
    let (_, end) =
        name.strip_prefix('.').and_then(|rest| rest.rsplit_once('.')).unwrap_or_default();
    let has = |is_such: fn(&u8) -> bool| end.as_bytes().iter().filter(|c| is_such(c)).count();
    let is_mixed = (1..6).contains(&has(u8::is_ascii_uppercase));
    permissions == 0o600 && end.len() == 6 && has(u8::is_ascii_alphanumeric) == 6 && is_mixed
}

/// Returns whether a new file has a lock file's name, or is opened as Python's `filelock` does.
fn is_lock_file(name: &EntryName, flags: OFlags) -> bool {
    let name = name.name.to_string_lossy().to_ascii_lowercase();
    matches!(name.rsplit(['.', '-', '_']).next(), Some("lock" | "lockfile" | "lck" | "pid"))
        || name.starts_with(".~lock.")
        || flags.contains(OFlags::RDWR | OFlags::NONBLOCK)
}
