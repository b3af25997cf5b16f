// SPDX-License-Identifier: Apache-2.0
//! Integration tests of the worker's public API, with a real page store and metadata store and an
//! in-memory backing store that counts requests.

#![expect(clippy::unwrap_used, reason = "a panic is a test failure")]

mod absences;
mod advice;
mod answers;
mod changes;
mod counting;
mod denials;
mod faults;
mod fixture;
mod freshness;
mod interests;
mod listings;
mod missed_changes;
mod misses;
mod multipart;
mod peers;
mod priority;
mod reads;
mod restarts;
mod rules;
mod s3_server;
mod streams;
mod sweep;
mod tables;
mod versions;
