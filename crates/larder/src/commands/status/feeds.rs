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

/// Returns what keeps a feed from working.
pub(super) fn problem(feed: &FeedReport) -> Option<String> {
    let cause = if let Some(problem) = &feed.problem {
        problem.clone()
    } else if feed.rejected_requests > 0 && feed.last_contact.is_none() {
        let requests = count(feed.rejected_requests, "request");
        format!("{requests} had no valid token; give the store the one in token_file")
    } else if feed.events > 0 && feed.events == feed.unmounted_events {
        "all events are about buckets that have no mount".to_owned()
    } else {
        return None;
    };
    Some(format!("notifications {}: {cause}", feed.name))
}
