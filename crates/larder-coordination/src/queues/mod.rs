// SPDX-License-Identifier: Apache-2.0
//! Lets a node queue changes in a directory, and the others see them.
//! `docs/development/claims.md` has the argument.
//!
//! A node may queue only in a directory that is delegated to it. It *pins* that delegation, which
//! keeps out the changes of other nodes, and *announces* the directory to all of them. Whoever
//! reads or changes something there *recalls* it: the holder stops queuing, and uploads.
//!
//! | module | responsibility |
//! |---|---|
//! | `exchange` | sends and answers the messages |
//! | `barriers` | takes barriers to the holders, and ends their announcements |
//! | `stranded` | announces failed uploads and losses, for the barriers of other nodes |
//! | `own` | the directories in which this node queues, without I/O |
//! | `announced` | those in which other nodes do, without I/O |
//! | `messages` | the protocol and its times |

mod announced;
mod barriers;
mod exchange;
mod messages;
mod own;
mod stranded;

pub use exchange::{QueueExchange, QueueHost};
