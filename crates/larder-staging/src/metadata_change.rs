// SPDX-License-Identifier: Apache-2.0
//! Makes a change of a draft's owners, permissions or times take effect for good, or not at all.

use std::time::SystemTime;

use larder_core::{Attributes, FileStatus, Result};

use crate::{
    draft::{DataSource, Draft},
    upload_target::TargetEvent,
};

/// The owners, permissions and times that a draft had before a change.
#[derive(Debug)]
pub struct EarlierMetadata {
    permissions: u16,
    modified: SystemTime,
    attributes: Attributes,
    was_saved: bool,
}

impl Draft {
    /// Returns what [`Draft::restore_metadata`] needs to undo the next change.
    pub fn metadata_to_restore(&self) -> EarlierMetadata {
        let state = self.lock();
        EarlierMetadata {
            permissions: state.stat.permissions,
            modified: state.stat.modified,
            attributes: state.attributes.clone(),
            was_saved: state.metadata.are_saved(),
        }
    }

    /// Undoes a change that has reached neither the store nor the draft's record.
    pub fn restore_metadata(&self, earlier: EarlierMetadata) {
        let mut state = self.lock();
        state.stat.permissions = earlier.permissions;
        state.stat.modified = earlier.modified;
        state.attributes = earlier.attributes;
        if earlier.was_saved && state.bytes.are_saved() {
            state.metadata.saved = state.metadata.made;
            state.target.apply(TargetEvent::Withdrawn);
            if let (DataSource::Staged(staged), Some(_)) = (&state.source, state.recorded) {
                staged.remove_record();
            }
            state.recorded = None;
        }
        self.update_record(&state);
    }

    /// Writes the draft's record, if it has one, so that its metadata survives a crash.
    ///
    /// Fails if the staging disk does.
    pub fn record_metadata(&self) -> Result<()> {
        self.write_record(&self.lock())
    }

    /// Bases the unsaved data on `copy`, which has the bytes of `base` and other metadata. The
    /// caller holds the operation lock.
    pub fn replace_base(&self, base: &FileStatus, copy: FileStatus) {
        let mut state = self.lock();
        if state.target.stored().is_some_and(|it| it.version == base.version) {
            state.target.apply(TargetEvent::Followed(Some(copy)));
            self.staging.follow_base(&state, Some(base));
            state.merged_access = None;
            self.update_record(&state);
        }
    }
}
