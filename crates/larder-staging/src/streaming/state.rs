// SPDX-License-Identifier: Apache-2.0
//! What a draft holds of its upload in parts.

use std::{ops::Range, sync::Arc, time::SystemTime};

use super::sender::{PartSender, SharedParts};

/// The upload of what has been written to a draft since its last save began.
#[derive(Debug, Default)]
pub(crate) struct Streaming {
    /// `None` until a write reaches beyond the first part.
    pub(super) parts: Option<Arc<SharedParts>>,
    pub(super) upload: Option<StreamedUpload>,
    pub(super) uploads: u8,
    /// Whether nothing is sent before the next save.
    pub(super) is_disabled: bool,
    /// Whether the writer is so slow that parts are sent early only if the disk runs short.
    pub(super) is_slow: bool,
    /// Whether the last write that found the disk full has to wait for a part to be sent.
    pub(super) needs_room: bool,
    /// Whether the metadata has changed during an upload that can't be restarted.
    pub(crate) has_outdated_metadata: bool,
}

/// An upload that began before its draft was saved.
#[derive(Debug)]
pub(super) struct StreamedUpload {
    pub(super) sender: PartSender,
    /// The modification time that the upload stores.
    pub(super) time: SystemTime,
}

/// The time of a last write, while the draft shows that of its upload instead.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastWrite {
    pub(super) written: SystemTime,
    pub(super) uploaded: SystemTime,
}

impl Streaming {
    /// Returns the parts of the upload, if one is running.
    pub(super) fn running_parts(&self) -> Option<&SharedParts> {
        let sender = &self.upload.as_ref()?.sender;
        self.parts.as_deref().filter(|_| !sender.has_failed())
    }

    /// Records that `bytes` are about to change.
    pub(crate) fn invalidate(&self, bytes: &Range<u64>) {
        if let Some(parts) = &self.parts {
            parts.table.lock().invalidate(bytes);
        }
    }

    /// Records that the file is about to be resized to `length`. Returns `false`, and changes
    /// nothing, if the upload has a part that ends beyond that.
    pub(crate) fn truncate(&self, length: u64) -> bool {
        self.parts.as_ref().is_none_or(|parts| parts.table.lock().truncate(length))
    }

    /// Aborts the upload. The next write to the file, which has `length` bytes, begins another.
    pub(crate) fn restart(&mut self, length: u64) {
        let Some(parts) = &self.parts else { return };
        let table = parts.table.lock().restart(length);
        (self.parts, self.upload) = (Some(SharedParts::new(table)), None);
    }

    /// Aborts the upload, and begins no other before the next save.
    pub(crate) fn disable(&mut self) {
        *self = Self { is_disabled: true, ..Self::default() };
    }
}
