// SPDX-License-Identifier: Apache-2.0
//! Receives the change notifications of S3 stores, by webhook or from an SQS queue.
//!
//! An event is only a hint that a file may have changed: all nodes revalidate the file before its
//! next use. Nothing else in an event is believed, so events may be repeated, reordered or wrong.
//! If one is lost, the mount's freshness applies.
//!
//! `event` finds the objects in a message, `feed` tracks the state of one source, and [`Feeds`]
//! applies their events.

mod event;
mod feed;
mod feeds;

pub use feed::FeedSource;
pub use feeds::Feeds;
