// SPDX-License-Identifier: Apache-2.0
//! The state of the feeds of change notifications.

use larder_core::UnixMillis;
use serde::{Deserialize, Serialize};

/// How a feed's events arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FeedKind {
    /// The store posts them.
    #[default]
    Webhook,
    /// They are polled from an SQS queue.
    Sqs,
}

/// The state of one feed on one node. Counts are since the node's start.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FeedReport {
    /// The feed's name in the configuration.
    pub name: String,
    /// How its events arrive.
    pub kind: FeedKind,
    /// The events that this node has received.
    pub events: u64,
    /// How many of them were about buckets that have no mount.
    pub unmounted_events: u64,
    /// Requests to the webhook without a valid token.
    pub rejected_requests: u64,
    /// When the last event arrived.
    pub last_event: Option<UnixMillis>,
    /// When another node last passed on an event, of any feed.
    pub last_relayed: Option<UnixMillis>,
    /// When the queue last answered, or the store last called the webhook.
    pub last_contact: Option<UnixMillis>,
    /// Why the feed is failing, if it is.
    pub problem: Option<String>,
}
