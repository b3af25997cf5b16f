// SPDX-License-Identifier: Apache-2.0
//! What a file must still be for a removal to proceed.

use serde::{Deserialize, Serialize};

use crate::{Attributes, FileStatus, MissingAttributes, UnixMillis, Version};

/// Identifies one state of a file. The version alone does not: an ETag returns with its content,
/// and survives a change of attributes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validator {
    /// The version of the content.
    pub version: Version,
    /// A file that was modified in a later second has changed.
    pub modified: Option<UnixMillis>,
    /// The attributes that a writer can set, if they are known.
    #[serde(skip)]
    attributes: Option<Box<Attributes>>,
}

/// The condition under which a file is removed. If it fails, the removal fails with `Stale`.
#[derive(Debug, Clone, Default)]
pub enum RemovalCondition {
    /// The name is removed, whichever file has it.
    #[default]
    None,
    /// The file must be unchanged. Larder checks at the store what the store does not enforce.
    Unchanged(Validator),
    /// The caller's last request has shown this version, so only the store checks it again.
    JustSeen(Version),
}

impl Validator {
    /// Returns a validator with all that `status` proves. The response to a write shows neither the
    /// stored time nor what the store has added.
    pub fn of(status: &FileStatus) -> Self {
        let version = status.version.clone();
        if status.is_from_write() {
            return Self::new(version, None);
        }
        Self { version, modified: Some(status.modified), attributes: written(status) }
    }

    /// Returns a validator that ignores attributes.
    pub fn new(version: Version, modified: Option<UnixMillis>) -> Self {
        Self { version, modified, attributes: None }
    }

    /// Returns whether attributes are compared, which no precondition of a store does.
    pub fn has_attributes(&self) -> bool {
        self.attributes.is_some()
    }

    /// Returns whether a file with the metadata `now` is unchanged.
    pub fn matches(&self, now: &FileStatus) -> bool {
        // Some responses have only whole seconds.
        let second = |time: UnixMillis| time.0.div_euclid(1_000);
        (!self.version.is_known() || self.version == now.version)
            && self.modified.is_none_or(|modified| second(now.modified) <= second(modified))
            && self.attributes.as_ref().is_none_or(|own| written(now).is_none_or(|it| it == *own))
    }
}

fn written(status: &FileStatus) -> Option<Box<Attributes>> {
    let attributes = status.attributes.clone()?.writable();
    Some(Box::new(Attributes { missing: MissingAttributes::Nothing, ..attributes }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(version: &str, modified_ms: i64, content_type: Option<&str>) -> FileStatus {
        let attributes = content_type
            .map(|it| Box::new(Attributes { content_type: Some(it.into()), ..Default::default() }));
        let version = Version::new(version);
        let modified = UnixMillis(modified_ms);
        FileStatus { length: 1, version, modified, attributes, execute_bits: 0 }
    }

    #[test]
    fn a_new_version_a_later_time_and_other_attributes_are_changes() {
        let validator = Validator::of(&status("a", 5_400, Some("text/csv")));
        assert!(validator.matches(&status("a", 5_000, Some("text/csv"))));
        assert!(validator.matches(&status("a", 5_999, None)));
        assert!(!validator.matches(&status("b", 5_400, Some("text/csv"))));
        assert!(!validator.matches(&status("a", 6_000, Some("text/csv"))));
        assert!(!validator.matches(&status("a", 5_400, Some("text/html"))));
    }

    #[test]
    fn the_response_to_a_write_proves_only_the_version() {
        let mut written = status("a", 5_000, Some("text/csv"));
        written.attributes.get_or_insert_default().missing = MissingAttributes::All;
        assert!(Validator::of(&written).matches(&status("a", 9_000, Some("text/html"))));
        assert!(!Validator::of(&written).matches(&status("b", 5_000, Some("text/csv"))));
    }
}
