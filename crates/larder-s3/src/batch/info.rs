// SPDX-License-Identifier: Apache-2.0
//! The `info` call: the node's release, its limits, and the addresses that clients need.

use http::{HeaderMap, header};
use larder_client::{Caller, batch::QUEUED_MAX};
use serde::Deserialize;
use serde_json::json;

use super::request::{BODY_MAX, ENTRIES_MAX, json_reply, parse};
use crate::{
    error::ErrorReply,
    state::{Reply, S3State},
};

/// The body of the call.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct InfoBody {}

pub(super) fn describe(
    state: &S3State,
    caller: &Caller,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<Reply, ErrorReply> {
    if !body.is_empty() {
        parse::<InfoBody>(body)?;
    }
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let mounts = state.filesystem.mount_points().below("");
    let visibility = state.filesystem.visibility();
    let visible = mounts.iter().filter(|it| visibility.shows_mount(caller, it.as_str()));
    let mount_points = Vec::from_iter(visible.map(|it| it.directory()));
    Ok(json_reply(&json!({
        "release": env!("CARGO_PKG_VERSION"),
        "calls": ["read", "prefetch", "info", "locate"],
        "limits": {"entries": ENTRIES_MAX, "request_bytes": BODY_MAX, "queued_entries": QUEUED_MAX},
        "mount_points": mount_points,
        "http": state.endpoints.http_url(host),
        "nodes": state.endpoints.peers.get().map(|peers| peers()).unwrap_or_default(),
    })))
}
