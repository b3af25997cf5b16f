// SPDX-License-Identifier: Apache-2.0
//! Notices that a reader is working through a tree, and loads the files that it is likely to read.
//!
//! Every first read of a file reaches its owner, whichever node and front end it comes from. So
//! each node sees a fair sample of all readers, and decides about the files that it owns. That
//! takes no message, and no file is loaded twice.
//!
//! The price is a slow start in a cluster, because each node needs its own evidence. So the client
//! follows the scans of a mount too (`larder-client/src/prefetch/siblings/`): it sees every read,
//! and also brings the next files from their owners to the reader's node.
//!
//! | module | responsibility |
//! |---|---|
//! | `prefetcher` | decides which reads count, and starts a `run` for each tree with enough |
//! | `evidence` | counts the reads of each reader, and says how much they justify |
//! | `sample` | the order and the kinds of the latest files that were read |
//! | `spread` | whether a reader is likely to enter further subdirectories |
//! | `run` | waits for evidence, and loads files within its bounds |
//! | `epoch` | for a reader in random order: counts the tree, and bets on all of it |
//! | `surveys` | remembers those counts |
//! | `stride` | for a reader in key order: loads just its next files |
//! | `walk` | lists a tree |

mod epoch;
mod evidence;
mod prefetcher;
mod run;
mod sample;
mod spread;
mod stride;
mod surveys;
#[cfg(test)]
mod tests;
mod walk;

pub(crate) use prefetcher::TreePrefetcher;
