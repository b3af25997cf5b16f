// SPDX-License-Identifier: Apache-2.0
//! Makes the copy of a private directory private, where the two stores record access differently or
//! in markers. An existing directory never gains readers.

use futures::{StreamExt, stream};
use larder_client::write::FetchReply;
use larder_core::{
    Attribute, Attributes, Error, ErrorKind, FileStatus, Result,
    attribute::{StoreFamily, field},
    link::{EntryOperation, RECORDS_OWNERS},
};
use rustix::process::{getegid, geteuid};

use crate::{
    location::{access::DirectoryAccess, directory::Entry},
    transfer::{
        copier::Copier,
        directories::{DirectoryPair, Role, attributes, mode_of, narrowed_mode},
        restore::is_snapshot_of,
    },
};

/// How often a marker is written while other nodes, or the copy of the marker itself, write it too.
const ATTEMPTS_MAX: u32 = 3;

impl Copier {
    /// Gives the copy of a directory the access of `source`. Returns what it could not get.
    pub(super) async fn restrict(
        &self,
        pair: &DirectoryPair<'_>,
        source: &Entry,
    ) -> Result<Vec<Attribute>> {
        if pair.to.is_directory() {
            return self.restrict_local(pair, DirectoryAccess::of(source)).await;
        }
        if self.carrier.route.to == StoreFamily::Plain {
            return self.leave_open(pair, "cannot be made private; choose another destination");
        }
        let mut attempts = 1;
        loop {
            match self.restrict_marker(pair, source).await {
                Err(error)
                    if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::Stale)
                        && attempts < ATTEMPTS_MAX =>
                {
                    attempts += 1;
                }
                done => return done,
            }
        }
    }

    /// Refuses to copy the files of a private directory into one that stays open.
    ///
    /// The loss is only reported for a download, and for the top of an upload or of a whole mount.
    /// Those are often private only because they are a home or a temporary directory.
    pub(super) fn leave_open(&self, pair: &DirectoryPair<'_>, why: &str) -> Result<Vec<Attribute>> {
        let DirectoryPair { from, to, key, .. } = pair;
        let is_top = key.is_empty() && (from.mount().is_none() || from.is_mount_root());
        if is_top || self.carrier.route.drops_protection {
            return Ok(vec![Attribute::Permissions]);
        }
        let message = format!(
            "{} is private, but {} {why}, or add --drop-protection",
            from.name(key),
            to.name(key)
        );
        Err(Error::unsupported(message).permanent())
    }

    async fn restrict_marker(
        &self,
        pair: &DirectoryPair<'_>,
        source: &Entry,
    ) -> Result<Vec<Attribute>> {
        let DirectoryPair { from, to, key, .. } = pair;
        let mut wanted = DirectoryAccess::of(source);
        if let Some(existing) = to.stat_directory(key).await? {
            let now = DirectoryAccess::of(&existing);
            wanted.mode = narrowed_mode(now.mode, wanted.mode);
            if !self.copies_marker(pair) && !is_snapshot_of(from, to) {
                wanted.uid = wanted.uid.or(now.uid);
                wanted.gid = wanted.gid.or(now.gid);
                if now.uid.is_some() && now.uid != wanted.uid {
                    return self.leave_open(pair, "belongs to another user; chown it");
                }
            }
            if now == wanted {
                return Ok(Vec::new());
            }
            let mut attributes = *existing.status.attributes.unwrap_or_default();
            wanted.apply_to(&mut attributes);
            self.overlap.ensure_distinct().await?;
            to.set_attributes(key, existing.status.version, attributes).await?;
            return Ok(Vec::new());
        }
        let mut attributes = Attributes::default();
        if self.copies_marker(pair) {
            // The marker's own step accepts this copy, so it must be complete.
            let found = self.carrier.look_up(source).await?;
            attributes = self.carrier.plan(key, &source.status, &found).await?.attributes;
        } else {
            wanted.apply_to(&mut attributes);
        }
        let attributes = Some(Box::new(attributes));
        let status = FileStatus { length: 0, attributes, ..source.status.clone() };
        self.overlap.ensure_distinct().await?;
        to.write(key, FetchReply { status, body: stream::empty().boxed() }, None).await?;
        Ok(Vec::new())
    }

    /// Returns whether the directory has a marker that is one of the job's files.
    pub(super) fn copies_marker(&self, pair: &DirectoryPair<'_>) -> bool {
        let has_name = self.task.from.name(pair.key).ends_with('/')
            && !(pair.key.is_empty() && pair.to.is_mount_root());
        let has_markers = self.carrier.route.from != StoreFamily::Directory && !self.is_backup;
        has_markers && pair.role != Role::Ancestor && has_name
    }

    /// The owners are only recorded for the mount, as those of a downloaded file are. Whoever can
    /// write a marker must not be given a directory on this machine.
    async fn restrict_local(
        &self,
        pair: &DirectoryPair<'_>,
        mut wanted: DirectoryAccess,
    ) -> Result<Vec<Attribute>> {
        let DirectoryPair { to, key, .. } = pair;
        let existing = attributes(to, key).await?;
        let now = existing.as_ref().map(mode_of);
        let mut native = existing.unwrap_or_else(|| {
            let owner = format!("{}:{}", geteuid().as_raw(), getegid().as_raw());
            Attributes { passed_on: vec![(field::OWNER.into(), owner)], ..Attributes::default() }
        });
        let mut mode = wanted.mode & 0o1777 | 0o700;
        let has_group = |gid| {
            native.field(field::OWNER).is_some_and(|owner| owner.ends_with(&format!(":{gid}")))
        };
        if !wanted.gid.is_none_or(has_group) {
            // The directory is in another group, which gets no more than everybody.
            mode &= !0o070 | (mode & 0o007) << 3;
        }
        let mode = now.map_or(mode, |now| narrowed_mode(now, mode) | (now & 0o7000));
        if let Some(shown) = to.stat_directory(key).await? {
            wanted.mode = narrowed_mode(DirectoryAccess::of(&shown).mode, wanted.mode);
        }
        if now != Some(mode) {
            native.passed_on.retain(|(name, _)| name != field::DIRECTORY_MODE);
            native.passed_on.push((field::DIRECTORY_MODE.into(), format!("{mode:04o}")));
            self.set_directory(to, key, native).await?;
        }
        let gone = || Error::stale(format!("{} was removed during the job", to.name(key)));
        let copy = to.stat_directory(key).await?.ok_or_else(gone)?;
        let shown = DirectoryAccess::of(&copy);
        let records =
            copy.status.attributes.is_some_and(|it| it.user_value(RECORDS_OWNERS).is_some());
        if records && wanted.uid.or(wanted.gid).is_some() && shown != wanted {
            to.by_name(key, EntryOperation::SetOwnership(wanted.ownership())).await?;
        } else if shown.is_wider_than(wanted) {
            return self.leave_open(pair, "cannot be made private; choose another destination");
        }
        Ok(Vec::new())
    }
}
