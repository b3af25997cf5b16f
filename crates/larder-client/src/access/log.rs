// SPDX-License-Identifier: Apache-2.0
//! The access log: JSON lines written by a dedicated background thread.
//!
//! Requests never wait for the log. If the buffer fills up because the disk is full or slow, lines
//! are dropped and counted. The next line written is preceded by one that reports how many are
//! missing.

use std::{path::PathBuf, sync::Arc, thread::JoinHandle, time::Duration};

use larder_core::{Clock, Error, Metrics, Result, TaskKind, UnixMillis, background::BusyGuard};
use parking_lot::{Condvar, Mutex};

use super::{file::LogOutput, line::LineWriter};

/// Maximum bytes of buffered lines.
const BUFFERED_MAX: usize = 8 << 20;
/// The interval between flushes.
const INTERVAL: Duration = Duration::from_millis(200);

/// The destination of the access log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessLogTarget {
    /// The standard output of the process.
    Stdout,
    /// Log to this file. If an external tool rotates it, a new file is created for the next line.
    File(PathBuf),
}

/// The access log.
#[derive(Debug)]
pub struct AccessLog {
    clock: Clock,
    metrics: Arc<Metrics>,
    lines: Arc<LineQueue>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

/// The queue shared with the writer thread.
#[derive(Debug, Default)]
struct LineQueue {
    buffer: Mutex<LineBuffer>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct LineBuffer {
    bytes: Vec<u8>,
    /// Lines dropped since the last accepted one.
    missing: u64,
    is_closed: bool,
    /// Held while `bytes` has lines.
    busy: Option<BusyGuard>,
    /// The cached start of a line, which is valid for the millisecond `prefix_time`.
    prefix: String,
    prefix_time: UnixMillis,
}

impl AccessLog {
    /// Opens the log and starts the writer thread.
    pub fn open(target: AccessLogTarget, clock: &Clock, metrics: &Arc<Metrics>) -> Result<Self> {
        let mut output = LogOutput::open(target)?;
        let lines = Arc::new(LineQueue::default());
        let taken = Arc::clone(&lines);
        let writer = std::thread::Builder::new().name("larder-access-log".to_owned());
        let writer = writer.spawn(move || while taken.write_to(&mut output) {});
        let writer = writer.map_err(|error| {
            Error::exhausted("cannot start the access log thread").with_source(error)
        })?;
        let clock = clock.clone();
        let metrics = Arc::clone(metrics);
        Ok(Self { clock, metrics, lines, writer: Mutex::new(Some(writer)) })
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Queues a line, or counts it as missing if the buffer is full.
    pub(super) fn write(&self, fields: impl FnOnce(&mut LineWriter<'_>)) {
        let mut buffer = self.lines.buffer.lock();
        let now = self.clock.now();
        if buffer.bytes.len() > BUFFERED_MAX {
            buffer.missing += 1;
            self.metrics.access_log_missing.inc();
            return;
        }
        if buffer.missing > 0 {
            let missing_lines = std::mem::take(&mut buffer.missing);
            buffer.push(now, |line| line.number("missing_lines", missing_lines));
        }
        buffer.push(now, fields);
    }

    /// Flushes the remaining lines, if the disk accepts them. Later lines are not written.
    pub fn close(&self) {
        self.lines.buffer.lock().is_closed = true;
        self.lines.changed.notify_all();
        if let Some(writer) = self.writer.lock().take() {
            // Ignore a panic of the writer thread: it was already reported when it happened.
            let _ = writer.join();
        }
    }
}

impl Drop for AccessLog {
    fn drop(&mut self) {
        self.close();
    }
}

impl LineBuffer {
    fn push(&mut self, now: UnixMillis, fields: impl FnOnce(&mut LineWriter<'_>)) {
        if self.prefix_time != now || self.prefix.is_empty() {
            self.prefix = line_prefix(now);
            self.prefix_time = now;
        }
        if self.busy.is_none() {
            self.busy = Some(TaskKind::Log.begin());
        }
        self.bytes.extend_from_slice(self.prefix.as_bytes());
        fields(&mut LineWriter(&mut self.bytes));
        self.bytes.extend_from_slice(b"}\n");
    }
}

/// Returns the start of a line, including the RFC 3339 time with millisecond precision.
fn line_prefix(now: UnixMillis) -> String {
    let time = time::UtcDateTime::from(now.to_system_time());
    let date = time.date();
    let (hour, minute, second, millis) = time.as_hms_milli();
    format!(r#"{{"time":"{date}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z""#)
}

impl LineQueue {
    /// Waits for one interval, then writes the queued lines. Returns `false` after the final flush.
    fn write_to(&self, output: &mut LogOutput) -> bool {
        let mut buffer = self.buffer.lock();
        self.changed.wait_while_for(&mut buffer, |it| !it.is_closed, INTERVAL);
        let is_closed = buffer.is_closed;
        // While writes are failing, leave new lines in the queue, where the size limit applies.
        if output.is_ready() {
            output.take(&mut buffer.bytes);
        }
        let _busy = if buffer.bytes.is_empty() { buffer.busy.take() } else { None };
        drop(buffer);
        output.write();
        !is_closed
    }
}
