// SPDX-License-Identifier: Apache-2.0
//! File locks that hold across a cluster. `docs/development/locks.md` has the safety argument.
//!
//! A FUSE mount has a `session` for each store in which its programs lock files, and `mount` holds
//! those. The sessions of a store are listed in a `register` there, which gives each of them a
//! lease. The oldest is the `arbiter`. It grants *tokens*: the rights to lock a `span` of a file. A
//! session keeps its tokens until they are recalled, and decides between its own programs in a
//! `table`. `notices` make the next holder see the work of earlier ones. `retirement` removes a
//! register that is empty.
//!
//! Mounts that overlap can have several registers. Nodes agree on their `roots` by a `survey`.
//! `node` has what the mounts of a node share.

mod arbiter;
mod footprint;
pub(crate) mod mount;
pub(crate) mod node;
pub(crate) mod notices;
mod register;
mod register_format;
mod retirement;
mod roots;
pub(crate) mod session;
pub(crate) mod span;
pub(crate) mod survey;
pub(crate) mod table;
