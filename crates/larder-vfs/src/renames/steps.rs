// SPDX-License-Identifier: Apache-2.0
//! The three steps of a rename. Each consumes the type that the previous one returns.
//!
//! | step | does | if it fails |
//! |---|---|---|
//! | [`Requested::prepare`] | finds the source, and takes the guards | neither name has changed |
//! | [`Prepared::move_data`] | gives the new name the data | the old name still has it |
//! | [`Moved::finish`] | sees the old name gone, and tells of it | both names may exist |
//!
//! A store that can't rename removes the old name right after its copy, under the locks of the
//! draft or directory. So the move makes that request, and leaves its failure to the last step.

use std::sync::Arc;

use larder_client::{has_marker_name, move_lock::NameGuard, write::Precondition};
use larder_core::{Error, ErrorKind, Path, Result, StoreKind};
use larder_staging::name_conflict;

use super::state::{Renames, fence_removals};
use crate::{
    coordinator::Change,
    handles::{ChangeGuard, DraftHold},
    inodes::Inode,
    names::{EntryLocation, EntryName},
    process::ProcessTask,
    refusal::{cross_device, is_a_directory},
    rename_locks::is_at_or_below,
    request::current_request,
};

/// A rename as its program has asked for it.
#[derive(Debug)]
pub(super) struct Requested<'a> {
    pub(super) renames: &'a Arc<Renames>,
    pub(super) old: &'a EntryName,
    pub(super) new: &'a EntryName,
    /// The precondition on the destination: it is absent, or is this rename's own copy. The store
    /// must check it, because the kernel has checked only its dentry cache.
    pub(super) only_if: Option<Precondition>,
    pub(super) renamer: ProcessTask,
}

/// A rename that has its guards, and has not changed either name.
#[derive(Debug)]
pub(super) struct Prepared<'a> {
    guards: Guards<'a>,
    subject: Subject<'a>,
    only_if: Option<Precondition>,
    renamer: ProcessTask,
}

/// A rename whose new name has the data.
#[derive(Debug)]
pub(super) struct Moved<'a> {
    guards: Guards<'a>,
    subject: Subject<'a>,
    /// The result of removing the old name.
    removal: Result<()>,
}

/// What keeps other changes out of a rename. The fields are released in this order, which is the
/// reverse of that in which they are taken.
#[derive(Debug)]
struct Guards<'a> {
    /// Holds back the calls of other mounts, unless the claim does.
    begin: Option<NameGuard>,
    /// The claim on both names of a file. A directory is claimed once its changes are saved.
    claim: Option<NameGuard>,
    /// Keeps a source that is a draft from becoming a stored version.
    hold: Option<DraftHold>,
    /// Keeps the replaced file from becoming a draft.
    _target: ChangeGuard<'a>,
    /// Keeps the source from becoming a draft.
    _source: ChangeGuard<'a>,
}

/// The inode that is renamed, and its two names.
#[derive(Debug)]
struct Subject<'a> {
    renames: &'a Arc<Renames>,
    number: u64,
    inode: Inode,
    from: EntryLocation<'a>,
    to: EntryLocation<'a>,
    /// The inode's old path. That of a directory ends with a slash.
    source: Path,
    /// The inode's new path.
    target: Path,
    /// Whether the store has directory entries, which it renames itself.
    is_native: bool,
}

impl<'a> Requested<'a> {
    /// Checks the names, claims them and journals the request. Returns `None` if they are the same.
    pub(super) async fn prepare(self) -> Result<Option<Prepared<'a>>> {
        let Self { renames, old, new, only_if, renamer } = self;
        let from = renames.names.locate(old)?;
        let to = renames.names.locate(new)?;
        if from.file.mount != to.file.mount {
            return Err(renames.between_mounts(&from.file, &to.file)?);
        }
        // The kernel requests this no-op if it has two inodes for a file that was just uploaded.
        if from.file == to.file {
            return Ok(None);
        }
        check_not_nested(&from.file, &to.file)?;
        renames.recall(&from.file, &to.file).await?;
        if only_if.is_some() && to.drafts.get(&to.file).is_some() {
            return Err(name_conflict(&to.file));
        }

        let _source = renames.handles.files.changes.begin(from.file.clone());
        let _target = renames.handles.files.preserve_for_readers(to.file.clone()).await;
        let (mut inode, hold) = renames.lookup_held(old).await?;
        let mut guards = Guards { begin: None, claim: None, hold, _target, _source };
        if !matches!(inode, Inode::Directory(_)) {
            guards.claim = renames.claim_names(&from, &to).await?;
        }
        // Another node may have edited the file meanwhile, or renamed a directory above it.
        if renames.coordinator.follows_renames() && guards.claim.is_some() {
            (inode, guards.hold) = renames.lookup_held(old).await?;
            renames.check_still_at(old, &from.file)?;
            renames.check_still_at(new, &to.file)?;
        }

        let number = renames.names.inodes.number(&inode);
        if matches!(&inode, Inode::Draft(draft) if draft.has_unsaved_data()) {
            renames.versions.try_follow(number).await;
        }
        renames.context.requests.begin(current_request(), number);
        renames.locks.check_not_locked(&from.file, inode.file_path().as_slice()).await?;
        Box::pin(renames.locks.reserve_locks(number, &to.file, current_request().number())).await?;

        let is_native = !renames.namespace.is_object_store(&from.file);
        let (source, target) = match &inode {
            Inode::Directory(path) => (path.clone(), to.as_directory()?),
            _ => (from.file.clone(), to.file.clone()),
        };
        if is_native || guards.claim.is_none() {
            guards.begin = renames.announce(&source, &target, None).await;
        }
        let subject = Subject { renames, number, inode, from, to, source, target, is_native };
        Ok(Some(Prepared { guards, subject, only_if, renamer }))
    }
}

impl<'a> Prepared<'a> {
    /// Gives the new name the data, and the inode its new path.
    pub(super) async fn move_data(self) -> Result<Moved<'a>> {
        let Self { guards, subject, only_if, renamer } = self;
        let moving = Box::pin(subject.move_inode(only_if, renamer));
        match fence_removals(guards.claim.as_ref(), moving).await {
            Err(error) if !subject.has_new_path() => Err(error),
            removal => Ok(Moved { guards, subject, removal }),
        }
    }
}

impl Moved<'_> {
    /// Repeats a removal that a lapsed claim has stopped, announces the switch of a native rename,
    /// and releases the guards.
    pub(super) async fn finish(self) -> Result<()> {
        let Self { mut guards, subject, removal } = self;
        let Subject { renames, from, to, .. } = &subject;
        if let Err(error) = removal {
            let lapsed = guards.claim.take_if(|it| it.has_lapsed()).ok_or(error)?;
            Box::pin(renames.resume_lapsed(lapsed, &from.file, &to.file)).await?;
        }
        if subject.is_native {
            renames.announce(&subject.source, &subject.target, Some(&[])).await;
        }
        renames.on_renamed(subject.number, from, to);
        Ok(())
    }
}

impl Subject<'_> {
    async fn move_inode(&self, only_if: Option<Precondition>, renamer: ProcessTask) -> Result<()> {
        let Self { renames, number, inode, from, to, is_native, .. } = self;
        let Renames { namespace, names, saves, .. } = &***renames;
        match inode {
            Inode::Directory(path) => renames.rename_directory(path, to, only_if).await?,
            Inode::File(_, status) if status.is_link() && *is_native => {
                let renaming = namespace.rename_native(&from.file, &to.file, only_if.as_ref());
                if let Some(link) = renames.replacing(to, renaming).await? {
                    names.inodes.rebind(*number, Inode::File(to.file.clone(), link.status));
                }
            }
            Inode::File(_, status)
                if namespace.filesystem.kind(&from.file.mount) == StoreKind::Hdfs =>
            {
                namespace.revalidate(&from.file, status).await?;
                let renaming = namespace.rename_native(&from.file, &to.file, only_if.as_ref());
                renames.replacing(to, renaming).await?;
                names.inodes.rebind(*number, Inode::File(to.file.clone(), status.clone()));
            }
            Inode::Draft(draft) => {
                renames.remove_destination_symlink(to, only_if.as_ref()).await?;
                let renamed = renames.rename_draft(draft, from, to, only_if, renamer).await;
                if renamed.as_ref().is_err_and(|error| error.kind() == ErrorKind::Stale) {
                    // The kernel will retry the rename. Save the batched metadata now, so that the
                    // retry does not find this draft again.
                    saves.save_metadata_now(draft).await;
                }
                renamed?;
            }
            Inode::File(_, status) => {
                renames.remove_destination_symlink(to, only_if.as_ref()).await?;
                renames.rename_version(*number, status, from, to, only_if).await?;
            }
            Inode::Root => return Err(crate::refusal::read_only()),
        }
        Ok(())
    }

    fn has_new_path(&self) -> bool {
        let path = self.renames.names.inodes.get(self.number).and_then(|it| it.path());
        path.as_ref() == Some(&self.target)
    }
}

impl Renames {
    /// Claims both names of a file.
    async fn claim_names(
        &self,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
    ) -> Result<Option<NameGuard>> {
        let change = Change::MoveFile { from: &from.file, to: &to.file };
        let claim = self.resolver.claim_file(change, to, is_a_directory).await?;
        if let Some(claim) = claim.as_ref().filter(|_| !self.context.is_repeat()) {
            self.namespace.filesystem.wait_for_reverse_move(claim, &from.file, &to.file).await?;
        }
        Ok(claim)
    }

    /// Fails with `Stale` if `name` no longer stands for the path `file`.
    fn check_still_at(&self, name: &EntryName, file: &Path) -> Result<()> {
        match self.names.locate(name)?.file == *file {
            true => Ok(()),
            false => Err(Error::stale("the directory was renamed meanwhile")),
        }
    }

    /// Has all mounts save both files, and those that a marker at `to` would stand for.
    async fn recall(&self, from: &Path, to: &Path) -> Result<()> {
        self.names.wait_for_update(from).await?;
        self.versions.recall_for_rename(from, to).await?;
        if has_marker_name(to.key.as_str()) {
            self.names.recall_for_marker(to, 0).await?;
        }
        Ok(())
    }

    async fn rename_directory(
        self: &Arc<Self>,
        path: &Path,
        to: &EntryLocation<'_>,
        only_if: Option<Precondition>,
    ) -> Result<()> {
        let _name = self.resolver.claim_entry(Change::CreateDirectory(&to.file), to).await?;
        // Fail if the destination is a file, because the renamed directory would hide it.
        self.namespace.check_absent(&to.file).await?;
        self.move_directory(path, &to.as_directory()?, only_if).await?;
        Arc::clone(&self.saves).reclaim_names(to.drafts.below(&to.as_directory()?)).await;
        Ok(())
    }

    /// Returns the error for a rename between two mounts. After `EXDEV` a program copies and then
    /// removes the source, which would remove the copy too if both mounts show one location.
    fn between_mounts(&self, from: &Path, to: &Path) -> Result<Error> {
        let filesystem = &self.namespace.filesystem;
        let one = filesystem.mount(&from.mount)?;
        let other = filesystem.mount(&to.mount)?;
        let [source, target] =
            [one.store_uri(&from.key), other.store_uri(&to.key)].map(|it| it + "/");
        Ok(match one.endpoint == other.endpoint && target.starts_with(&source) {
            true => Error::invalid(format!("{to} is {from} or below it, under another name")),
            false => cross_device(),
        })
    }

    /// Looks up a name. If it is a draft, it stays one until the hold is dropped.
    async fn lookup_held(self: &Arc<Self>, name: &EntryName) -> Result<(Inode, Option<DraftHold>)> {
        loop {
            match self.versions.as_followed(self.resolver.lookup_writable(name).await?).await.inode
            {
                Inode::Draft(draft) => match self.versions.hold_or_release(&draft) {
                    None => self.names.locate(name)?.drafts.remove(&draft),
                    hold => return Ok((Inode::Draft(draft), hold)),
                },
                stored => return Ok((stored, None)),
            }
        }
    }
}

/// The kernel misses these cases if another node has moved one directory into the other.
fn check_not_nested(from: &Path, to: &Path) -> Result<()> {
    if is_at_or_below(to, from) {
        return Err(Error::invalid(format!("cannot move {from} into itself")));
    }
    if is_at_or_below(from, to) {
        return Err(Error::not_empty(format!("{to} is not empty")));
    }
    Ok(())
}
