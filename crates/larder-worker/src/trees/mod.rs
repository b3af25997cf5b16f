// SPDX-License-Identifier: Apache-2.0
//! Notices that programs are working through a tree of small files, in any order, and loads the
//! rest of it while they run.
//!
//! Every first read of a file reaches its owner, whichever node and front end it comes from. So
//! each node sees a fair sample of all readers, and decides about the files that it owns. That
//! takes no message, and no file is loaded twice.
//!
//! `evidence` counts the reads and says how much they justify. `prefetcher` starts a `run` for each
//! tree that has enough of them, which goes through the pages of a `walk`.

mod evidence;
mod prefetcher;
mod run;
mod walk;

pub(crate) use prefetcher::TreePrefetcher;
