// SPDX-License-Identifier: Apache-2.0
//! The consumers of request timing ([`larder_core::request`]) that do I/O: the slow-request log and
//! the export of OpenTelemetry traces.
//!
//! `environment` reads the settings of traces, `sampler` picks the requests, `exporter` batches
//! them, `spans` converts them, and `collector` sends them with `opentelemetry-otlp`. The SDK's
//! tracer is not used: request timing already records all that a span holds, so spans are built in
//! the background. The SDK also ignores an unusable variable, of which Larder warns.

mod collector;
mod environment;
mod exporter;
mod sampler;
mod slow_log;
mod spans;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, request::RequestTracker};
use tokio_util::task::AbortOnDropHandle;

use environment::TraceSettings;
use exporter::ExportTask;

const LOG: &str = "larder::telemetry";

/// The background tasks of the slow-request log and the trace export.
pub struct Telemetry {
    _slow_log: AbortOnDropHandle<()>,
    export: Option<ExportTask>,
}

impl Telemetry {
    /// Starts the slow-request log, and the trace export if the environment enables it. A wrong
    /// variable is logged and never prevents the start.
    pub fn start(
        tracker: &Arc<RequestTracker>,
        slow_threshold: Duration,
        node: &str,
        clock: &Clock,
    ) -> Self {
        tracker.set_slow_threshold(slow_threshold);
        let variable = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
        let (settings, warnings) = TraceSettings::read(&variable, node);
        warnings.iter().for_each(|warning| tracing::warn!(target: LOG, "{warning}"));
        let export = settings.and_then(|settings| {
            let task = ExportTask::spawn(tracker, settings, clock);
            task.inspect_err(|error| tracing::warn!(target: LOG, %error, "traces are disabled"))
                .ok()
        });
        Self { _slow_log: slow_log::spawn(tracker, clock), export }
    }

    /// Exports the last traces, if the collector accepts them promptly.
    pub async fn stop(self) {
        if let Some(export) = self.export {
            export.flush().await;
        }
    }
}
