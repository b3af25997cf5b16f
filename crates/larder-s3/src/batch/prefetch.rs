// SPDX-License-Identifier: Apache-2.0
//! The `prefetch` call: announces files, and reports the entries that were not queued.

use std::borrow::Cow;

use larder_client::{
    Caller,
    batch::{Announcement, AnnouncementReply},
};
use larder_core::ErrorKind;
use serde::Serialize;

use super::request::{PrefetchBody, json_reply};
use crate::{
    error::ErrorReply,
    state::{Reply, S3State},
};

#[derive(Serialize)]
struct PrefetchReply {
    accepted: usize,
    queued: usize,
    expired: u64,
    dropped: Vec<DroppedEntry>,
}

#[derive(Serialize)]
struct DroppedEntry {
    index: usize,
    code: Cow<'static, str>,
}

pub(super) async fn announce(
    state: &S3State,
    caller: &Caller,
    PrefetchBody { entries: requested, queue, replace }: PrefetchBody,
) -> Reply {
    let count = requested.len();
    // `positions` holds the position in the request of each of `entries`.
    let mut entries = Vec::new();
    let mut positions = Vec::new();
    let mut dropped: Vec<(usize, Cow<'static, str>)> = Vec::new();
    for (index, entry) in requested.into_iter().enumerate() {
        match (entry.path(state), entry.span) {
            (Ok(path), Some(span)) => {
                entries.push((path, span));
                positions.push(index);
            }
            (Ok(_), None) => {}
            (Err(error), _) => dropped.push((index, error.code)),
        }
    }
    let AnnouncementReply { rejected, overflow, queued, expired } =
        state.filesystem.announce(caller, Announcement { queue, replace, entries }).await;
    dropped.extend(rejected.into_iter().map(|(at, error)| match error.kind() {
        // No file has been looked up yet, so it is the mount that is missing.
        ErrorKind::NotFound => (positions[at], "NoSuchBucket".into()),
        _ => (positions[at], ErrorReply::from_error(&error).code),
    }));
    dropped.extend(overflow.into_iter().map(|at| (positions[at], "QueueFull".into())));
    dropped.sort_unstable();
    let accepted = count - dropped.len();
    if let Some(entry) = &caller.entry {
        entry.set("accepted_keys", accepted);
        entry.set("failed_keys", dropped.len());
    }
    let dropped = dropped.into_iter().map(|(index, code)| DroppedEntry { index, code }).collect();
    json_reply(&PrefetchReply { accepted, queued, expired, dropped })
}
