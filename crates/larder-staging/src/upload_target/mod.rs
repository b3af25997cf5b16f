// SPDX-License-Identifier: Apache-2.0
//! What the upload of a draft may replace. This alone decides whether another writer's file, or the
//! draft's own data, can be lost.
//!
//! `state` has the states and their transitions. Everything else asks an [`UploadTarget`], or
//! applies a [`TargetEvent`] to it. `record` is its form in the mount journal.

mod record;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use record::{NameRule, TargetRecord};
pub(crate) use state::{Conflict, TargetEvent, UploadTarget};
pub use state::{Creation, NewName};
