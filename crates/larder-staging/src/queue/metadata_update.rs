// SPDX-License-Identifier: Apache-2.0
//! New owners, permissions or times for an object that the store has already.
//!
//! The queue holds only the fields that change. They are applied to the metadata that the store has
//! when their turn comes, so they keep what other clients have set.

use std::fmt::Debug;

use larder_core::{Attributes, FileStatus, Owners, Ownership, Path, PosixMetadata};
use serde::{Deserialize, Serialize};

/// A change of the metadata of a stored file, or of a directory's marker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MetadataUpdate {
    /// The object as the call has seen it.
    pub(super) seen: FileStatus,
    /// The fields to set, as user metadata.
    pub(super) fields: Attributes,
}

/// Keeps the inodes of a mount in step with its queued updates.
pub trait UpdateListener: Debug + Send + Sync {
    /// Reports that the update of the version `seen` has ended, and left it as `now`.
    fn on_update_ended(&self, path: &Path, seen: &FileStatus, now: FileStatus);
}

impl MetadataUpdate {
    /// Creates an update of `seen`, with the fields that `set` writes.
    pub fn new(seen: FileStatus, set: impl FnOnce(&mut Attributes)) -> Self {
        let mut fields = Attributes::default();
        set(&mut fields);
        Self { seen, fields }
    }

    /// Returns the object as programs see it until the store has the update.
    pub fn shown(&self) -> FileStatus {
        FileStatus { attributes: Some(Box::new(self.applied_to(&self.seen))), ..self.seen.clone() }
    }

    pub(super) fn applied_to(&self, status: &FileStatus) -> Attributes {
        let mut attributes = status.attributes.as_deref().cloned().unwrap_or_default();
        let new = PosixMetadata::from_attributes(&self.fields);
        // The copy renews the object's own time, which must not show as that of the file.
        let modified = new.modified.or(PosixMetadata::from_attributes(&attributes).modified);
        let modified = modified.or(Some(status.modified.to_system_time()));
        PosixMetadata { modified, ..new }.apply_to(&mut attributes);
        Ownership::of(&self.fields, Owners::Larder).apply_to(&mut attributes);
        attributes
    }

    pub(super) fn is_applied_to(&self, status: &FileStatus) -> bool {
        let fields = |it| (PosixMetadata::from_attributes(it), Ownership::of(it, Owners::Larder));
        let wanted = self.applied_to(status);
        status.attributes.as_deref().map(fields) == Some(fields(&wanted))
    }
}
