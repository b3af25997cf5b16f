// SPDX-License-Identifier: Apache-2.0
//! Finds the nodes that have unsaved files, and carries the questions about those files.
//!
//! Each second, every node with a writable FUSE mount sends the arbiter the names of the files that
//! it has had unsaved for a while, and gets the lists that have changed on other nodes. So a lookup
//! of any other stored file sends no message. A file that is too new to be listed is found by the
//! claim on its name.
//!
//! Lists and claims may be stale. Only a file's holder knows whether it is still unsaved.
//!
//! | module | responsibility |
//! |---|---|
//! | `exchange` | sends and answers the messages |
//! | `registry` | the lists of all nodes, on the arbiter and as a copy on each node; no I/O |
//! | `messages` | the protocol |

mod exchange;
mod messages;
mod registry;

pub use exchange::{DraftExchange, DraftHost, PeerDraft};
pub use messages::{DraftQuery, DraftRead, DraftReport, DraftTarget, Saving, StoreName};
