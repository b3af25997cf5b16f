// SPDX-License-Identifier: Apache-2.0
//! Claims on names, which keep the changes of different nodes apart.
//! `docs/development/claims.md` has the safety argument.
//!
//! One node is the *arbiter*, and every node that changes files is a *holder*. A holder that is
//! alone in a directory gets a *delegation* of the directory, and sends no further message until
//! the delegation is recalled. While all members respond, no store takes part.
//!
//! | module | responsibility |
//! |---|---|
//! | `service` | turns a change into claims, and routes messages |
//! | `holder`, `table` | this node's claims and leases; their state, without I/O |
//! | `arbiter`, `ledger` | the claims of all nodes; their state, without I/O |
//! | `witness` | decides between the two sides of a partition, in the store |
//! | `members` | which nodes are lost, and which is the arbiter |
//! | `claim`, `messages` | which claims conflict; the protocol and its times |

mod arbiter;
mod claim;
mod holder;
mod ledger;
mod members;
mod messages;
mod service;
mod table;
mod witness;

pub(crate) use holder::{Holder, PinnedDelegation};
pub(crate) use members::Members;
pub(crate) use service::NameService;
