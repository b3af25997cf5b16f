// SPDX-License-Identifier: Apache-2.0
//! The requests that are waiting on a node, as `status` and `explain` report them.

use std::{collections::BTreeMap, time::Duration};

use larder_core::request::{Phase, RequestReport};
use larder_protocol::wire::{dataset::PinReport, message::Explanation};
use serde::{Deserialize, Serialize};

/// The requests in progress that have had to wait.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingRequests {
    /// The number of requests.
    pub count: u64,
    /// Up to 100 of them, oldest first.
    pub oldest: Vec<WaitingRequest>,
}

/// A request in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingRequest {
    /// `s3`, `fuse`, `http` or `peer`.
    pub face: String,
    /// The operation, as the front end's protocol names it.
    pub operation: String,
    /// The file or prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The client's address, or `pid:N` for a program on the mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requester: Option<String>,
    /// The time since the request arrived.
    pub elapsed_ms: u64,
    /// `queue`, `peer`, `store`, `disk`, `client` or `other`.
    pub waiting_on: String,
    /// The wait within that phase, such as `memory` or `store_retry`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<String>,
    /// The address of the last peer that was asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The time spent in each phase so far.
    pub phases_ms: BTreeMap<String, u64>,
    /// The body bytes received and sent so far.
    pub bytes: u64,
    /// Whether the request exceeds the slow-request threshold.
    pub is_slow: bool,
    /// The trace that the request belongs to, if it is traced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace_id: Option<String>,
}

/// The response of `explain`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExplainResponse {
    /// The cached state of the file.
    #[serde(flatten)]
    pub explanation: Explanation,
    /// The requests that are waiting for the path, or for names below it.
    #[serde(default)]
    pub waiting_requests: WaitingRequests,
    /// The pins at and above the path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pins: Vec<PinReport>,
}

impl WaitingRequest {
    /// Describes a request in progress.
    pub fn new(report: &RequestReport, slow_threshold: Duration) -> Self {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let phases = Phase::ALL.map(|it| (it.as_str().to_owned(), millis(report.time_in(it))));
        Self {
            face: report.info.front_end.as_str().to_owned(),
            operation: report.info.operation.to_owned(),
            path: Some(report.path.clone()).filter(|path| !path.is_empty()),
            requester: report.info.requester.map(|requester| requester.to_string()),
            elapsed_ms: millis(report.elapsed),
            waiting_on: report.phase().as_str().to_owned(),
            wait: report.waiting_on.map(|wait| wait.as_str().to_owned()),
            peer: report.peer.as_deref().map(str::to_owned),
            phases_ms: phases.into(),
            bytes: report.bytes,
            is_slow: report.is_slow(slow_threshold),
            trace_id: report.trace.map(|trace| format!("{:032x}", trace.context.trace_id)),
        }
    }

    /// Removes what identifies the request's sender, and the peer's address.
    pub fn hide_origin(&mut self) {
        (self.requester, self.trace_id, self.peer) = (None, None, None);
    }
}
