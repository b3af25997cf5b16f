// SPDX-License-Identifier: Apache-2.0
//! Keeps the wait of a recall from one message to its repeat.
//!
//! A wait ignores the failure of an upload that began before it. So if each repeat began another
//! wait, an upload that takes longer to fail than a reply may take would never fail the recall.

use std::{collections::HashMap, time::Duration};

use futures::future::BoxFuture;
use larder_core::Result;
use parking_lot::Mutex;

use super::messages::Revision;

/// A recall that is not repeated within this time has been given up.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Waits for the uploads that a recall needs. It makes no progress while it is paused, so it
/// reports no loss that nobody would hear of.
type UploadWait = BoxFuture<'static, Result<()>>;

/// The recalls that were last answered with `Pending`, by their ids.
#[derive(derive_more::Debug, Default)]
pub(super) struct PausedRecalls(#[debug(skip)] Mutex<HashMap<Revision, PausedRecall>>);

struct PausedRecall {
    wait: UploadWait,
    since: Duration,
}

impl PausedRecalls {
    pub(super) fn keep(&self, id: Revision, wait: UploadWait, now: Duration) {
        self.0.lock().insert(id, PausedRecall { wait, since: now });
    }

    pub(super) fn take(&self, id: Revision) -> Option<UploadWait> {
        self.0.lock().remove(&id).map(|it| it.wait)
    }

    pub(super) fn drop_abandoned(&self, now: Duration) {
        self.0.lock().retain(|_, it| now < it.since + PAUSE_MAX);
    }
}
