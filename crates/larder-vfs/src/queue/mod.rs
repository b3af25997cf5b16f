// SPDX-License-Identifier: Apache-2.0
//! Enters the calls of a mount in the queues of `larder-staging`, and decides which of them may
//! return before the store has their change. No other part knows where write-back applies.
//!
//! | module | responsibility |
//! |---|---|
//! | `policy` | where the user has chosen write-back |
//! | `admission` | which changes may be acknowledged early; the turns of the others |
//! | `saves` | saves and renames of drafts |
//! | `creations` | new files and directories |
//! | `removals` | removals of files and directories |
//! | `updates` | new owners, permissions and times of stored files and directories |

mod admission;
mod creations;
mod policy;
mod removals;
mod saves;
mod updates;

pub(crate) use admission::ChangeQueue;
pub use policy::WriteBackPolicy;
pub(crate) use removals::not_empty;
pub(crate) use saves::RenamePlace;
