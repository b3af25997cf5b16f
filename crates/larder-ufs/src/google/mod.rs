// SPDX-License-Identifier: Apache-2.0
//! Google Cloud Storage. The version of an object is its generation.
//!
//! `store` sends the requests with what `credentials` finds, and `error` decides which errors are
//! retryable.

mod attributes;
mod credentials;
mod error;
mod store;

pub(crate) use store::Google;
#[cfg(any(test, fuzzing))]
pub(crate) use store::GoogleListing;
