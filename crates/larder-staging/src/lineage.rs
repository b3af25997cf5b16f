// SPDX-License-Identifier: Apache-2.0
//! Tells a file that was changed in place from one that was replaced.
//!
//! A store sees a new version either way. So the upload of an edit records its *lineage* in the
//! metadata `larderedit`. A checksum ties the record to the object's name and modification time,
//! because copies and other writers keep metadata that they don't know. A version without a valid
//! record is the start of a lineage.
//!
//! Files that begin with equal content have the same start. They differ in their [`identity`], if
//! a mount has created them, and in any case from their first edit on, which draws a *branch*.

use std::{ops::Range, time::SystemTime};

use larder_client::directory;
use larder_core::{Attributes, FileStatus, Path, identity, xattr};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::change_set::ChangeSet;

pub(crate) const FIELD: &str = "larderedit";
/// User metadata below this size, which is half of what S3 allows, has room for a record.
const ROOMY_BYTES: usize = 1 << 10;

/// How a version relates to an earlier one, from the most distant relation to the closest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Succession {
    /// It is another file: renamed over it, created after its removal, or put over S3.
    Replaced,
    /// The file was truncated to zero and written again.
    Overwritten,
    /// Some of its bytes were changed.
    Edited,
    /// All of its bytes are still there.
    Appended,
}

/// The ancestry of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lineage {
    /// The token of the version that the lineage began with.
    file: u64,
    /// Changes with each overwrite.
    content: u64,
    /// The token of a version whose bytes this one begins with, or else a random one.
    prefix: u64,
    /// A random number from the first edit. It is zero before that, or if 0.4.0 made that edit.
    branch: u32,
    /// The number of saves since the start.
    serial: u32,
    /// The inode number of the version that the edits began with, or zero if this is that version.
    pub inode: u64,
}

/// What a draft has changed. The marks are values of its data change counter.
#[derive(Debug, Default)]
pub(crate) struct EditLog {
    /// The URI of the mount, if uploads record their lineage.
    pub(crate) mount: Option<String>,
    /// Makes the tokens of this draft differ from those of others.
    pub(crate) seed: u64,
    /// When it was last truncated to zero.
    pub(crate) emptied: u64,
    /// The time of the last truncation to zero, unless it happened in a previous process.
    pub(crate) emptied_at: Option<SystemTime>,
    /// When an `O_TRUNC` writer last asked for an unconditional upload.
    pub(crate) overwritten: u64,
    /// When it last took over another node's version.
    pub(crate) rebased: Option<u64>,
    /// When another node last said that it removes or replaces the file.
    pub(crate) removed: Option<u64>,
    /// When another node last said that it changes the file.
    pub(crate) shared: Option<u64>,
    /// Whether another file was seen at its path, with the version of its base. No precondition
    /// would notice that.
    pub(crate) is_base_replaced: bool,
    /// When existing bytes were last changed.
    pub(crate) edited: u64,
    /// When data was last written with `O_APPEND`.
    pub(crate) appended: u64,
    /// When a previous process last changed it. Its changes count as every kind at once.
    pub(crate) inherited: u64,
    /// See [`crate::Draft::inherited_length`].
    pub(crate) inherited_length: u64,
    /// The changes since the base.
    pub(crate) unsaved: ChangeSet,
    /// The changes since the last upload began, unless that upload is known to have succeeded.
    pub(crate) unsent: Option<ChangeSet>,
    /// The lengths of the uploads of `unsaved` that may have reached the store, in order.
    pub(crate) doubts: Vec<u64>,
    /// The ranges that no other node may write.
    pub(crate) locked: Vec<Range<u64>>,
    /// Whether a program has asked for a lock of the file.
    pub(crate) is_lock_file: bool,
}

impl Lineage {
    /// Returns the lineage of a version of the object `uri`.
    pub fn of(uri: &str, status: &FileStatus) -> Self {
        let recorded = status.attributes.as_ref().and_then(|it| Self::parse(uri, it));
        recorded.unwrap_or_else(|| Self::start(status))
    }

    /// Returns how the version `later` of the object `uri` came from `earlier`.
    pub fn succession(uri: &str, earlier: &FileStatus, later: &FileStatus) -> Succession {
        if identity::differs(earlier, later) {
            return Succession::Replaced;
        }
        let new = Self::of(uri, later);
        // Bytes are reused on this evidence, so it names the very version.
        let is_appended = new.prefix == token_of(earlier) && earlier.length <= later.length;
        let from = |old: Self| match new {
            _ if new.file != old.file => Succession::Replaced,
            _ if old.serial > 0 && new.branch != old.branch => Succession::Replaced,
            // Only the metadata has changed, unless an old version was restored and edited again.
            _ if new == old && earlier.length == later.length => {
                match record_of(earlier) == record_of(later) {
                    true => Succession::Appended,
                    false => Succession::Edited,
                }
            }
            _ if new.content != old.content || new.serial <= old.serial => Succession::Overwritten,
            _ if is_appended => Succession::Appended,
            _ => Succession::Edited,
        };
        from(Self::of(uri, earlier)).max(from(Self::start(earlier)))
    }

    /// Returns whether `stored` is a save of a draft, or an edit of such a save. `draft` has the
    /// attributes that the draft's next upload would have had at some time.
    pub fn is_save_of(uri: &str, draft: &FileStatus, stored: &FileStatus) -> bool {
        let Some(attributes) = draft.attributes.as_deref() else { return false };
        let found = Self::of(uri, stored);
        let is_same_content = match Self::parse(uri, attributes) {
            Some(next) => found.content == next.content && found.serial >= next.serial,
            // Only its id tells a new file from another.
            None => attributes.user_value(identity::FIELD).is_some() && found.content == found.file,
        };
        is_same_content && stored.attributes.is_some() && !identity::differs(draft, stored)
    }

    /// Records the lineage in `attributes`, which must have their final modification time.
    pub fn apply_to(self, uri: &str, attributes: &mut Attributes) {
        if self.serial > 0 {
            self.record(uri, attributes);
        }
    }

    /// Records the lineage of `source` in the `attributes` of its copy onto itself. `is_followed`
    /// says whether other nodes follow the edits of the file.
    pub fn keep_in_update(
        uri: &str,
        source: &FileStatus,
        attributes: &mut Attributes,
        is_followed: bool,
    ) {
        let lineage = Self::of(uri, source);
        lineage.apply_to(uri, attributes);
        if is_followed {
            lineage.apply_to_update(uri, attributes);
        }
    }

    /// Follows [`Lineage::apply_to`] for a copy of a file onto itself. That may change the
    /// version, so a file without edits needs a record too, if there is room for one.
    pub fn apply_to_update(self, uri: &str, attributes: &mut Attributes) {
        // Extended attributes always leave that room.
        let others =
            attributes.user.iter().filter(|(it, _)| !it.eq_ignore_ascii_case(xattr::FIELD));
        if others.map(|(name, value)| name.len() + value.len()).sum::<usize>() < ROOMY_BYTES {
            self.record(uri, attributes);
        }
    }

    fn record(self, uri: &str, attributes: &mut Attributes) {
        let Self { file, content, prefix, branch, serial, inode } = self;
        // They share a field, so that the records of 0.4.0 are read as having no branch.
        let position = u64::from(branch) << u32::BITS | u64::from(serial);
        let fields = [file, content, prefix, position, inode, checksum(uri, attributes)];
        attributes.set_user_value(FIELD, fields.map(|it| format!("{it:x}")).join("."));
    }

    fn parse(uri: &str, attributes: &Attributes) -> Option<Self> {
        let fields =
            attributes.user_value(FIELD)?.split('.').map(|it| u64::from_str_radix(it, 16).ok());
        let [file, content, prefix, position, inode, sum] = fields.collect::<Option<Vec<_>>>()?[..]
        else {
            return None;
        };
        let branch = (position >> u32::BITS) as u32;
        let lineage = Self { file, content, prefix, branch, serial: position as u32, inode };
        (sum == checksum(uri, attributes)).then_some(lineage)
    }

    fn start(status: &FileStatus) -> Self {
        let token = token_of(status);
        Self { file: token, content: token, prefix: token, branch: 0, serial: 0, inode: 0 }
    }
}

impl EditLog {
    /// Returns the URI of the object `path`, if uploads record their lineage.
    pub(crate) fn uri(&self, path: &Path) -> Option<String> {
        Some([self.mount.as_deref()?, path.key.name()].concat())
    }

    /// Returns the lineage after the changes that follow `saved` are applied to `base`.
    pub(crate) fn next(&self, uri: &str, path: &Path, base: &FileStatus, saved: u64) -> Lineage {
        let mut next = Lineage::of(uri, base);
        if next.serial == 0 {
            next.branch = self.seed as u32;
        }
        next.serial = next.serial.saturating_add(1);
        let token = self.seed ^ u64::from(next.serial);
        if self.emptied > saved {
            (next.content, next.inode) = (token, 0);
        } else if next.inode == 0 {
            next.inode = directory::inode_number(path, base);
        }
        let keeps_base = self.edited.max(self.emptied) <= saved;
        Lineage { prefix: if keeps_base { token_of(base) } else { token }, ..next }
    }

    /// Records that the draft has a new base, from which it differs by `unsaved`.
    pub(crate) fn start_over(&mut self, unsaved: ChangeSet) {
        self.unsaved = unsaved;
        self.unsent = None;
        self.doubts.clear();
    }
}

fn record_of(status: &FileStatus) -> Option<&str> {
    status.attributes.as_ref()?.user_value(FIELD)
}

fn token_of(status: &FileStatus) -> u64 {
    xxh3_64(status.version.as_str().as_bytes())
}

fn checksum(uri: &str, attributes: &Attributes) -> u64 {
    xxh3_64_with_seed(
        attributes.user_value("mtime").unwrap_or_default().as_bytes(),
        xxh3_64(uri.as_bytes()),
    )
}
