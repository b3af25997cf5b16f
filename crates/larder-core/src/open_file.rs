// SPDX-License-Identifier: Apache-2.0
//! A local file shared by readers, with optional reader state attached.
//!
//! The code that opened the file decides when to close it. It must close the file when it removes
//! the content, because the file system frees the blocks only on close. Reader state such as a
//! memory map would keep the file open, so that state is stored here and dropped together with the
//! file.

use std::{
    any::Any,
    fs::File,
    os::fd::{AsFd, BorrowedFd},
    sync::OnceLock,
};

/// An open file shared by all of its readers.
#[derive(derive_more::Debug, derive_more::Deref)]
#[debug("{file:?}")]
pub struct OpenFile {
    // Declared first so that it is dropped before the file is closed.
    companion: OnceLock<Box<dyn Any + Send + Sync>>,
    #[deref]
    file: File,
}

impl OpenFile {
    /// Wraps an open file for sharing.
    pub fn new(file: File) -> Self {
        Self { companion: OnceLock::new(), file }
    }

    /// Returns the reader state attached to the file, creating it with `make` on first use. A file
    /// holds only one such value, so this returns `None` if the existing value has a different
    /// type.
    pub fn companion<T: Any + Send + Sync>(&self, make: impl FnOnce(&File) -> T) -> Option<&T> {
        self.companion.get_or_init(|| Box::new(make(&self.file))).downcast_ref()
    }
}

impl AsFd for OpenFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
