// SPDX-License-Identifier: Apache-2.0
//! Authorization of operations. Each operation is authorized in full before it starts, and
//! runs with the resulting [`Grant`].

use std::{fmt::Debug, time::Duration};

use larder_client::{
    Filesystem, Grant, LookupGrant,
    rights::{
        AccessRequest, Scope,
        action::{DELETE, GET, LIST, PUT},
    },
};
use larder_core::{Error, Key, Path, Result, SnapshotName};
use rustix::fs::{Access, OFlags};

use super::tree::{EntryName, Names};
use crate::{
    inodes::{Inode, MOUNT_TTL},
    refusal::read_only,
    request::{Request, current_grant},
    store::NamespaceSettings,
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

impl Names {
    fn filesystem(&self) -> &Filesystem {
        &self.namespace.filesystem
    }

    /// Returns whether a policy applies to the user.
    pub(crate) fn is_restricted(&self, grant: &Grant) -> bool {
        self.filesystem().identity(grant).is_some()
    }

    /// Shortens a name's TTL when access control is enabled. The kernel shares its dentry cache
    /// between all users, so a cached name skips the permission check.
    pub(crate) fn shared_ttl(&self, ttl: Duration) -> Duration {
        let rights = self.filesystem().rights();
        if self.context.callers.key.is_some() {
            return ttl.min(MOUNT_TTL);
        }
        let NamespaceSettings { allows_others, .. } = self.namespace.settings;
        if rights.has_per_user_keys() || (allows_others && rights.has_cluster_users()) {
            return Duration::ZERO;
        }
        rights.user_identity(self.defaults.uid).map_or(ttl, |_| ttl.min(MOUNT_TTL))
    }

    /// Returns the parent directory of `name`, or `None` for the root.
    fn parent_path(&self, name: &EntryName) -> Result<Option<Path>> {
        Ok(self.directory(name.parent)?.or_else(|| self.trash_of(name)))
    }

    fn entry_path(&self, name: &EntryName, suffix: &str) -> Result<Path> {
        let text = name.name.to_string_lossy();
        match self.parent_path(name)? {
            Some(parent) => {
                Ok(Path::new(parent.mount, Key::new(&format!("{}{text}{suffix}", parent.key))?))
            }
            None => text.parse().map_err(|_| Error::not_found("no such mount")),
        }
    }

    pub(crate) async fn authorize_lookup(&self, name: &EntryName) -> Result<LookupGrant> {
        let filesystem = self.filesystem();
        let grant = current_grant();
        let path = self.entry_path(name, "")?;
        if self.parent_path(name)?.is_some() {
            return filesystem.visibility().authorize_lookup(&grant, &path).await;
        }
        match filesystem.visibility().shows_mount(&grant, path.mount.as_str()) {
            true => Ok(LookupGrant { grant, shows_file: false }),
            false => Err(Error::not_found("no such mount")),
        }
    }

    pub(crate) async fn authorize_listing(&self, directory: &Path) -> Result<Grant> {
        let filesystem = self.filesystem();
        let grant = filesystem.authorize(&current_grant(), &access_request(LIST, directory))?;
        let mount = &directory.mount;
        let prefix = directory.key.as_str();
        if self.is_restricted(&grant) {
            let delegated = filesystem.delegated();
            Box::pin(delegated.authorize_listing_at_store(&grant, mount, prefix, Some("/")))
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
        let filesystem = self.filesystem();
        let caller = current_grant();
        let Some(identity) = filesystem.identity(&caller) else { return true };
        let Some(directory) = directory else {
            return filesystem
                .visibility()
                .lists_mount(&caller, &SnapshotName::encode_user_input(name));
        };
        let key = [directory.key.as_str(), name, if is_directory { "/" } else { "" }].concat();
        !identity.hides(&access_request(LIST, directory), &key, &caller.context())
    }

    pub(crate) async fn authorize(
        &self,
        entry_action: EntryAction,
        name: &EntryName,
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
        let path = self.entry_path(name, suffix)?;
        self.extend(&mut grant, action, &path)?;
        if matches!(entry_action, EntryAction::Link) {
            self.check_may_link(&grant, &path)?;
        }
        self.filesystem().authorizer().throttle(&grant).await.map(|()| grant)
    }

    /// Authorizes a restricted user to move the inode `moved`.
    pub(crate) async fn authorize_move(
        &self,
        moved: &Inode,
        old: &EntryName,
        new: &EntryName,
    ) -> Result<Grant> {
        let filesystem = self.filesystem();
        let mut grant = current_grant();
        let is_directory = matches!(moved, Inode::Directory(_));
        let suffix = if is_directory { "/" } else { "" };
        let from = self.entry_path(old, suffix)?;
        let to = self.entry_path(new, suffix)?;
        for (action, path) in [(GET, &from), (DELETE, &from), (PUT, &to)] {
            self.extend(&mut grant, action, path)?;
            if is_directory {
                let scope = Scope::Prefix(path.key.as_str());
                filesystem.authorizer().extend_grant(
                    &mut grant,
                    &AccessRequest { scope, ..access_request(action, path) },
                )?;
            }
        }
        // Moving a relative symlink changes its target, so it needs the same permission as creating
        // a link at the destination.
        if !self.may_link(&grant, &to) {
            let moves_link = match moved {
                Inode::File(_, status) => status.is_link(),
                Inode::Directory(_) => Box::pin(self.namespace.contains_symlink(&from)).await?,
                Inode::Root | Inode::Draft(_) => false,
            };
            if moves_link {
                self.check_may_link(&grant, &to)?;
            }
        }
        filesystem.authorizer().throttle(&grant).await.map(|()| grant)
    }

    /// Returns the permissions needed to create a link at `path`. A native link gives access to its
    /// target, so it requires read and write access to the entire mount.
    fn link_permissions<'a>(&self, path: &'a Path) -> impl Iterator<Item = AccessRequest<'a>> {
        let actions: &[&str] = if self.namespace.is_object_store(path) { &[] } else { &[GET, PUT] };
        actions.iter().map(|action| AccessRequest {
            scope: Scope::Prefix(""),
            ..access_request(action, path)
        })
    }

    fn may_link(&self, grant: &Grant, path: &Path) -> bool {
        self.link_permissions(path)
            .all(|it| self.filesystem().authorizer().evaluate(grant, &it).allowed)
    }

    fn check_may_link(&self, grant: &Grant, path: &Path) -> Result<()> {
        self.link_permissions(path)
            .try_for_each(|it| self.filesystem().authorizer().reauthorize(grant, &it))
    }

    /// Authorizes the open of a draft, or of a file for writing. Reading a stored version is
    /// checked by the file system's `open`.
    pub(crate) fn authorize_open(
        &self,
        request: Request,
        number: u64,
        flags: OFlags,
    ) -> Result<Grant> {
        let mask = match flags & OFlags::ACCMODE {
            OFlags::RDONLY => Access::READ_OK,
            OFlags::WRONLY => Access::WRITE_OK,
            _ => Access::READ_OK | Access::WRITE_OK,
        };
        self.authorize_inode(request, number, mask)
    }

    pub(crate) fn authorize_inode(
        &self,
        request: Request,
        number: u64,
        mask: Access,
    ) -> Result<Grant> {
        // On a read-only mount, such a draft only serves the readers of a file that has changed.
        if mask.contains(Access::WRITE_OK)
            && let Some(Inode::Draft(draft)) = self.inodes.get(number).as_deref()
            && draft.has_no_writer()
            && !self.namespace.is_writable(&draft.path())
        {
            return Err(read_only());
        }
        let mut grant = self.context.callers.grant(request.user);
        if !self.is_restricted(&grant) {
            return Ok(grant);
        }
        let (read, path) = match &*self.inode(number)? {
            Inode::Root => return Ok(grant),
            Inode::Directory(path) => (LIST, path.clone()),
            Inode::File(path, _) => (GET, path.clone()),
            Inode::Draft(draft) => (GET, draft.path()),
        };
        for (bit, action) in [(Access::READ_OK, read), (Access::WRITE_OK, PUT)] {
            if mask.contains(bit) {
                self.extend(&mut grant, action, &path)?;
            }
        }
        Ok(grant)
    }

    /// Authorizes `request` to write the file `path`.
    pub(crate) fn authorize_write(&self, request: Request, path: &Path) -> Result<Grant> {
        let mut grant = self.context.callers.grant(request.user);
        if self.is_restricted(&grant) {
            self.extend(&mut grant, PUT, path)?;
        }
        Ok(grant)
    }

    fn extend(&self, grant: &mut Grant, action: &str, path: &Path) -> Result<()> {
        self.filesystem().authorizer().extend_grant(grant, &access_request(action, path))?;
        if matches!(action, GET | LIST) {
            Ok(())
        } else {
            self.filesystem().authorizer().check_direct_write(grant, &path.mount)
        }
    }
}

fn access_request<'a>(action: &'a str, path: &'a Path) -> AccessRequest<'a> {
    let key = path.key.as_str();
    let scope =
        if action == LIST { Scope::Listing(Some(key), Some("/")) } else { Scope::File(key) };
    AccessRequest { action, mount: path.mount.as_str(), scope }
}
