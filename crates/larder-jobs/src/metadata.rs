// SPDX-License-Identifier: Apache-2.0
//! What goes with a file beside its bytes: all that its writer set, and its date.

use std::time::SystemTime;

use larder_core::{Attributes, Posix, Result, Status, UnixMillis};
use larder_ufs::Print;

use crate::{place::Place, step::Errand};

/// User metadata of an object at S3 at most, names and values together.
const USER_BYTES_MAX: usize = 2 << 10;
/// What a date takes of that.
const DATE_BYTES: usize = "x-amz-meta-mtime1700000000.123456789".len();

/// The date of a file for people: that of its first original, where its metadata tells one.
pub(crate) fn date(status: &Status) -> SystemTime {
    let told = status.attributes.as_deref().and_then(|it| Posix::of(it).modified);
    let exact = || Print::parse(&status.version)?.modified();
    told.or_else(exact).unwrap_or_else(|| status.modified.to_system_time())
}

/// When a file came to its place. In a directory it can have any date.
pub(crate) fn written(status: &Status) -> UnixMillis {
    Print::parse(&status.version).map_or(status.modified, |print| print.changed())
}

/// The attributes of a file with its date among them, where there is room.
pub(crate) fn dated(status: &Status) -> Attributes {
    let mut attributes = status.attributes.as_deref().cloned().unwrap_or_default();
    let taken: usize = attributes.user.iter().map(|(name, value)| name.len() + value.len()).sum();
    let has_date = attributes.user.iter().any(|(name, _)| name.eq_ignore_ascii_case("mtime"));
    if !has_date && taken + DATE_BYTES <= USER_BYTES_MAX {
        Posix { permissions: None, modified: Some(date(status)) }.put_into(&mut attributes);
    }
    attributes
}

impl Errand {
    /// The tags of a file, where they are to go with it.
    pub(crate) async fn tags(&self, key: &str) -> Result<Option<String>> {
        match &self.from {
            Place::Mount { filesystem, caller, .. } if self.choice.with_tags => {
                filesystem.bulk_tags(caller, self.from.path(key)?).await
            }
            _ => Ok(None),
        }
    }

    /// What a file gets that passes through this node. Another store has other classes.
    pub(crate) fn carried(&self, status: &Status, tags: Option<String>, to: &Place) -> Attributes {
        if let Some(restored) = self.restored_attributes(status, to) {
            return Attributes { tags, ..restored };
        }
        let own = dated(status);
        let keeps_class = || self.choice.with_storage_class || self.from.is_in_store_of(to);
        let storage_class = own.storage_class.filter(|_| keeps_class());
        Attributes { storage_class, tags, version_id: None, passed_on: Vec::new(), ..own }
    }
}
