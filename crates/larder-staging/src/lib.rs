// SPDX-License-Identifier: Apache-2.0
//! Local staging for data that has not reached its store yet.
//!
//! Unlike the cache, this crate holds data that the store does not have: files written through the
//! FUSE mount. They are in `STATE/staging`, and bound to the store location they were written for:
//! a mount name that is pointed elsewhere does not inherit it. The crate sits below the front ends,
//! which translate requests and responses; this crate decides what may be uploaded.
//!
//! **Invariant**: only data that was closed, synced or recalled by another node becomes
//! an object. After a crash, all other data is kept aside and reported, and never replaces an
//! object (`recover`).
//!
//! Stores accept only complete files, but programs write incrementally. So a file that is open for
//! writing is a [`Draft`]: its data is staged on local disk from the first write, and uploaded as
//! one new version on `fsync` and `close`. Until then, lookups on this mount return the draft, with
//! its data and locks. The mounts of other nodes ask for its `summary`, and all other clients see
//! the stored version.
//!
//! `staging` manages the directory on local disk. `draft` represents one file, `phase` its life
//! cycle, `upload_target` what its upload may replace, and `drafts` indexes the drafts by path.
//! `creation` creates a draft exclusively, `edit` modifies it and `save` stores it
//! with an `upload`. `download` stages a stored version. A draft that has refused a write is
//! `incomplete`, and one whose save has failed is `late`; neither replaces a newer or whole file.
//! `directory_rename` renames directories, and `journal` makes those renames crash-safe. `kept`
//! holds files that must not be uploaded, such as a `rewrite` whose writer was killed.
//! `own_upload` recognizes an upload whose response never arrived. `streaming` sends the parts of
//! a large draft while it is written, and `body` reads a staged file for an upload.
//! A large file is `sparse`: the disk needs only its changed ranges, and the store copies the rest.
//! `backing` lets a draft use the file that the kernel is reading directly.
//! An upload records its `lineage`, so that another node can `rebase` its draft on it, and
//! `merge` the `change_set` that it has not saved yet.
//! `metadata_limit` leaves such records out where they don't fit. A `metadata_change` that fails is
//! undone.
//! Every change takes its turn in the `queue` of its mount.
//!
//! A mount can outlive its process. [`mount_journal`] holds the state that the next process needs,
//! and `adoption` records and restores drafts in it.
//!
//! `backlog` reports what is staged and why, using each draft's `progress`. It includes the parts
//! that [`larder_multipart`] holds.

mod adoption;
mod backing;
mod backlog;
mod body;
mod cancellation;
mod change_set;
mod creation;
mod directory_rename;
mod download;
mod draft;
mod drafts;
mod edit;
mod incomplete;
mod journal;
mod kept;
mod kept_note;
mod key_directories;
mod late;
mod lineage;
mod merge;
mod metadata_change;
mod metadata_limit;
pub mod mount_journal;
mod own_upload;
mod phase;
mod progress;
mod purge;
mod queue;
mod rebase;
mod recover;
mod refusal;
mod rewrite;
mod save;
mod sparse;
mod staging;
mod stat;
mod streaming;
mod summary;
mod upload;
mod upload_target;
mod writer;

pub use backlog::StagingBacklog;
pub use cancellation::{Cancellation, ChangeCancelled};
pub use creation::name_conflict;
pub use directory_rename::{DirectoryCopy, RENAME_FILES_MAX};
pub use draft::{DataSource, Draft, OpenMode, SaveTrigger};
pub use drafts::Drafts;
pub use edit::checked_end;
pub use journal::{DirectoryRename, RenameJournal};
pub use kept::{KeptFile, list_kept};
pub use kept_note::KeptOrigin;
pub use key_directories::{
    key_directory_name, key_staging, keys_with_leftovers, staging_directories,
};
pub use lineage::{Lineage, Succession};
pub use metadata_change::EarlierMetadata;
pub use metadata_limit::has_room_for_xattrs;
pub use own_upload::has_same_content;
pub use queue::{
    MetadataUpdate, NameChange, Order, Sender, TurnKind, UpdateListener, is_marker,
    is_marker_by_name, is_table_commit,
};
pub use recover::Recovery;
pub use refusal::WriteRefusal;
pub use save::UploadKind;
pub use sparse::StoredFile;
pub use staging::{StagedFile, Staging};
pub use stat::StatFields;
pub use streaming::RestoredTime;
pub use summary::{DraftStage, DraftSummary};
pub use upload::Uploaded;
pub use upload_target::{Creation, NewName};
