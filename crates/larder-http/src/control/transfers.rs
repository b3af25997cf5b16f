// SPDX-License-Identifier: Apache-2.0
//! The progress of the uploads and copies of single files, which their commands poll.

use std::{collections::HashMap, sync::Arc};

use axum::{Extension, Json};
use larder_control::TransferReport;
use larder_core::{Error, Path, TransferProgress};
use parking_lot::Mutex;

use crate::{extract::PathParam, problem::JsonReply};

/// The transfers in progress, by destination. Bounded by the number of connections.
#[derive(Debug, Clone, Default)]
pub(super) struct Transfers(Arc<Mutex<HashMap<String, TransferProgress>>>);

/// Removes a transfer from the list when it ends or is cancelled.
struct Registration<'a> {
    transfers: &'a Transfers,
    destination: String,
}

impl Transfers {
    /// Runs `transfer`, and shows its progress meanwhile.
    pub(super) async fn run<T>(&self, to: &Path, transfer: impl Future<Output = T>) -> T {
        let progress = TransferProgress::default();
        let registration = Registration { transfers: self, destination: to.to_string() };
        self.0.lock().insert(registration.destination.clone(), progress.clone());
        progress.scope(transfer).await
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.transfers.0.lock().remove(&self.destination);
    }
}

pub(super) async fn report(
    Extension(transfers): Extension<Transfers>,
    PathParam(path): PathParam,
) -> JsonReply<TransferReport> {
    let progress = transfers.0.lock().get(&path.to_string()).cloned();
    let progress =
        progress.ok_or_else(|| Error::not_found(format!("no transfer to {path} is running")))?;
    let moved_bytes = progress.moved_bytes();
    let sent_bytes = progress.sent_bytes();
    Ok(Json(TransferReport { moved_bytes, sent_bytes }))
}
