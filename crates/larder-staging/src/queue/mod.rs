// SPDX-License-Identifier: Apache-2.0
//! The queue through which every change of a mount reaches its store. It alone orders changes,
//! retries them, limits them and lets a barrier wait for them. `ARCHITECTURE.md` describes it.
//!
//! **Invariant**: a change is recorded on the disk before it is acknowledged.
//!
//! **Invariant**: an acknowledged draft changes only by appends. Any other write first waits for
//! its upload. So its record can call it complete throughout, and the next process queues it again.
//! Such an append may reach the store before the file is closed again.
//!
//! Every other front end, mount and node first *recalls* the acknowledged changes that it touches.
//! A change that is sent after its call has ended replaces only the version that the call has seen.
//!
//! | module | responsibility |
//! |---|---|
//! | `barrier` | waiting for a turn, and for the acknowledged changes in a scope; the limits |
//! | `unsaved`, `left` | what `fsync` and `larder flush` cover, with a running mount and without |
//! | `discard` | what happens to the changes that wait for an upload which is given up |
//! | `synced` | lets a queue survive a reboot |
//! | `queued_draft` | how a draft is acknowledged, and how it changes afterwards |
//! | `draft_turns`, `draft_entries` | sending a draft in its turns; the entries that it has |
//! | `queued_names` | new directories, removals and updates of metadata, which have no draft |
//! | `name_table`, `name_record` | their state; their records on disk, and their requests |
//! | `metadata_update`, `queued_updates` | what an update changes; its requests |
//! | `order` | which files must not overtake earlier ones |
//! | `queues` | the queue of each mount |
//! | `upload_queue` | tickets, turns and waits |
//! | `entries`, `retry` | when an entry may be sent; when it is sent again |
//! | `times` | whether another client has written before an acknowledged change, or after it |
//! | `losses` | the changes that were given up, until a barrier has reported them |

mod barrier;
mod discard;
mod draft_entries;
mod draft_turns;
mod entries;
mod left;
mod losses;
mod metadata_update;
mod name_record;
mod name_table;
mod order;
mod queued_draft;
mod queued_names;
mod queued_updates;
mod queues;
mod retry;
mod synced;
mod times;
mod unsaved;
mod upload_queue;

pub(crate) use draft_entries::DraftEntries;
pub use draft_turns::TurnKind;
pub(crate) use entries::QueuePlace;
pub(crate) use losses::{LOSS, Losses};
pub use metadata_update::{MetadataUpdate, UpdateListener};
pub(crate) use name_record::left_names;
pub use name_table::NameChange;
pub(crate) use name_table::QueuedNames;
pub use order::{is_marker, is_marker_by_name, is_table_commit};
pub(crate) use queues::UploadQueues;
pub(crate) use retry::{BACKGROUND_BACKOFF, is_permanent};
pub(crate) use synced::adopt_synced_queue;
pub use upload_queue::Order;
pub use upload_queue::Sender;
