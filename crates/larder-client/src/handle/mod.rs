// SPDX-License-Identifier: Apache-2.0
//! Open file handles: positioned reads of one version, from threads that may block.
//!
//! A handle is pinned to the version it was opened with. Reads return bytes of that version or
//! `Stale`; they never mix versions. Sequential reads are detected (`prefetch`) and trigger
//! readahead, as far as memory allows.

mod checked_files;
mod completion;
mod file;
mod local;
mod opener;
mod reader;
mod verifier;

pub(crate) use completion::FileCompleter;
pub use file::FileHandle;
pub use local::LocalFiles;
pub use local::{LocalFile, LocalHold, ReadMedium};
pub(crate) use opener::FileOpener;
pub use reader::HandleReader;
