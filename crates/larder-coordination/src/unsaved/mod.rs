// SPDX-License-Identifier: Apache-2.0
//! Says which node has data that the store lacks, and carries the questions to that node.
//! `docs/development/claims.md` has the argument.
//!
//! Each node keeps three *lists*: its open files, the directories in which it queues changes, and
//! those with stranded changes. The other nodes have copies in one table, where a newer list
//! replaces an older one, whichever way it has come. A copy may be stale, so it only says whom to
//! ask. A call that finds nobody there sends no message.
//!
//! | module | responsibility |
//! |---|---|
//! | `exchange` | the state of a node; answers the messages |
//! | `delivery` | makes this node's lists, and keeps the copies up to date |
//! | `drafts` | asks a holder about its open files |
//! | `queues` | lets this node queue changes, and recalls those of the others |
//! | `barriers` | takes barriers to the holders |
//! | `paused_recalls` | the waits of the recalls that are about to be repeated |
//! | `table` | the lists of the other nodes, and when they expire; no I/O |
//! | `own` | the directories that this node lists; no I/O |
//! | `messages` | the protocol |

mod barriers;
mod delivery;
mod drafts;
mod exchange;
mod messages;
mod own;
mod paused_recalls;
mod queues;
mod table;

pub use drafts::PeerDraft;
pub use exchange::{UnsavedExchange, UnsavedHost};
pub use messages::{DraftQuery, DraftRead, DraftReport, DraftTarget, Saving, StoreName};
pub use table::NodeDirectories;
