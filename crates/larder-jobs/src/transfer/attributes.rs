// SPDX-License-Identifier: Apache-2.0
//! Works out which attributes the copy of a file should have, and in which an existing copy
//! differs. Copies, moves, restores and `verify` all ask here.

use larder_core::{
    Attribute, Attributes, FileStatus, PosixMetadata, Result,
    attribute::{Carried, Distance, Lookups, Route, StoreDefaults, StoreFamily},
};
use larder_ufs::metadata::{is_file, is_same_date, missing_metadata, mtime, surplus_metadata};

use crate::{
    location::{
        directory::{Entry, Location},
        metadata::{date, permissions},
    },
    task::file_task::{SourceUse, Task},
    transfer::restore::is_snapshot_of,
};

/// S3's limit on the user metadata of an object, names and values combined.
const USER_BYTES_MAX: usize = 2 << 10;
/// User metadata bytes needed for the modification time and mode.
const POSIX_BYTES: usize = "x-amz-meta-mtime1700000000.123456789x-amz-meta-mode0100644".len();
/// The mode that a file has if its store records none.
const DEFAULT_MODE: u16 = 0o644;
/// The attributes that a directory marker may lose in a move. Every marker has a mode and a time,
/// and the others concern content, of which it has none.
const ORDINARY_MARKER_ATTRIBUTES: [Attribute; 7] = [
    Attribute::Permissions,
    Attribute::ModificationTime,
    Attribute::ContentHeaders,
    Attribute::Expires,
    Attribute::StorageClass,
    Attribute::Encryption,
    Attribute::Lock,
];
/// The other user metadata that Larder, s3fs, rclone and Azure write to markers by themselves.
const ORDINARY_MARKER_METADATA: [&str; 7] =
    ["uid", "gid", "atime", "btime", "ctime", "md5chksum", "hdi_isfolder"];

/// Carries attributes from a task's source to its destination.
#[derive(Debug)]
pub(crate) struct Carrier {
    task: Task,
    to: Location,
    pub(crate) route: Route,
}

/// How a copy compares with its source.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// What the copy should have and lacks.
    pub(crate) missing: Vec<Attribute>,
    /// What the copy has and the source has not.
    pub(crate) surplus: Vec<Attribute>,
    /// What the source has and no copy can.
    pub(crate) dropped: Vec<Attribute>,
}

impl Comparison {
    /// Returns the attributes that another copy would change.
    pub(crate) fn differences(&self) -> Vec<Attribute> {
        let differs = |kind: &Attribute| self.missing.contains(kind) || self.surplus.contains(kind);
        // Only root can give a file away.
        let can_set = |kind: &Attribute| *kind != Attribute::Owner || is_root();
        Attribute::ALL.into_iter().filter(differs).filter(can_set).collect()
    }
}

impl Carrier {
    pub(crate) fn new(task: &Task) -> Result<Self> {
        let to = task.destination()?.clone();
        let options = &task.options;
        let mut route = Route::between(&task.from.store_profile()?, &to.store_profile()?);
        route.with_tags = options.with_tags;
        route.with_storage_class = options.with_storage_class;
        route.removes_source = task.source_use == SourceUse::Remove;
        // A download is a read, like one on the mount, and `verify` writes nothing.
        route.drops_protection = options.drops_protection
            || task.source_use == SourceUse::Read
            || (task.source_use == SourceUse::Copy && to.mount().is_none());
        Ok(Self { task: task.clone(), to, route })
    }

    /// Fetches the attributes of a source file that a stat or a read omits. This must not wait for
    /// the store while a read of the file holds what may be its last request slot.
    pub(crate) async fn look_up(&self, from: &Entry) -> Result<Attributes> {
        // An ACL that cannot be kept costs a request only to be reported. A copy from S3 to another
        // store saves that, and a move looks before it removes the source.
        let leaves_s3 =
            self.route.from == StoreFamily::S3 && self.route.distance == Distance::OtherStore;
        self.look_up_with(from, !leaves_s3 && !self.moves()).await
    }

    async fn look_up_with(&self, from: &Entry, reports_acl: bool) -> Result<Attributes> {
        let source = &self.task.from;
        let route = &self.route;
        if source.is_directory() && (self.is_marker(from) || from.status.is_link()) {
            return Ok(Attributes::default());
        }
        let mut tags = route.keeps(Attribute::Tags);
        if tags && !route.with_tags {
            tags = attributes_of(&source.full_status(from).await?).has(Attribute::Tags);
        }
        let keeps_holds = route.from == StoreFamily::Google && route.keeps(Attribute::Lock);
        let acl = reports_acl || route.keeps(Attribute::Acl) || keeps_holds;
        let lookups = Lookups { tags, acl, ..Lookups::default() };
        source.look_up_attributes(source.store_key(&from.key)?, Some(&from.status), lookups).await
    }

    /// Returns the attributes for the copy of the file `key`, given its full metadata and the
    /// result of [`Carrier::look_up`].
    pub(crate) async fn plan(
        &self,
        key: &str,
        status: &FileStatus,
        found: &Attributes,
    ) -> Result<Carried> {
        let mut route = self.route;
        // A restored object gets exactly its original attributes, without an added time.
        let is_restored = is_snapshot_of(&self.task.from, &self.to) && !is_file(status);
        let adds_posix = !is_restored || route.to == StoreFamily::Directory;
        let mut source = if adds_posix { with_posix(status) } else { attributes_of(status) };
        source.absorb(found);
        let is_marker = status.length == 0 && self.to.name(key).ends_with('/');
        route.drops_protection |= is_marker;
        // Within a bucket protection is kept as it is, whatever the bucket's defaults are.
        let asked =
            if route.distance == Distance::SameBucket { &Attributes::default() } else { &source };
        let defaults = self.to.store_defaults(asked).await?;
        let mut carried = route.carry(source, &defaults, self.task.clock.now())?;
        let has_own_time =
            is_file(status) || attributes_of(status).has(Attribute::ModificationTime);
        carried
            .dropped
            .retain(|kind| !is_marker && (*kind != Attribute::ModificationTime || has_own_time));
        route.check_losses(&carried.dropped)?;
        Ok(carried)
    }

    /// Looks at a new copy if its store may have ignored an attribute. Returns all that it lacks.
    pub(crate) async fn check(&self, key: &str, carried: Carried) -> Result<Vec<Attribute>> {
        let is_obeyed = self.route.distance != Distance::OtherStore && !self.to.is_directory();
        if is_obeyed || !carried.needs_check() || self.to.name(key).ends_with('/') {
            return Ok(carried.dropped);
        }
        match self.to.stat(key).await? {
            Some(copy) if !copy.status.is_link() => {
                let found = self.attributes_of_copy(&copy, &carried).await?;
                carried.check(&found)
            }
            _ => Ok(carried.dropped),
        }
    }

    /// Compares a file with its copy. Both must have their full metadata.
    pub(crate) async fn compare(&self, from: &Entry, copy: &Entry) -> Result<Comparison> {
        let has_link = from.status.is_link() || copy.status.is_link();
        if self.is_marker(from)
            || (has_link && [&self.task.from, &self.to].iter().any(|it| it.is_directory()))
        {
            return Ok(Comparison::default());
        }
        let found = self.look_up_with(from, self.moves()).await?;
        let carried = self.plan(&from.key, &from.status, &found).await?;
        let found = self.attributes_of_copy(copy, &carried).await?;
        let name = self.to.name(&copy.key);
        let mut missing = carried.missing_in(&found);
        // Lifecycle rules change the class of a mirror, so only a move or a restore insists on it.
        if !(self.moves() || is_snapshot_of(&self.task.from, &self.to)) {
            missing.retain(|kind| *kind != Attribute::StorageClass);
        }
        // Files that other programs have downloaded have no headers, and are good copies anyway.
        let is_bare = self.to.is_directory()
            && !found.has(Attribute::UserMetadata)
            && found.content_type.is_none();
        if !is_bare || self.task.source_use != SourceUse::Read {
            missing.extend(missing_metadata(&name, &carried.attributes, &found));
        }
        if self.route.to != StoreFamily::Plain {
            missing.extend(self.missing_posix(&from.status, &copy.status));
        }
        let surplus = surplus_metadata(&name, &self.route, &carried.attributes, &found);
        Ok(Comparison { missing, surplus, dropped: carried.dropped })
    }

    /// Returns the attributes that somebody gave to a directory marker, and that its copy lacks.
    /// The marker must have its full metadata.
    pub(crate) async fn lost_by_marker(&self, marker: &Entry) -> Result<Vec<Attribute>> {
        // A local directory has no marker object. `prepare_directories` checks its attributes.
        if self.task.from.is_directory() {
            return Ok(Vec::new());
        }
        let mut chosen = attributes_of(&marker.status);
        if self.route.from == StoreFamily::S3 || chosen.has(Attribute::Tags) {
            chosen.absorb(&self.look_up_with(marker, true).await?);
        }
        for kind in ORDINARY_MARKER_ATTRIBUTES {
            chosen.remove(kind);
        }
        chosen.user.retain(|(name, _)| {
            !ORDINARY_MARKER_METADATA.iter().any(|it| it.eq_ignore_ascii_case(name))
        });
        if !Attribute::ALL.into_iter().any(|kind| chosen.has(kind)) {
            return Ok(Vec::new());
        }
        let carried = self.route.carry(chosen, &StoreDefaults::default(), self.task.clock.now())?;
        // A mount's root cannot have a marker.
        let is_mount_root = marker.key.is_empty() && self.to.is_mount_root();
        let copy = if is_mount_root { None } else { self.to.stat(&marker.key).await? };
        let found = match &copy {
            Some(copy) => self.attributes_of_copy(copy, &carried).await?,
            None => Attributes::default(),
        };
        let mut lost = carried.missing_in(&found);
        lost.extend(missing_metadata(&self.to.name(&marker.key), &carried.attributes, &found));
        lost.extend(carried.dropped);
        lost.sort_unstable();
        lost.dedup();
        Ok(lost)
    }

    /// Compares mode and time. Time counts only for a move, after which the copy alone has it.
    fn missing_posix(&self, from: &FileStatus, copy: &FileStatus) -> Vec<Attribute> {
        let lacks_mode = match (permissions(from), permissions(copy)) {
            (Some(from), Some(copy)) if self.to.is_directory() => {
                replacement_mode(copy, from) != copy
            }
            (Some(from), Some(copy)) => from != copy,
            (Some(from), None) => self.moves() && from != DEFAULT_MODE,
            (None, _) => false,
        };
        let lacks_time = self.moves()
            && mtime(from).zip(mtime(copy)).is_some_and(|(from, copy)| !is_same_date(from, copy));
        [(lacks_mode, Attribute::Permissions), (lacks_time, Attribute::ModificationTime)]
            .into_iter()
            .filter_map(|(lacks, kind)| lacks.then_some(kind))
            .collect()
    }

    /// Returns the attributes of `copy`, including the attributes that cost a lookup if the copy
    /// should have them.
    async fn attributes_of_copy(&self, copy: &Entry, carried: &Carried) -> Result<Attributes> {
        let tags = carried.attributes.has(Attribute::Tags);
        let acl = carried.attributes.needs_acl_lookup();
        let key = self.to.store_key(&copy.key)?;
        let lookups = Lookups { tags, acl, ..Lookups::default() };
        let mut attributes = attributes_of(&copy.status);
        attributes.absorb(&self.to.look_up_attributes(key, None, lookups).await?);
        Ok(attributes)
    }

    /// Returns whether `from` is a directory marker. The entry alone can't tell, because the key is
    /// also empty for a file that is the task's whole source.
    pub(crate) fn is_marker(&self, from: &Entry) -> bool {
        from.is_marker() && self.task.from.name(&from.key).ends_with('/')
    }

    fn moves(&self) -> bool {
        self.task.source_use == SourceUse::Remove
    }
}

/// Returns the permissions of a local file with mode `old` after it is replaced by one with mode
/// `new`. Group and others get no permissions if they could not read the old file.
pub(crate) fn replacement_mode(old: u16, new: u16) -> u16 {
    let readers = [0o070, 0o007].into_iter().filter(|who| old & who & 0o444 != 0);
    new & (0o700 | readers.sum::<u16>())
}

pub(super) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn attributes_of(status: &FileStatus) -> Attributes {
    status.attributes.as_deref().cloned().unwrap_or_default()
}

/// Returns a file's attributes, adding its modification time and mode if they fit.
fn with_posix(status: &FileStatus) -> Attributes {
    let mut attributes = attributes_of(status);
    let taken: usize = attributes.user.iter().map(|(name, value)| name.len() + value.len()).sum();
    if taken + POSIX_BYTES <= USER_BYTES_MAX {
        let posix = PosixMetadata {
            permissions: permissions(status).filter(|_| !attributes.has(Attribute::Permissions)),
            modified: (!attributes.has(Attribute::ModificationTime)).then(|| date(status)),
        };
        posix.apply_to(&mut attributes);
    }
    attributes
}
