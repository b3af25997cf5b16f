// SPDX-License-Identifier: Apache-2.0
//! Tests of the public API against a mock worker that serves a local file: some pages as extents,
//! some as bytes, and some corrupt.

#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]

mod directories;
mod local;
mod mock_worker;
mod null_worker;
mod reads;
mod sending;
mod small_reads;
