// SPDX-License-Identifier: Apache-2.0
//! Integration tests of the FUSE front end: real mounts of an in-memory store, accessed through the
//! kernel.

#![expect(clippy::unwrap_used, reason = "a test that panics is a test that fails")]

mod mounting;
mod names;
#[path = "../../../larder-client/tests/it/null_worker.rs"]
mod null_worker;
mod passthrough;
mod reading;
mod support;
mod versions;
