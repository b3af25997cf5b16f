// SPDX-License-Identifier: Apache-2.0
//! Names and inodes: which path, version or draft each inode stands for.
//!
//! | module | responsibility |
//! |---|---|
//! | `tree` | the state, and the way from an inode or an entry to its path |
//! | `paths` | keeping a path fixed during a call |
//! | `authorization` | who may see or change a name |
//! | `owners` | owners, groups and the upper mode bits |
//! | `placeholders` | reserving a temporary name in the store |
//! | `recall` | the acknowledged changes of other mounts and nodes |
//! | `removal` | removing a name from the store, once |

mod authorization;
mod owners;
mod paths;
mod placeholders;
mod recall;
mod removal;
mod tree;

pub(crate) use authorization::EntryAction;
pub(crate) use owners::{PERMISSIONS, without_set_id};
pub(crate) use tree::{BATCH_WINDOW, EntryLocation, Names};
pub use tree::{EntryName, NAME_LENGTH_MAX};
