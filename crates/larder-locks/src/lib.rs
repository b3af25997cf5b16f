// SPDX-License-Identifier: Apache-2.0
//! File locks that hold across a cluster. `docs/development/locks.md` has the safety argument.
//!
//! A FUSE mount has a `session` for each store in which its programs lock files. The sessions of a
//! store are listed in a `register` there, which gives each of them a lease. The oldest is the
//! `arbiter`. It grants *claims*: the rights to lock a `span` of a file. A session keeps its claims
//! until they are recalled, and decides between its own programs in a `table`. `notices`
//! make the next holder see the work of earlier ones.
//! `retirement` removes a register that is empty.
//!
//! Mounts that overlap can have several registers. Nodes agree on their `roots` by a `survey`.
//!
//! The changes on a mount are kept apart by claims on `names`, which need no register.
//! `drafts` finds the nodes that have unsaved files, and `queues` those that use write-back.
//!
//! `mount` holds the sessions of one FUSE mount, and `service` those of a node. All I/O goes
//! through the host that `protocol` defines.

mod arbiter;
mod drafts;
mod environment;
mod footprint;
mod mount;
mod names;
mod notices;
mod protocol;
mod queues;
mod register;
mod register_format;
mod retirement;
mod roots;
mod service;
mod session;
mod span;
mod survey;
mod table;

pub use drafts::{
    DraftExchange, DraftHost, DraftQuery, DraftRead, DraftReport, DraftTarget, PeerDraft, Saving,
    StoreName,
};
pub use mount::{HeldLock, MountLocks};
pub use protocol::{Domain, LockHost, LockTarget, MountId, Roster, StoredObject};
pub use queues::{QueueExchange, QueueHost};
pub use service::{LockService, ProgramLocks};
pub use session::{Blocking, Session};
pub use span::Span;
pub use table::Lock;
