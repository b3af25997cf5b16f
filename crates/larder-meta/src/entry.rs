// SPDX-License-Identifier: Apache-2.0
//! The cached metadata of one path, and when it was last checked.

use larder_core::{FileStatus, MissingAttributes, UnixMillis};

/// A cached metadata entry: the state of a path, and when the backing store reported it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataEntry {
    /// The state that the backing store reported.
    pub state: PathState,
    /// When the backing store was queried. Zero if the answer is known to be outdated.
    pub checked_at: UnixMillis,
    /// Whether a listing showed that this path is a file and that no directory has the same name.
    pub is_leaf: bool,
    /// Whether the file may have changed unnoticed, so that the entry must be revalidated before
    /// use.
    pub needs_revalidation: bool,
}

/// Whether a file exists at a path, according to the backing store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathState {
    /// A file exists, with this metadata.
    Present(FileStatus),
    /// No file exists (a negative entry).
    Absent,
}

impl PathState {
    /// Returns the file's metadata, if there is a file.
    pub fn status(&self) -> Option<&FileStatus> {
        match self {
            Self::Present(status) => Some(status),
            Self::Absent => None,
        }
    }
}

impl MetadataEntry {
    /// Creates an entry. Only a file can be a leaf.
    pub fn new(state: PathState, checked_at: UnixMillis, is_leaf: bool) -> Self {
        let is_leaf = is_leaf && state != PathState::Absent;
        Self { state, checked_at, is_leaf, needs_revalidation: false }
    }

    /// Returns when the store was queried, unless the entry has expired.
    pub fn trusted_at(&self) -> Option<UnixMillis> {
        (!self.is_expired()).then_some(self.checked_at)
    }

    /// Returns whether the entry must be revalidated, whatever its age.
    pub fn is_expired(&self) -> bool {
        self.needs_revalidation || self.checked_at == UnixMillis(0)
    }

    /// Fills in missing attributes from the previous entry `before`, unless the file has been
    /// rewritten since. Metadata from a listing has no attributes, and metadata from a range read
    /// has no checksums.
    #[must_use]
    pub(crate) fn merged(mut self, before: MetadataEntry) -> Self {
        if let (PathState::Present(status), PathState::Present(old)) =
            (&mut self.state, before.state)
            && lacks_attributes(status)
            && status.version == old.version
            && is_same_write(status, &old)
        {
            let both = [status.attributes.take(), old.attributes];
            status.attributes =
                both.into_iter().flatten().min_by_key(|attributes| attributes.missing);
        }
        self
    }

    /// Returns whether [`MetadataEntry::merged`] could add anything to this entry.
    pub(crate) fn is_incomplete(&self) -> bool {
        matches!(&self.state, PathState::Present(status) if lacks_attributes(status))
    }
}

/// Returns whether `status` and `old` describe the same write of the file. Equal versions are not
/// enough: rewriting identical bytes can keep the version but change the attributes.
fn is_same_write(status: &FileStatus, old: &FileStatus) -> bool {
    let attributes = old.attributes.as_deref();
    let is_from_write_response =
        attributes.is_some_and(|attributes| attributes.missing == MissingAttributes::All);
    status.modified == old.modified || is_from_write_response && status.modified < old.modified
}

fn lacks_attributes(status: &FileStatus) -> bool {
    let attributes = status.attributes.as_deref();
    attributes.is_none_or(|attributes| attributes.missing == MissingAttributes::Checksums)
}
