// SPDX-License-Identifier: Apache-2.0
//! Reads extended attributes: those that programs have set, and those that expose the cache state.
//!
//! The former are part of the metadata that a lookup has fetched for the mode. So a program that
//! lists the attributes of every file, as `cp -a` does, sends no further request to the store.
//!
//! | name | value |
//! |---|---|
//! | `user.larder.uri` | the file's URI in its store |
//! | `user.larder.version` | the store's version that an open would read |
//! | `user.larder.age_ms` | time since the store confirmed that version |
//! | `user.larder.resident_pages` | pages cached on the owner's disk |
//! | `user.larder.total_pages` | total pages in the file |
//!
//! One of these is absent while its value is unknown. Directories have only `uri`, and the root has
//! none. They can be read by name but are not listed, because `cp -a`, `mv` and `rsync -X` copy all
//! listed attributes.

use std::{pin::pin, sync::Arc};

use larder_client::{Caller, message::StatRequest};
use larder_core::{Error, FileStatus, Freshness, Path, Result, Xattrs};
use rustix::fs::Access;

use crate::{
    inodes::Inode,
    refusal::no_attribute,
    request::{Request, current_grant},
    vfs::Vfs,
};

/// Larder's own attribute, and before a dot the prefix of its others.
const RESERVED: &[u8] = b"user.larder";

impl Vfs {
    /// Returns the value of the extended attribute `name`.
    pub async fn xattr(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        name: &[u8],
    ) -> Result<Vec<u8>> {
        let value = if is_reserved(name) {
            self.cache_state(request, number, &name[RESERVED.len()..]).await?.map(Vec::from)
        } else {
            self.names.authorize_inode(request, number, Access::READ_OK)?;
            self.xattrs(request, number).await?.get(name).map(Vec::from)
        };
        value.ok_or_else(no_attribute)
    }

    /// Returns the names of the extended attributes, each followed by a NUL. A user whom a policy
    /// keeps from reading the file gets none, because an error would make `ls -l` fail.
    pub async fn xattr_names(self: &Arc<Self>, request: Request, number: u64) -> Result<Vec<u8>> {
        let xattrs = self.xattrs(request, number).await?;
        let may_read = || self.names.authorize_inode(request, number, Access::READ_OK).is_ok();
        if xattrs.is_empty() || !may_read() {
            return Ok(Vec::new());
        }
        let names = xattrs.names().filter(|it| !is_reserved(it));
        Ok(names.flat_map(|it| [it, b"\0"]).flatten().copied().collect())
    }

    /// Returns the attributes that programs have set, whether or not the caller may read them.
    pub(crate) async fn xattrs(self: &Arc<Self>, request: Request, number: u64) -> Result<Xattrs> {
        self.check_name(request, number).await?;
        let read = pin!(async {
            if self.should_follow(number) {
                Box::pin(self.versions.try_follow(number)).await;
            }
            match &*self.names.inode(number)? {
                Inode::Root => Ok(Xattrs::default()),
                Inode::Directory(path) => {
                    Box::pin(self.resolver.prefetcher.refresh_time(path)).await;
                    Box::pin(self.names.directories.xattrs(path)).await
                }
                Inode::File(path, status) => match &status.attributes {
                    Some(attributes) => Ok(Xattrs::of(attributes)),
                    None => Box::pin(self.xattrs_of_listed(path, status)).await,
                },
                Inode::Draft(draft) => Ok(draft.xattrs()),
            }
        });
        self.context.serve(request, read).await
    }

    /// Returns whether to look for the changes of other nodes. Where no metadata is cached, that
    /// would repeat the request of the file's lookup, and so needs a sign of a change.
    fn should_follow(&self, number: u64) -> bool {
        let inode = self.names.inodes.get(number);
        inode.and_then(|it| self.caches.followed_path(&it)).is_some_and(|path| {
            let mount = self.namespace.filesystem.mount(&path.mount);
            mount.is_ok_and(|it| it.freshness != Freshness::Always)
                || self.caches.may_have_changed(number)
        })
    }

    /// Fetches the attributes of a version that is known only from a listing.
    async fn xattrs_of_listed(&self, path: &Path, listed: &FileStatus) -> Result<Xattrs> {
        let stat = StatRequest::with_user_metadata(path.clone());
        let found = self.namespace.filesystem.stat(&Caller::larder(), stat).await?.status;
        if found.version != listed.version {
            return Err(Error::stale(format!("{path} was overwritten since it was listed")));
        }
        Ok(found.attributes.as_deref().map(Xattrs::of).unwrap_or_default())
    }

    /// Returns the value of Larder's attribute with that `suffix`, without contacting the store.
    async fn cache_state(
        &self,
        request: Request,
        number: u64,
        suffix: &[u8],
    ) -> Result<Option<String>> {
        let inode = self.names.inode(number)?;
        let Some(path) = inode.path() else { return Ok(None) };
        let filesystem = &self.namespace.filesystem;
        let explain = pin!(async {
            let grant = filesystem.visibility().authorize_known(&current_grant(), &path).await?;
            filesystem.explain(&grant, &path).await
        });
        let found = self.context.serve(request, explain).await?;
        let status = found.status.filter(|_| matches!(*inode, Inode::File(..)));
        Ok(match (suffix, status) {
            (b".uri", _) => Some(found.uri),
            (b".version", Some(status)) => Some(status.version.to_string()),
            (b".resident_pages", Some(_)) => Some(found.resident_pages.to_string()),
            (b".total_pages", Some(_)) => Some(found.total_pages.to_string()),
            (b".age_ms", Some(_)) => found.age.map(|age| age.as_millis().to_string()),
            _ => None,
        })
    }
}

/// Returns whether `name` belongs to Larder, so that no program can set it.
pub(crate) fn is_reserved(name: &[u8]) -> bool {
    matches!(name.strip_prefix(RESERVED), Some([] | [b'.', ..]))
}
