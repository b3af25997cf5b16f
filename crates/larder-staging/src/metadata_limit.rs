// SPDX-License-Identifier: Apache-2.0
//! Keeps Larder's own metadata from pushing an object over its store's limit.
//!
//! The metadata of other tools is never dropped, nor is a mode or a time that a program has set. If
//! those don't fit, the store refuses the upload. Extended attributes are refused when they are
//! set instead, and leave room for all that a later change of the file may add.

use larder_core::{Attributes, Owners, Ownership, PosixMetadata, identity, xattr};

use crate::lineage;

/// The bytes of user metadata that S3 allows, and that Azure and Google allow.
const LIMITS: [usize; 2] = [2 << 10, 8 << 10];
/// Some stores count this prefix of each name too.
const PREFIX: &str = "x-amz-meta-";
/// The permissions of an object without a mode, apart from the execute bits that its mount adds.
const DEFAULT_PERMISSIONS: u16 = 0o644;
/// The fields that a change on the mount may add or lengthen.
const OWN_FIELDS: [&str; 9] = [
    "mode",
    "mtime",
    "atime",
    "uid",
    "gid",
    "larderposix",
    "larderlink",
    identity::FIELD,
    lineage::FIELD,
];
/// More than [`OWN_FIELDS`] take together.
const OWN_BYTES: usize = 512;

/// Where the modification time of an upload comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeSource {
    /// It is that of the last write, for which the object's own time can stand in.
    Write,
    /// A program may have set it.
    Program,
}

/// Drops dispensable fields until `attributes` fit in the lowest limit that `base` is within.
/// `execute` has the execute bits that the object shows without a mode.
pub(crate) fn make_room(
    attributes: &mut Attributes,
    base: &Attributes,
    execute: u16,
    time: TimeSource,
) {
    let Some(limit) = LIMITS.into_iter().find(|limit| size(base) <= *limit) else { return };
    let has_default_mode = Ownership::of(attributes, Owners::Larder).mode.is_none()
        && PosixMetadata::from_attributes(attributes).permissions
            == Some(DEFAULT_PERMISSIONS | execute);
    let dispensable = [
        has_default_mode.then_some("mode"),
        Some(lineage::FIELD),
        Some(identity::FIELD),
        (time == TimeSource::Write).then_some("mtime"),
    ];
    for name in dispensable.into_iter().flatten() {
        if size(attributes) + attributes.user.len() * PREFIX.len() > limit {
            attributes.remove_user_value(name);
        }
    }
}

/// Returns whether an object's metadata may change from `before` to `after`, which differ in their
/// extended attributes. The limit is the lowest that `before` is within, so a copy fits anywhere.
pub fn has_room_for_xattrs(before: &Attributes, after: &Attributes) -> bool {
    let length = |it: &Attributes| it.user_value(xattr::FIELD).map_or(0, str::len);
    let [others_before, others_after] = [before, after].map(|it| {
        let mut others = it.clone();
        OWN_FIELDS.iter().for_each(|name| others.remove_user_value(name));
        others
    });
    let needed = size(&others_after) + others_after.user.len() * PREFIX.len() + OWN_BYTES;
    let limit = LIMITS.into_iter().find(|limit| size(&others_before) <= *limit);
    length(after) <= length(before) || limit.is_some_and(|limit| needed <= limit)
}

fn size(attributes: &Attributes) -> usize {
    attributes.user.iter().map(|(name, value)| name.len() + value.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mode_is_dropped_only_if_the_object_shows_it_anyway() {
        let user = vec![("note".to_owned(), "x".repeat(2_030))];
        let base = Attributes { user, ..Attributes::default() };
        for (execute, kept) in [(0, None), (0o111, Some(0o644))] {
            let mut attributes = base.clone();
            PosixMetadata { permissions: Some(0o644), modified: None }.apply_to(&mut attributes);
            make_room(&mut attributes, &base, execute, TimeSource::Program);
            assert_eq!(PosixMetadata::from_attributes(&attributes).permissions, kept);
        }
    }
}
