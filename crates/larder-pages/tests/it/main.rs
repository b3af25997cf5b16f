// SPDX-License-Identifier: Apache-2.0
//! Integration tests of the page store's public API. Reads return exactly what was put, despite
//! evictions, crashes, bit flips and deleted files, and disk usage never exceeds the capacity.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod bench;
mod crash;
mod descriptors;
mod directory;
mod model;
mod power;
mod remnants;
mod rename;
mod replicas;
mod rot;
mod rules;
mod scrub;
mod small;
mod store;
mod validity;
mod whole_file;
