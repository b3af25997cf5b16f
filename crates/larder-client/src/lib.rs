// SPDX-License-Identifier: Apache-2.0
//! The file system API used by every front end: sends requests to the worker, reads and verifies
//! pages, and returns the bytes.
//!
//! This crate knows neither public protocols (the front ends do) nor the disk layout (the page
//! store does). It reaches the worker only through [`larder_protocol::wire::service`].
//!
//! [`Filesystem`] only wires up components and passes calls to them. Each component owns its state
//! and holds only the components it calls. A module depends only on those in the rows below it:
//!
//! | modules | responsibility |
//! |---|---|
//! | `filesystem` | construction and the public methods |
//! | `handle` | open files and positioned reads |
//! | `read`, `batch` | streaming reads; many reads at once, and announced ones |
//! | `namespace`, `directory` | metadata and listings by key; the directory tree |
//! | `writer`, `part_upload`, `prefetch` | changes; predictions and their loads |
//! | `auth` | authorization, admission, rate limits |
//! | `resources` | the state that components share |
//! | `mount_table`, `worker_link` | the mounts; requests to the worker |
//!
//! The modules not listed in the table are building blocks, and depend on none of the listed ones.

pub mod access;
mod auth;
pub mod batch;
mod buckets;
mod buffer;
mod claims;
mod corrupt_parquet;
mod corruption;
pub mod directory;
mod discover;
mod extent;
pub mod filesystem;
mod grant;
pub mod handle;
mod map;
mod mount_table;
mod names;
mod namespace;
mod nested_listing;
mod nowait;
mod page_run;
mod part_upload;
mod prefetch;
mod queued_uploads;
mod range_set;
pub mod read;
mod recall;
mod resources;
pub mod timed_body;
pub mod usage;
mod window;
mod worker_link;
mod writer;

pub use access::{Caller, FrontEndKind, Permissions, Principal};
pub use auth::{Authorizer, DelegatedAuth, LookupGrant, Visibility};
pub use buckets::BucketCallback;
pub use claims::{Change, ClaimOrder, ConditionalWrite, NameClaims, WriteCondition, WriteMethod};
pub use directory::{DirectoryEntry, DirectoryPage, LookupResult, Node};
pub use discover::SnapshotDiscoverer;
pub use filesystem::{Filesystem, FilesystemParts, LinkContent, LinkRequest};
pub use grant::Grant;
pub use handle::{FileHandle, HandleReader, LocalFile, LocalFiles, LocalHold, ReadMedium};
pub use larder_rights as rights;
pub use map::MappedBytes;
pub use mount_table::{MountChange, MountListener};
pub use namespace::token_after;
pub use nested_listing::mount_point_marker;
pub use part_upload::PartUpload;
pub use queued_uploads::{
    PeerQueues, QueuePermit, QueuedUploads, UploadScope, directory_part, has_marker_name,
};
pub use read::{BodyBytes, ChecksummedChunk, ChunkChecksumKind, ReadOptions, ReadStream};
pub use writer::Writer;
// Wire types re-exported for front ends, which depend only on this crate and core.
pub use larder_protocol::{
    member::Presence,
    mounts::MountRecord,
    wire::{
        advice, dataset, lock_report, message, move_lock, peer::PIECE_SIZE, rename,
        service::ChangeListener, table, waiting, write, zone,
    },
};
