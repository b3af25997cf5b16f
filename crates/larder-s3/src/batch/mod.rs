// SPDX-License-Identifier: Apache-2.0
//! The batch API under `/_larder/v1/`, which `docs/batch-api.md` specifies.
//!
//! `route` checks its requests and `request` receives and parses their bodies. For a read,
//! `entry` starts each entry as a GetObject, and `reply` streams them as `frames` or as a `tar`
//! archive. `prefetch`, `locate` and `info` answer the other calls.

mod entry;
mod frames;
mod info;
mod locate;
mod prefetch;
mod reply;
mod request;
mod route;
mod tar;

#[cfg(any(test, fuzzing))]
pub(crate) use request::{PrefetchBody, ReadBody, parse};
pub(crate) use route::{check_head, handle};
