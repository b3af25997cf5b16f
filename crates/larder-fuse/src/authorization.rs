// SPDX-License-Identifier: Apache-2.0
//! Authorization of FUSE operations. Each operation is authorized in full before it starts, and
//! runs with the resulting [`Grant`].

use std::{sync::Arc, time::Duration};

use fuser::{AccessFlags, FileAttr, OpenAccMode};
use larder_client::{
    Filesystem, Grant, LookupGrant, directory,
    rights::{
        AccessRequest, Scope,
        action::{DELETE, GET, LIST, PUT},
    },
};
use larder_core::{Error, Key, MountName, Path, Result, SnapshotName};

use crate::{
    attribute::{MOUNT_TTL, attribute_ttl},
    inode::{Inode, ROOT},
    namespace::ResolvedEntry,
    program::{CallingProcess, current_grant, with_grant},
    tree::{EntryName, OwnedEntryName, Tree, name},
};

/// An operation on a directory entry that needs authorization.
#[derive(Debug, Clone, Copy)]
pub(crate) enum EntryAction {
    Create,
    CreateDirectory,
    Link,
    Remove,
    RemoveDirectory,
}

fn access_request<'a>(action: &'a str, path: &'a Path) -> AccessRequest<'a> {
    let key = path.key.as_str();
    let scope =
        if action == LIST { Scope::Listing(Some(key), Some("/")) } else { Scope::File(key) };
    AccessRequest { action, mount: path.mount.as_str(), scope }
}

impl Tree {
    fn filesystem(&self) -> &Filesystem {
        self.namespace.filesystem()
    }

    /// Returns whether a policy applies to the user.
    fn is_restricted(&self, grant: &Grant) -> bool {
        self.filesystem().identity(grant).is_some()
    }

    /// Shortens a name's TTL when access control is enabled. The kernel shares its dentry cache
    /// between all users, so a cached name skips the permission check.
    pub(crate) fn shared_ttl(&self, ttl: Duration) -> Duration {
        let rights = self.filesystem().rights();
        if self.callers.key.is_some() {
            return ttl.min(MOUNT_TTL);
        }
        if rights.has_per_user_keys() {
            return Duration::ZERO;
        }
        rights.user_identity(0).map_or(ttl, |_| ttl.min(MOUNT_TTL))
    }

    /// Returns the attributes as `program` sees them.
    ///
    /// With per-user policies, the caller appears as the file's owner, for two reasons. Git rejects
    /// a repository that belongs to another user. And `cp -p` sets an ACL before it sets the mode,
    /// which the kernel allows only for the owner.
    pub(crate) fn seen_by(&self, program: CallingProcess, attributes: FileAttr) -> FileAttr {
        match self.callers.ignores_modes() {
            true => FileAttr { uid: program.user, ..attributes },
            false => attributes,
        }
    }

    /// Returns how long the kernel may cache the attributes of `inode`. No lookup refreshes the
    /// owner of a directory that is the root of a bind mount, so a key's mount keeps this short.
    pub(crate) fn attribute_ttl(&self, inode: &Inode) -> Duration {
        match (&self.callers.key, inode) {
            (Some(_), Inode::Directory(_)) => MOUNT_TTL,
            _ => attribute_ttl(inode),
        }
    }

    /// Returns the parent directory of `name`, or `None` for the root.
    fn parent_path(&self, name: EntryName<'_>) -> Result<Option<Path>> {
        Ok(self.directory(name.parent)?.or_else(|| self.trash_of(name)))
    }

    fn entry_path(&self, name: EntryName<'_>, suffix: &str) -> Result<Path> {
        let text = name.name.to_string_lossy();
        match self.parent_path(name)? {
            Some(parent) => {
                Ok(Path::new(parent.mount, Key::new(&format!("{}{text}{suffix}", parent.key))?))
            }
            None => MountName::from_user_input(&text)
                .map(directory::root)
                .map_err(|_| Error::not_found("no such mount")),
        }
    }

    /// Looks up a name on behalf of a program. The program sees only files that it may list, read
    /// or modify, and their ancestor directories.
    pub(crate) async fn lookup_visible(
        self: &Arc<Self>,
        name: EntryName<'_>,
    ) -> Result<ResolvedEntry> {
        if name.parent == ROOT
            && let Ok(mount) = MountName::from_user_input(&name.name.to_string_lossy())
        {
            self.filesystem().discover(mount.as_str()).await?;
        }
        if !self.is_restricted(&current_grant()) {
            return self.lookup(name).await;
        }
        let LookupGrant { grant, shows_file } = Box::pin(self.authorize_lookup(name)).await?;
        match Box::pin(with_grant(grant, self.lookup(name))).await? {
            found if shows_file || matches!(found.inode, Inode::Directory(_)) => {
                Ok(ResolvedEntry { ttl: self.shared_ttl(found.ttl), ..found })
            }
            _ => Err(Error::not_found("no such directory")),
        }
    }

    async fn authorize_lookup(&self, name: EntryName<'_>) -> Result<LookupGrant> {
        let (filesystem, grant, path) =
            (self.filesystem(), current_grant(), self.entry_path(name, "")?);
        if self.parent_path(name)?.is_some() {
            return filesystem.authorize_lookup(&grant, &path).await;
        }
        match filesystem.shows_mount(&grant, path.mount.as_str()) {
            true => Ok(LookupGrant { grant, shows_file: false }),
            false => Err(Error::not_found("no such mount")),
        }
    }

    pub(crate) async fn authorize_listing(&self, directory: &Path) -> Result<Grant> {
        let filesystem = self.filesystem();
        let grant = filesystem.authorize(&current_grant(), &access_request(LIST, directory))?;
        let (mount, prefix) = (&directory.mount, directory.key.as_str());
        if self.is_restricted(&grant) {
            Box::pin(filesystem.authorize_listing_at_store(&grant, mount, prefix, Some("/")))
                .await?;
        }
        Ok(grant)
    }

    /// Returns whether the entry `name` is visible to the caller, whose listing of the directory is
    /// already authorized.
    pub(crate) fn is_name_visible(
        &self,
        directory: Option<&Path>,
        name: &str,
        is_directory: bool,
    ) -> bool {
        let (filesystem, caller) = (self.filesystem(), current_grant());
        let Some(identity) = filesystem.identity(&caller) else { return true };
        let Some(directory) = directory else {
            return filesystem.lists_mount(&caller, &SnapshotName::encode_user_input(name));
        };
        let key = [directory.key.as_str(), name, if is_directory { "/" } else { "" }].concat();
        !identity.hides(&access_request(LIST, directory), &key, &caller.context())
    }

    pub(crate) async fn authorize(
        self: Arc<Self>,
        entry_action: EntryAction,
        entry_name: OwnedEntryName,
    ) -> Result<Grant> {
        let mut grant = current_grant();
        if !self.is_restricted(&grant) {
            return Ok(grant);
        }
        let (action, suffix) = match entry_action {
            EntryAction::Create | EntryAction::Link => (PUT, ""),
            EntryAction::CreateDirectory => (PUT, "/"),
            EntryAction::Remove => (DELETE, ""),
            EntryAction::RemoveDirectory => (DELETE, "/"),
        };
        let path = self.entry_path(name(&entry_name), suffix)?;
        self.extend(&mut grant, action, &path)?;
        if matches!(entry_action, EntryAction::Link) {
            self.check_may_link(&grant, &path)?;
        }
        self.filesystem().throttle(&grant).await.map(|()| grant)
    }

    pub(crate) async fn authorize_rename(
        self: Arc<Self>,
        old: OwnedEntryName,
        new: OwnedEntryName,
    ) -> Result<Grant> {
        let (filesystem, mut grant) = (self.filesystem(), current_grant());
        if !self.is_restricted(&grant) {
            return Ok(grant);
        }
        let (old, new) = (name(&old), name(&new));
        let moved = match self.repeated_subject() {
            Some((_, inode)) => Inode::clone(&inode),
            None => Box::pin(self.lookup_visible(old)).await?.inode,
        };
        let is_directory = matches!(moved, Inode::Directory(_));
        let suffix = if is_directory { "/" } else { "" };
        let (from, to) = (self.entry_path(old, suffix)?, self.entry_path(new, suffix)?);
        for (action, path) in [(GET, &from), (DELETE, &from), (PUT, &to)] {
            self.extend(&mut grant, action, path)?;
            if is_directory {
                let scope = Scope::Prefix(path.key.as_str());
                filesystem.extend_grant(
                    &mut grant,
                    &AccessRequest { scope, ..access_request(action, path) },
                )?;
            }
        }
        // Moving a relative symlink changes its target, so it needs the same permission as creating
        // a link at the destination.
        if !self.may_link(&grant, &to) {
            let moves_link = match &moved {
                Inode::File(_, status) => status.is_link(),
                Inode::Directory(_) => Box::pin(self.contains_symlink(&from)).await?,
                Inode::Root | Inode::Draft(_) => false,
            };
            if moves_link {
                self.check_may_link(&grant, &to)?;
            }
        }
        filesystem.throttle(&grant).await.map(|()| grant)
    }

    /// Returns the permissions needed to create a link at `path`. A native link gives access to its
    /// target, so it requires read and write access to the entire mount.
    fn link_permissions<'a>(&self, path: &'a Path) -> impl Iterator<Item = AccessRequest<'a>> {
        let actions: &[&str] = if self.is_object_store(path) { &[] } else { &[GET, PUT] };
        actions.iter().map(|action| AccessRequest {
            scope: Scope::Prefix(""),
            ..access_request(action, path)
        })
    }

    fn may_link(&self, grant: &Grant, path: &Path) -> bool {
        self.link_permissions(path).all(|it| self.filesystem().evaluate(grant, &it).allowed)
    }

    fn check_may_link(&self, grant: &Grant, path: &Path) -> Result<()> {
        self.link_permissions(path).try_for_each(|it| self.filesystem().reauthorize(grant, &it))
    }

    /// Authorizes an open. Read-only opens of stored versions are checked later, by the file
    /// system's `open`.
    pub(crate) fn authorize_open(
        &self,
        program: CallingProcess,
        number: u64,
        mode: OpenAccMode,
    ) -> Result<Grant> {
        let mask = match mode {
            OpenAccMode::O_RDONLY if matches!(*self.inode(number)?, Inode::File(..)) => {
                return Ok(self.callers.grant(program.user));
            }
            OpenAccMode::O_RDONLY => AccessFlags::R_OK,
            OpenAccMode::O_WRONLY => AccessFlags::W_OK,
            OpenAccMode::O_RDWR => AccessFlags::R_OK | AccessFlags::W_OK,
        };
        self.authorize_inode(program, number, mask)
    }

    pub(crate) fn authorize_inode(
        &self,
        program: CallingProcess,
        number: u64,
        mask: AccessFlags,
    ) -> Result<Grant> {
        let mut grant = self.callers.grant(program.user);
        if !self.is_restricted(&grant) {
            return Ok(grant);
        }
        let (read, path) = match &*self.inode(number)? {
            Inode::Root => return Ok(grant),
            Inode::Directory(path) => (LIST, path.clone()),
            Inode::File(path, _) => (GET, path.clone()),
            Inode::Draft(draft) => (GET, draft.path()),
        };
        for (bit, action) in [(AccessFlags::R_OK, read), (AccessFlags::W_OK, PUT)] {
            if mask.contains(bit) {
                self.extend(&mut grant, action, &path)?;
            }
        }
        Ok(grant)
    }

    /// Authorizes `program` to write the file `path`.
    pub(crate) fn authorize_write(&self, program: CallingProcess, path: &Path) -> Result<Grant> {
        let mut grant = self.callers.grant(program.user);
        if self.is_restricted(&grant) {
            self.extend(&mut grant, PUT, path)?;
        }
        Ok(grant)
    }

    fn extend(&self, grant: &mut Grant, action: &str, path: &Path) -> Result<()> {
        self.filesystem().extend_grant(grant, &access_request(action, path))?;
        if matches!(action, GET | LIST) {
            Ok(())
        } else {
            self.filesystem().check_direct_write(grant, &path.mount)
        }
    }
}
