// SPDX-License-Identifier: Apache-2.0
//! Describes the feeds of change notifications.

use larder_control::{FeedKind, FeedReport};
use larder_core::UnixMillis;

use crate::commands::display::{self, count};

/// Returns one line about a feed. A webhook has no heartbeat, so its last event shows its state.
pub(super) fn describe(feed: &FeedReport, now: UnixMillis) -> String {
    let ago = |at: UnixMillis| format!("{} ago", display::duration(now.since(at)));
    let state = match (feed.kind, feed.last_contact) {
        _ if feed.problem.is_some() => "failing".to_owned(),
        (FeedKind::Sqs, Some(at)) => format!("polled {}", ago(at)),
        (FeedKind::Sqs, None) => "connecting".to_owned(),
        (FeedKind::Webhook, _) => "listening".to_owned(),
    };
    let events = match (feed.last_event, feed.last_relayed) {
        (own, Some(at)) if own < Some(at) => {
            format!("last event {}, through another node", ago(at))
        }
        (Some(at), _) => format!("{}, the last {}", count(feed.events, "event"), ago(at)),
        (None, _) => "no event yet".to_owned(),
    };
    display::sanitize(&format!("{}: {state}; {events}", feed.name))
}
