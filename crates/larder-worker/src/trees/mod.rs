// SPDX-License-Identifier: Apache-2.0
//! Notices that a reader is working through a tree in no order, and loads the files that it is
//! likely to read.
//!
//! Every first read of a file reaches its owner, whichever node and front end it comes from. So
//! each node sees a fair sample of all readers, and decides about the files that it owns. That
//! takes no message, and no file is loaded twice.
//!
//! A reader in key order gets only its next files, from the client on its own node
//! (`larder-client/src/prefetch/siblings/`).
//!
//! | module | responsibility |
//! |---|---|
//! | `prefetcher` | decides which reads count, and starts a `run` for each tree with enough |
//! | `evidence` | counts the reads of each reader, and says how much they justify |
//! | `sample` | the order and the kinds of the latest files that were read |
//! | `spread` | whether a reader is likely to enter further subdirectories |
//! | `run` | waits for evidence, and loads files within its bounds |
//! | `epoch` | counts the tree, and bets on all of it |
//! | `surveys` | remembers those counts |
//! | `walk` | lists a tree |

mod epoch;
mod evidence;
mod prefetcher;
mod run;
mod sample;
mod spread;
mod surveys;
#[cfg(test)]
mod tests;
mod walk;

pub(crate) use prefetcher::TreePrefetcher;
