// SPDX-License-Identifier: Apache-2.0
//! What goes with a file beside its bytes: all that its writer set, its date and its mode.

use std::time::SystemTime;

use larder_core::{Attributes, Posix, Result, Status, UnixMillis};
use larder_ufs::Print;

use crate::{place::Place, step::Errand};

/// User metadata of an object at S3 at most, names and values together.
const USER_BYTES_MAX: usize = 2 << 10;
/// What a date and a mode take of that.
const POSIX_BYTES: usize = "x-amz-meta-mtime1700000000.123456789x-amz-meta-mode0100644".len();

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

/// The permissions of a file whose attributes are known; a link has none.
pub(crate) fn permissions(status: &Status) -> Option<u16> {
    larder_ufs::metadata::permissions(status).filter(|_| !status.is_link())
}

/// The attributes of a file, with its date and mode among them where there is room.
pub(crate) fn with_posix(status: &Status) -> Attributes {
    let mut attributes = status.attributes.as_deref().cloned().unwrap_or_default();
    let taken: usize = attributes.user.iter().map(|it| it.0.len() + it.1.len()).sum();
    if taken + POSIX_BYTES <= USER_BYTES_MAX {
        let lacks = |name| !attributes.user.iter().any(|it| it.0.eq_ignore_ascii_case(name));
        let posix = Posix {
            permissions: permissions(status).filter(|_| lacks("mode")),
            modified: lacks("mtime").then(|| date(status)),
        };
        posix.put_into(&mut attributes);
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
        let own = with_posix(status);
        let keeps_class = || self.choice.with_storage_class || self.from.is_in_store_of(to);
        let storage_class = own.storage_class.filter(|_| keeps_class());
        Attributes { storage_class, tags, version_id: None, passed_on: Vec::new(), ..own }
    }
}
