// SPDX-License-Identifier: Apache-2.0
//! Google Cloud Storage. The version of an object is its generation.
//!
//! `store` sends the requests with what `credentials` finds, and `error` decides which errors are
//! retryable. `write` creates objects. `composite` uploads a large file as `temporary` objects, in
//! the buckets that `probe` finds suitable. `folders` renames directories. `acl` reads ACLs and
//! holds.

mod acl;
mod attributes;
mod composite;
mod credentials;
mod error;
mod folders;
mod probe;
mod store;
mod temporary;
mod write;

pub(crate) use store::Google;
#[cfg(any(test, fuzzing))]
pub(crate) use store::GoogleListing;
