// SPDX-License-Identifier: Apache-2.0
//! One source of events, and what is known about its health.

use std::fmt;

use larder_control::{FeedKind, FeedReport};
use larder_ufs::SqsQueue;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

/// Where a feed's events come from.
pub enum FeedSource {
    /// The store posts them, with this token.
    Webhook(String),
    /// They are polled from a queue.
    Queue(Box<SqsQueue>),
}

#[derive(Debug)]
pub(crate) struct Feed {
    pub(crate) source: FeedSource,
    pub(crate) report: Mutex<FeedReport>,
}

impl Feed {
    pub(crate) fn new(name: String, source: FeedSource) -> Self {
        let kind = match source {
            FeedSource::Webhook(_) => FeedKind::Webhook,
            FeedSource::Queue(_) => FeedKind::Sqs,
        };
        Self { source, report: Mutex::new(FeedReport { name, kind, ..FeedReport::default() }) }
    }

    /// Compares digests, so that timing reveals nothing about the token.
    pub(crate) fn accepts(&self, sent: &str) -> bool {
        let hash = |text: &str| digest(&SHA256, text.as_bytes());
        let FeedSource::Webhook(token) = &self.source else { return false };
        hash(token).as_ref() == hash(sent).as_ref()
    }

    /// Records a problem, or that there is none. Only a change is logged.
    pub(crate) fn set_problem(&self, problem: Option<String>) {
        let mut report = self.report.lock();
        match (&report.problem, &problem) {
            (None, Some(problem)) => {
                tracing::warn!(feed = report.name, problem, "change notifications are failing");
            }
            (Some(_), None) => {
                tracing::info!(feed = report.name, "change notifications work again")
            }
            _ => {}
        }
        report.problem = problem;
    }
}

impl fmt::Debug for FeedSource {
    /// Omits the token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Webhook(_) => f.write_str("Webhook"),
            Self::Queue(queue) => queue.fmt(f),
        }
    }
}
