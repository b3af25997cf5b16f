// SPDX-License-Identifier: Apache-2.0
//! Tells two files with equal content apart.
//!
//! In S3 a version is a digest, so a file that is removed and made again may get the version that
//! it had. A cluster's mounts therefore give each new object a random id, in the user metadata
//! `larderid`. It stays through edits, overwrites and renames.
//!
//! Other writers give no id. Two of their objects with the same name and version count as one file,
//! as if the file had been rewritten in place.

use crate::{Attributes, FileStatus};

/// The name of the user metadata.
pub const FIELD: &str = "larderid";

/// Gives a new file its id.
pub fn assign(attributes: &mut Attributes, random: u64) {
    attributes.set_user_value(FIELD, format!("{random:x}"));
}

/// Makes the next version of a file keep the id of `base`. If `base` is known to have no id, the
/// next version gets none.
pub fn inherit(attributes: &mut Attributes, base: &FileStatus) {
    match id_of(base) {
        Some(id) => attributes.set_user_value(FIELD, id.to_owned()),
        None if base.attributes.is_some() => attributes.remove_user_value(FIELD),
        None => {}
    }
}

/// Returns whether `later` is known to be another file than `earlier`, whatever their versions.
pub fn differs(earlier: &FileStatus, later: &FileStatus) -> bool {
    earlier.attributes.is_some() && later.attributes.is_some() && id_of(earlier) != id_of(later)
}

/// Returns whether `later` is the same version of the same file as `earlier`.
pub fn is_unchanged(earlier: &FileStatus, later: &FileStatus) -> bool {
    earlier.version == later.version && !differs(earlier, later)
}

fn id_of(status: &FileStatus) -> Option<&str> {
    status.attributes.as_ref()?.user_value(FIELD)
}
