// SPDX-License-Identifier: Apache-2.0
//! Progress of the handover when this node leaves the cluster.

use larder_protocol::wire::message::LeaveReport;
use tokio::sync::{Notify, watch};

/// Handover state. The report is `None` until the node starts leaving.
#[derive(Debug, Default)]
pub(crate) struct HandoverState {
    pub(crate) report: watch::Sender<Option<LeaveReport>>,
    /// Notified when completion has been reported to a client.
    pub(crate) reported: Notify,
}

impl HandoverState {
    pub(crate) fn update(&self, update: impl FnOnce(&mut LeaveReport)) {
        self.report.send_modify(|report| update(report.get_or_insert_default()));
    }
}
