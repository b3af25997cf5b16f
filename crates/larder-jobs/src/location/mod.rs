// SPDX-License-Identifier: Apache-2.0
//! The directories that jobs operate on, in a mount or on the local machine.

pub(crate) mod access;
pub(crate) mod directory;
pub(crate) mod hard_links;
pub(crate) mod links;
pub(crate) mod listing;
pub(crate) mod local;
pub(crate) mod merge;
pub(crate) mod metadata;
pub(crate) mod scratch;
mod skipped;
