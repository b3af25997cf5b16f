// SPDX-License-Identifier: Apache-2.0
//! The HDFS adapter. A read checks the file's version before and after opening it, so the data
//! always matches that version. A write goes to a hidden temporary file, which is then renamed.

use std::sync::Arc;

use futures::{StreamExt, stream};
use larder_async_trait::async_trait;
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, PosixMetadata, Random, Result, Version,
    attribute::field, fence, optional,
};

use super::{
    files::{ACTIONS, HdfsClient, HdfsInode},
    umask::{CreateMode, Umask},
};
use crate::{
    Content, ListRequest, NewFile, ReadOutcome, WritePrecondition,
    adapter::{Adapter, AdapterPage, DirectoryEntries, DirectorySource, Walker, copy_through},
    http::{RangeRead, UploadSource},
    missing_as_outage,
};

/// The name prefix of a temporary file that is still being written.
const TEMPORARY_PREFIX: &str = ".larder-writing-";
/// The attribute that carries a file's HDFS group from the source of a copy to its destination.
const GROUP: &str = "hdfs-group";

pub(crate) struct Hdfs {
    /// The client for listings and metadata.
    pub(crate) metadata_client: Arc<dyn HdfsClient>,
    /// The client for reads and writes.
    pub(crate) data_client: Arc<dyn HdfsClient>,
    /// The root directory of the mount, which must exist.
    pub(crate) root: String,
    pub(crate) walker: Walker,
    /// The umask from the Hadoop configuration. It is stored as a `Result`, so that an invalid
    /// configuration fails only writes.
    pub(crate) umask: Result<Umask>,
}

/// Who may use a new file. The ACL takes precedence.
struct FileAccess {
    mode: CreateMode,
    acl: Option<String>,
    owner: Option<String>,
    group: Option<String>,
    /// Whether the file continues another, as in an edit or a rename, and so must have its owner.
    needs_owner: bool,
}

/// Returns the HDFS path for `name`, or `None` if HDFS cannot represent it.
fn path_of(name: &str) -> Option<&str> {
    let is_legal = !name.starts_with('/')
        && !name.contains("//")
        && !name.contains([':', '\0'])
        && !name.starts_with(".reserved/");
    is_legal.then(|| name.strip_suffix('/').unwrap_or(name))
}

fn validated_path(name: &str) -> Result<&str> {
    path_of(name).ok_or_else(|| {
        Error::invalid(format!("HDFS cannot store the name {name:?}; avoid `:` and `//`"))
    })
}

fn full_status(inode: &HdfsInode) -> FileStatus {
    FileStatus { attributes: Some(Box::default()), ..inode.status() }
}

impl Hdfs {
    /// Looks up a file or, if `name` is a marker, an empty directory.
    async fn inode(&self, name: &str) -> Result<HdfsInode> {
        let none = || Error::not_found(format!("/{name} is not a file in HDFS"));
        let found = self.metadata_client.status(path_of(name).ok_or_else(none)?).await;
        let inode = self.confirm_absence(found).await?;
        let fits = inode.is_directory == name.ends_with('/')
            && (!inode.is_directory || self.read_directory(name).await?.is_empty());
        if fits { Ok(inode) } else { Err(none()) }
    }

    /// Returns `result`, unless it is `NotFound` because the root of the mount is missing.
    async fn confirm_absence<T>(&self, result: Result<T>) -> Result<T> {
        if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            let root = self.metadata_client.status(self.root.trim_end_matches('/')).await;
            root.map_err(missing_as_outage)?;
        }
        result
    }

    /// Creates missing parent directories explicitly, because the NameNode would give them their
    /// parent's permissions.
    async fn make_parent(&self, path: &str, umask: Umask) -> Result<()> {
        let Some((parent, _)) = path.rsplit_once('/') else { return Ok(()) };
        if optional(self.metadata_client.status(parent).await)?.is_none() {
            self.data_client.make_directory(parent, umask.apply(0o777)).await?;
        }
        Ok(())
    }

    /// Returns the ACL of the file `inode` at `path`, if it has one. The group bits of its mode are
    /// then the mask.
    async fn acl_of(&self, path: &str, inode: &HdfsInode) -> Result<Option<String>> {
        if inode.is_directory || !inode.has_acl {
            return Ok(None);
        }
        let entries = self.metadata_client.acl_entries(path).await?.join(",");
        let [user, mask, other] =
            [6_u16, 3, 0].map(|shift| ACTIONS[usize::from((inode.permissions >> shift) & 0o7)]);
        Ok(Some(format!("user::{user},{entries},mask::{mask},other::{other}")))
    }

    /// Gives the new file at `draft` its owner and group, as far as the mount's user may.
    ///
    /// Fails if that would lose a needed owner, or give the group's rights to another group.
    async fn set_owners(
        &self,
        draft: &str,
        written: &HdfsInode,
        access: &FileAccess,
    ) -> Result<()> {
        let group = access.group.as_deref().filter(|it| *it != written.group);
        let owner = access.owner.as_deref().filter(|it| *it != written.owner);
        let needs_group = access.acl.is_some()
            || written.has_acl
            || (written.permissions >> 3) & 0o7 != written.permissions & 0o7;
        let changes = [
            (None, group, needs_group, "group; add the mount's user to that group"),
            (owner, None, access.needs_owner, "owner; mount as that user, or write a new file"),
        ];
        for (owner, group, is_needed, what) in changes {
            if owner.or(group).is_none() {
                continue;
            }
            match self.data_client.set_owner(draft, owner, group).await {
                Err(error) if error.kind() == ErrorKind::Denied && !is_needed => {}
                // After `Denied`, the caller of a copy would stream the file instead.
                Err(error) if error.kind() == ErrorKind::Denied => {
                    let message = format!("HDFS does not let Larder keep the file's {what}");
                    return Err(Error::internal(message).permanent());
                }
                changed => changed?,
            }
        }
        Ok(())
    }

    async fn write_as(
        &self,
        draft: &str,
        name: &str,
        file: NewFile<'_>,
        access: FileAccess,
    ) -> Result<FileStatus> {
        let source = UploadSource::new(file.body, file.length);
        if file.length == 0 {
            source.expect_end().await?;
        }
        // Without its ACL, the file would grant the mask to its group.
        let mode = if access.acl.is_some() { CreateMode::exactly(0o600) } else { access.mode };
        self.data_client.create(draft, mode, source, file.length).await?;
        if let Some(acl) = &access.acl {
            self.data_client.set_acl(draft, acl).await?;
        }
        let written = self.metadata_client.status(draft).await?;
        self.set_owners(draft, &written, &access).await?;
        if let WritePrecondition::IfVersion(version) = file.precondition
            && optional(self.inode(name).await)?.is_none_or(|it| it.status().version != *version)
        {
            return Err(Error::stale(format!("precondition failed: /{name} has changed")));
        }
        self.data_client
            .rename(draft, name, file.precondition != WritePrecondition::IfAbsent)
            .await?;
        Ok(full_status(&written))
    }
}

impl DirectorySource for Hdfs {
    async fn read_directory(&self, directory: &str) -> Result<DirectoryEntries> {
        let Some(path) = path_of(directory) else { return Ok(DirectoryEntries::new()) };
        let entries = self.metadata_client.entries(path).await;
        let entries = match directory == self.root {
            true => entries?,
            false => optional(self.confirm_absence(entries).await)?.unwrap_or_default(),
        };
        if directory == self.root && entries.iter().any(|it| it.name.is_empty()) {
            return Err(Error::invalid(format!("/{path} is a file; mount its parent directory")));
        }
        let visible = entries
            .iter()
            .filter(|it| !it.name.is_empty() && !it.name.starts_with(TEMPORARY_PREFIX));
        Ok(visible
            .map(|it| {
                (
                    [directory, &it.name, if it.is_directory { "/" } else { "" }].concat(),
                    it.status(),
                )
            })
            .collect())
    }

    async fn marker(&self, directory: &str) -> Result<Option<FileStatus>> {
        Ok(optional(self.inode(directory).await)?.map(|it| it.status()))
    }
}

#[async_trait]
impl Adapter for Hdfs {
    async fn stat(&self, name: &str) -> Result<FileStatus> {
        let mut status = full_status(&self.inode(name).await?);
        if status.length > 0
            && let Some(checksum) = self.metadata_client.checksum(name).await
            && self.inode(name).await?.status().version == status.version
        {
            status.attributes.get_or_insert_default().passed_on.push(checksum);
        }
        Ok(status)
    }

    async fn read(&self, name: &str, request: RangeRead<'_>) -> Result<ReadOutcome> {
        let status = full_status(&self.inode(name).await?);
        let (None, Some(range)) =
            (request.check_condition(&status)?, request.span.resolve(status.length))
        else {
            return request.outcome_without_body(status);
        };
        let body = if range.is_empty() {
            Ok(stream::empty().boxed())
        } else {
            self.data_client.open(name, &status.version, range).await
        };
        if self.inode(name).await?.status().version != status.version {
            return Err(Error::unavailable(format!("/{name} changed while it was being opened")));
        }
        Ok(ReadOutcome::Content(Content { status, range, body: body? }))
    }

    async fn list(&self, request: &ListRequest) -> Result<AdapterPage> {
        self.walker.page(self, request).await
    }

    async fn write(&self, name: &str, file: NewFile<'_>) -> Result<FileStatus> {
        let path = validated_path(name)?;
        let umask = *self.umask.as_ref().map_err(Error::duplicate)?;
        let existing = optional(self.metadata_client.status(path).await)?;
        match &existing {
            Some(_) if file.precondition == WritePrecondition::IfAbsent => {
                return Err(Error::already_exists(format!("/{name} already exists")));
            }
            Some(it) if it.is_directory && path == name => {
                return Err(Error::is_a_directory(format!("/{name} is a directory")));
            }
            _ => {}
        }
        if path != name {
            UploadSource::new(file.body, 0).expect_end().await?;
            self.data_client.make_directory(path, umask.apply(0o777)).await?;
            return Ok(full_status(&self.metadata_client.status(path).await?));
        }
        let acl = match (file.attributes.field(field::HDFS_ACL), &existing) {
            (None, Some(existing)) => self.acl_of(path, existing).await?,
            (given, _) => given.map(str::to_owned),
        };
        let given = |name| file.attributes.field(name).map(str::to_owned);
        let owner = given(field::HDFS_OWNER).or(existing.as_ref().map(|it| it.owner.clone()));
        let group = given(GROUP).or(existing.as_ref().map(|it| it.group.clone()));
        let needs_owner = given(field::RENAMED).is_some()
            || matches!(file.precondition, WritePrecondition::IfVersion(_));
        let mode = match existing {
            Some(existing) => CreateMode::exactly(existing.permissions),
            None => {
                self.make_parent(path, umask).await?;
                let requested = PosixMetadata::from_attributes(file.attributes).permissions;
                umask.apply(requested.unwrap_or(0o666))
            }
        };
        let parent = &path[..path.rfind('/').map_or(0, |at| at + 1)];
        let draft = format!("{parent}{TEMPORARY_PREFIX}{:x}", Random::new().next());
        let access = FileAccess { mode, acl, owner, group, needs_owner };
        let written = self.write_as(&draft, name, file, access).await;
        if written.is_err()
            && let Err(error) = fence::exempt(self.data_client.delete(&draft)).await
        {
            tracing::warn!(draft, %error, "failed to delete a partially written file in HDFS");
        }
        written
    }

    async fn delete(&self, name: &str, version: Option<&Version>) -> Result<()> {
        let inode = self.inode(name).await?;
        if !inode.is_directory && version.is_some_and(|it| *it != inode.status().version) {
            return Err(Error::stale(format!("precondition failed: /{name} has changed")));
        }
        self.data_client.delete(validated_path(name)?).await
    }

    async fn copy(
        &self,
        from: &str,
        to: &str,
        given: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let source = self.inode(from).await?;
        let mut attributes = Attributes::default();
        PosixMetadata { permissions: Some(source.permissions), modified: None }
            .apply_to(&mut attributes);
        if from == to {
            Ok(full_status(&source))
        } else {
            let acl = self.acl_of(from, &source).await?;
            attributes.passed_on.extend(acl.map(|acl| (field::HDFS_ACL.to_owned(), acl)));
            let owners = [(field::HDFS_OWNER, source.owner), (GROUP, source.group)];
            attributes.passed_on.extend(owners.map(|(name, it)| (name.to_owned(), it)));
            if given.is_some_and(|it| it.field(field::RENAMED).is_some()) {
                attributes.set_flag(field::RENAMED);
            }
            copy_through(self, from, to, Some(&attributes), precondition).await
        }
    }

    fn hides_access(&self) -> bool {
        true
    }

    async fn access_fields(&self, name: &str) -> Result<Vec<(String, String)>> {
        let Some(path) = path_of(name) else { return Ok(Vec::new()) };
        let inode = optional(self.metadata_client.status(path).await)?;
        let Some(inode) = inode.filter(|it| !it.is_directory) else { return Ok(Vec::new()) };
        let acl = self.acl_of(path, &inode).await?.map(|acl| (field::HDFS_ACL.to_owned(), acl));
        let is_foreign = !inode.owner.is_empty()
            && self.metadata_client.user().await?.is_none_or(|user| user != inode.owner);
        let owner = is_foreign.then(|| (field::HDFS_OWNER.to_owned(), inode.owner));
        Ok(acl.into_iter().chain(owner).collect())
    }

    async fn snapshot(&self, name: &str, should_exist: bool) -> bool {
        self.metadata_client.snapshot(self.root.trim_end_matches('/'), name, should_exist).await
    }

    async fn rename(&self, from: &str, to: &str, replaces: bool) -> Result<()> {
        self.data_client.rename(validated_path(from)?, validated_path(to)?, replaces).await
    }
}
