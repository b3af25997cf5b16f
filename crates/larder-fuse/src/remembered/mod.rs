// SPDX-License-Identifier: Apache-2.0
//! What a mount that takes writes remembers of its stores: `emptied` directories, files that are
//! `going`, `rights`, when a directory was `touched`, and who takes a `walk` through one.

mod emptied;
mod former_types;
mod going;
mod rights;
mod touched;
mod walk;

pub(crate) use emptied::Emptied;
pub(crate) use former_types::FormerTypes;
pub(crate) use going::{Going, Leaving};
pub(crate) use rights::Rights;
pub(crate) use touched::Touched;
pub(crate) use walk::Walk;
