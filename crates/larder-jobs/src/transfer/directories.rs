// SPDX-License-Identifier: Apache-2.0
//! Gives the directories of a copy the access restrictions of their sources.
//!
//! A directory's mode protects its files, but a job may never meet the directory: a local one is
//! not listed while it has files, and a marker may be excluded or in another range. So each file
//! has its parents prepared before it is written, once for each directory.
//!
//! Between local directories, that carries owner, mode, ACLs and extended attributes. On any other
//! route it concerns only private directories ([`super::private_directories`]). A marker carries
//! the mount's extended attributes, so those are lost between a local directory and another store.

use larder_core::{
    Attribute, Attributes, Key, Path, Result, Xattrs,
    attribute::{Lookups, StoreDefaults, StoreFamily, field},
    link::EntryOperation,
    optional,
};

use crate::{
    location::{
        access::{DEFAULT_MODE, DirectoryAccess},
        directory::{Entry, Location},
    },
    transfer::{
        attributes::{is_root, replacement_mode},
        copier::{Copier, Transfer},
        restore::{is_snapshot_of, refuse_links_in},
    },
};

/// Maximum number of prepared directories that a job remembers.
pub(super) const PREPARED_MAX: usize = 4_096;

/// A directory of the source, and its copy.
pub(super) struct DirectoryPair<'a> {
    pub(super) from: Location,
    pub(super) to: Location,
    /// The directory's key in both locations: empty, or ending with a slash.
    pub(super) key: &'a str,
    pub(super) role: Role,
}

/// What a directory is to a job, which decides whether an existing one may be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It is above the path that the job restores, so only a new one is changed.
    Ancestor,
    /// It is the destination of a copy, which may be shared like /tmp. Only a new one is changed.
    Destination,
    /// The job copies or restores it.
    Content,
}

impl Copier {
    /// Prepares the directories in `key`, which is the key of the file or of its parent. Returns
    /// the attributes that they could not get.
    pub(super) async fn prepare_directories(
        &self,
        transfer: Transfer<'_>,
        key: &str,
    ) -> Result<Vec<Attribute>> {
        let mut lost = Vec::new();
        if self.task.options.is_dry_run {
            return Ok(lost);
        }
        let is_restore = is_snapshot_of(&self.task.from, &self.to);
        if is_restore {
            lost = self.prepare_ancestors(transfer.from).await?;
        }
        if transfer.from.key.is_empty() && !self.task.from.name("").ends_with('/') {
            return Ok(lost);
        }
        let ends = key.match_indices('/').map(|(slash, _)| slash + 1);
        for (depth, end) in std::iter::once(0).chain(ends).enumerate() {
            let key = &key[..end];
            let prepare = async {
                if transfer.item.is_unmarked(depth) {
                    return Ok(());
                }
                let role = if end == 0 && !is_restore { Role::Destination } else { Role::Content };
                let [from, to] = [&self.task.from, &self.to].map(Location::as_directory);
                let pair = DirectoryPair { from, to, key, role };
                let dropped = Box::pin(self.prepare(transfer.from, &pair)).await?;
                self.carrier.route.check_losses(&dropped).map(|()| lost.extend(dropped))
            };
            self.prepared.get_or_insert_async(&format!("/{key}"), prepare).await?;
        }
        Ok(lost)
    }

    /// Prepares the directories above the path that the job restores, from the top down.
    async fn prepare_ancestors(&self, file: &Entry) -> Result<Vec<Attribute>> {
        let mut lost = Vec::new();
        let prepare = async {
            let mut pairs = Vec::new();
            let mut from = self.task.from.parent()?.0;
            let mut to = self.to.parent()?.0;
            while !to.is_mount_root() {
                let above = (from.parent()?.0, to.parent()?.0);
                pairs.push(DirectoryPair { from, to, key: "", role: Role::Ancestor });
                (from, to) = above;
            }
            for pair in pairs.iter().rev() {
                lost.extend(Box::pin(self.prepare(file, pair)).await?);
            }
            Result::Ok(())
        };
        self.prepared.get_or_insert_async("..", prepare).await?;
        Ok(lost)
    }

    async fn prepare(&self, file: &Entry, pair: &DirectoryPair<'_>) -> Result<Vec<Attribute>> {
        let DirectoryPair { from, to, key, role } = pair;
        // A restore changes nothing behind a link, and neither does this.
        if to.is_directory() && is_snapshot_of(from, to) && refuse_links_in(to, key).await.is_err()
        {
            return Ok(Vec::new());
        }
        let source = from.stat_directory(key).await?;
        let native = self.native_attributes(file, pair).await?;
        let recorded = source.as_ref().and_then(|it| it.status.attributes.as_deref());
        let loses_xattrs = recorded.is_some_and(|it| !Xattrs::of(it).is_empty())
            && *role != Role::Ancestor
            && (self.carrier.route.from == StoreFamily::Directory) != to.is_directory();
        let private = source.filter(|it| DirectoryAccess::of(it).is_private());
        let mut lost = self.copy_access(pair, private, native).await?;
        lost.extend(loses_xattrs.then_some(Attribute::ExtendedAttributes));
        Ok(lost)
    }

    /// Gives the copy the access of a `private` source, and the `native` attributes of a local one.
    async fn copy_access(
        &self,
        pair: &DirectoryPair<'_>,
        private: Option<Entry>,
        native: Option<Attributes>,
    ) -> Result<Vec<Attribute>> {
        let DirectoryPair { to, role, .. } = pair;
        if private.is_none() && native.is_none() {
            return Ok(Vec::new());
        }
        if *role != Role::Content
            && let Some(now) = self.existing_access(pair).await?
        {
            let is_open = private.is_some_and(|it| now.is_wider_than(DirectoryAccess::of(&it)));
            return match is_open && *role == Role::Destination {
                true => self.leave_open(pair, "exists and is not; chmod it, name a new directory"),
                false => Ok(Vec::new()),
            };
        }
        // A mode that only the mount shows is among the native attributes, but protects nothing
        // outside of a mount.
        let is_covered =
            native.as_ref().is_some_and(|it| it.is_private_directory() || to.mount().is_some());
        let mut lost = match private.filter(|_| !is_covered) {
            Some(source) => self.restrict(pair, &source).await?,
            None => Vec::new(),
        };
        if let Some(source) = native {
            lost.extend(self.copy_native_attributes(pair, source).await?);
        }
        Ok(lost)
    }

    /// Returns the access to a directory of the destination, unless it is the job's to create.
    async fn existing_access(&self, pair: &DirectoryPair<'_>) -> Result<Option<DirectoryAccess>> {
        let DirectoryPair { to, key, .. } = pair;
        // Another node of the job writes the marker before any file, so the files are looked for
        // first.
        let has_files = !to.is_directory()
            && (!self.copies_marker(pair) || self.task.has_filters())
            && (to.is_mount_root() || to.has_below(key).await?);
        let found = to.stat_directory(key).await?.map(|it| DirectoryAccess::of(&it));
        Ok(found.or(has_files.then(DirectoryAccess::default)))
    }

    /// Returns the attributes of the source, if both it and its copy are local directories.
    async fn native_attributes(
        &self,
        file: &Entry,
        pair: &DirectoryPair<'_>,
    ) -> Result<Option<Attributes>> {
        let DirectoryPair { from, to, key, .. } = pair;
        if self.carrier.route.from != StoreFamily::Directory || !to.is_directory() {
            return Ok(None);
        }
        if from.is_directory() {
            return attributes(from, key).await;
        }
        let depth = format!("{}{key}", from.prefix()).matches('/').count();
        Ok(self.task.from.full_status(file).await?.attributes.and_then(|it| it.parent(depth)))
    }

    async fn copy_native_attributes(
        &self,
        pair: &DirectoryPair<'_>,
        source: Attributes,
    ) -> Result<Vec<Attribute>> {
        let DirectoryPair { from, to, key, .. } = pair;
        let mut mode = mode_of(&source);
        let mut wanted =
            self.carrier.route.carry(source, &StoreDefaults::default(), self.task.clock.now())?;
        let existing = attributes(to, key).await?;
        match existing.as_ref().map(mode_of) {
            Some(now) if !is_snapshot_of(from, to) => mode = narrowed_mode(now, mode),
            None if mode == DEFAULT_MODE && !wanted.needs_check() => return Ok(Vec::new()),
            _ => {}
        }
        // Any other user than root needs these permissions to fill the directory.
        mode |= if is_root() { 0 } else { 0o700 };
        for (name, value) in &mut wanted.attributes.passed_on {
            if name == field::DIRECTORY_MODE {
                *value = format!("{mode:04o}");
            }
        }
        if existing.is_some_and(|it| wanted.missing_in(&it).is_empty()) {
            return Ok(Vec::new());
        }
        self.set_directory(to, key, wanted.attributes.clone()).await?;
        wanted.check(&attributes(to, key).await?.unwrap_or_default())
    }

    /// Creates a local directory if it is missing, and sets its native attributes.
    pub(super) async fn set_directory(
        &self,
        to: &Location,
        directory: &str,
        attributes: Attributes,
    ) -> Result<()> {
        let key = Key::new(format!("{}{directory}", to.prefix()).trim_end_matches('/'))?;
        let call = EntryOperation::SetDirectory(Box::new(attributes));
        self.overlap.ensure_distinct().await?;
        match to {
            Location::Mount { filesystem, caller, directory, .. } => {
                let path = Path::new(directory.mount.clone(), key);
                filesystem.writer().by_name(caller, path, call).await.map(drop)
            }
            Location::Local { store, .. } => store.namespace_call(key, call).await.map(drop),
        }
    }
}

/// Returns the mode of a directory that has `now` and is to get `wanted`, without new readers.
pub(super) fn narrowed_mode(now: u16, wanted: u16) -> u16 {
    replacement_mode(now, wanted) | (wanted & (now | 0o7000))
}

/// Returns the attributes of a local directory, or `None` if it does not exist.
pub(super) async fn attributes(location: &Location, directory: &str) -> Result<Option<Attributes>> {
    let key = Key::new(&format!("{}{directory}", location.prefix()))?;
    optional(location.look_up_attributes(key, None, Lookups::default()).await)
}

pub(super) fn mode_of(directory: &Attributes) -> u16 {
    directory.directory_mode().unwrap_or(DEFAULT_MODE)
}
