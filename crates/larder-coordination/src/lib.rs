// SPDX-License-Identifier: Apache-2.0
//! Keeps the changes of several nodes apart.
//!
//! | module | responsibility |
//! |---|---|
//! | `file_locks` | the locks that programs take, with a register in the store |
//! | `names` | the claims that each change on a mount takes, which need no register |
//! | `unsaved` | which nodes have data that the store lacks, and the questions to them |
//! | `service` | the state of a node |
//! | `protocol`, `environment` | the host that does all I/O, and the messages that it carries |

mod environment;
mod file_locks;
mod names;
mod protocol;
mod service;
mod unsaved;

pub use file_locks::mount::{HeldLock, MountLocks};
pub use file_locks::session::{Blocking, Session};
pub use file_locks::span::Span;
pub use file_locks::table::Lock;
pub use protocol::{Domain, LockHost, LockTarget, MountId, Roster, StoredObject};
pub use service::{LockService, ProgramLocks};
pub use unsaved::{
    DraftQuery, DraftRead, DraftReport, DraftTarget, NodeDirectories, PeerDraft, Saving, StoreName,
    UnsavedExchange, UnsavedHost,
};
