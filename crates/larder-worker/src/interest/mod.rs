// SPDX-License-Identifier: Apache-2.0
//! Finds the nodes that must be told of a change, so that its cost does not grow with the cluster.
//!
//! A node uses a cached answer only if it is told of every change since it asked for it. There are
//! two ways to ensure that, and a node *declares* to all peers which one it uses:
//! - It is told of everything. Small clusters, and clusters whose members are changing, work so.
//! - It *registers* its interest in a topic, such as a directory, with that topic's registrar. The
//!   lease outlasts the cached answer, so a hit needs neither a message nor a check.
//!
//! A writer asks the registrars for the holders, and notifies the holders itself. The writer relies
//! on the answer only if all members have declared that they register with the same members, and
//! the registrar has the same declarations as the writer. In any other case the writer tells
//! everyone. A node that gets no answer from a registrar withdraws its declaration.
//!
//! A registrar remembers when each topic last changed, so a node may register after the store has
//! answered. An answer that no lease covers is cached as expired. A frequent writer gets a *token*
//! for a directory above its files that has no holder, which spares the registrar of a mount's root
//! one request for each write.
//!
//! | module | responsibility |
//! |---|---|
//! | `topics` | which topics an answer needs, and which a change touches |
//! | `holding`, `audience` | the side of a node that caches; the side of a writer |
//! | `declaring` | declares and withdraws |
//! | `state` | what they share |
//! | `leases`, `registry` | this node's interests; the interests that it is the registrar of |

mod audience;
mod declaring;
mod holding;
mod leases;
mod registry;
mod state;
mod topics;

pub(crate) use audience::Audience;
pub(crate) use state::Interests;
pub(crate) use topics::{Need, Touched, outlasts};
