// SPDX-License-Identifier: Apache-2.0
//! Write-back: a close puts its draft in the upload queue of its mount, and returns.
//!
//! **Invariant**: a queued draft changes only by appends. Any other write first waits for its
//! upload. So its record can call it complete throughout, and the next process queues it again.
//!
//! Write-back is an exception to two rules. A change is acknowledged before the store has it, so
//! every other front end, mount and node first *recalls* the queued changes that it touches. And an
//! append to a queued file may reach the store before the file is closed again.
//!
//! A queued upload replaces only the version that its draft was based on, like a `late` one.
//!
//! | module | responsibility |
//! |---|---|
//! | `barrier` | waiting for the queued files of a directory or a mount |
//! | `unsaved`, `left` | what `fsync` and `larder flush` cover, with a running mount and without |
//! | `discard` | what happens to the changes that wait for an upload which is given up |
//! | `synced` | lets a queue survive a reboot |
//! | `queued_draft` | how a draft enters, changes in and leaves its queue |
//! | `queued_names` | new directories and removals, which are queued without a draft |
//! | `name_table`, `name_record` | their state; their records on disk, and their requests |
//! | `order` | which files must not overtake earlier ones |
//! | `queues` | the queue of each mount |
//! | `queue` | when each upload may start |
//! | `times` | whether another client has written before a queued change, or after it |
//! | `losses` | the changes that were given up, until a barrier has reported them |

mod barrier;
mod discard;
mod left;
mod losses;
mod name_record;
mod name_table;
mod order;
mod queue;
mod queued_draft;
mod queued_names;
mod queues;
mod synced;
mod times;
mod unsaved;

pub(crate) use losses::{LOSS, Losses};
pub(crate) use name_record::left_names;
pub use name_table::NameChange;
pub(crate) use name_table::QueuedNames;
pub use order::{is_marker, is_marker_by_name, is_table_commit};
pub use queue::UploadTurn;
pub(crate) use queue::{QueuePlace, QueuedClose};
pub(crate) use queues::UploadQueues;
pub(crate) use synced::adopt_synced_queue;
