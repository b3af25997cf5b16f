// SPDX-License-Identifier: Apache-2.0
//! Integration tests of the S3 front end, over a real socket and with an in-memory worker.

#![expect(clippy::unwrap_used, reason = "a panic is the right way to fail a test")]

mod auth;
mod client;
mod connections;
mod cors;
mod errors;
mod fast_path;
mod listings;
#[path = "../../../larder-client/tests/it/null_worker.rs"]
mod null_worker;
mod objects;
mod worker;
