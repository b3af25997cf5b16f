// SPDX-License-Identifier: Apache-2.0
//! The access log: lines of JSON that a thread of its own writes behind.
//!
//! Nobody who reads or writes waits for it. What does not fit into memory while the disk is full or
//! slow is left out and counted; the next line that can be written is preceded by one that says how
//! many are missing.

use std::{
    path::PathBuf,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread::JoinHandle,
    time::Duration,
};

use larder_core::{Clock, Error, Metrics, Result, UnixMillis};

use super::{file::Output, line::Line};

/// Bytes of lines that wait for the disk at most.
const WAITING_MAX: usize = 8 << 20;
/// So often what was noted is written.
const INTERVAL: Duration = Duration::from_millis(200);

/// Where the lines go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The standard output of the process.
    Stdout,
    /// A file that others may move away: the next line then begins a new one.
    File(PathBuf),
}

/// The access log.
#[derive(Debug)]
pub struct AccessLog {
    clock: Clock,
    metrics: Arc<Metrics>,
    lines: Arc<Lines>,
    writer: Option<JoinHandle<()>>,
}

/// What waits for the writer.
#[derive(Debug, Default)]
struct Lines {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Waiting {
    bytes: Vec<u8>,
    /// Lines that were left out since the last that was taken.
    missing: u64,
    is_over: bool,
    /// How lines of this millisecond begin.
    beginning: (UnixMillis, String),
}

impl AccessLog {
    /// Opens it and starts the thread that writes.
    ///
    /// # Errors
    /// When the file can't be opened.
    pub fn open(target: Target, clock: &Clock, metrics: &Arc<Metrics>) -> Result<Self> {
        let mut output = Output::open(target)?;
        let lines = Arc::new(Lines::default());
        let taken = Arc::clone(&lines);
        let writer = std::thread::Builder::new().name("larder-access-log".to_owned());
        let writer = writer.spawn(move || while taken.write_to(&mut output) {});
        let writer = writer
            .map_err(|error| Error::exhausted("can't start the access log").with_source(error))?;
        let (clock, metrics) = (clock.clone(), Arc::clone(metrics));
        Ok(Self { clock, metrics, lines, writer: Some(writer) })
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Adds a line, or counts that it is missing.
    pub(super) fn write(&self, fields: impl FnOnce(&mut Line<'_>)) {
        let mut waiting = self.lines.lock();
        let now = self.clock.now();
        if waiting.bytes.len() > WAITING_MAX {
            waiting.missing += 1;
            self.metrics.access_log_missing.inc();
            return;
        }
        if waiting.missing > 0 {
            let missing_lines = std::mem::take(&mut waiting.missing);
            waiting.push(now, |line| line.number("missing_lines", missing_lines));
        }
        waiting.push(now, fields);
    }
}

impl Drop for AccessLog {
    /// Writes what is left, unless the disk does not take it.
    fn drop(&mut self) {
        self.lines.lock().is_over = true;
        self.lines.changed.notify_all();
        if let Some(writer) = self.writer.take() {
            // A panic of the writer was told when it happened.
            let _ = writer.join();
        }
    }
}

impl Waiting {
    fn push(&mut self, now: UnixMillis, fields: impl FnOnce(&mut Line<'_>)) {
        if self.beginning.0 != now || self.beginning.1.is_empty() {
            self.beginning = (now, beginning(now));
        }
        self.bytes.extend_from_slice(self.beginning.1.as_bytes());
        fields(&mut Line(&mut self.bytes));
        self.bytes.extend_from_slice(b"}\n");
    }
}

/// A line up to its first field, the time: RFC 3339 in milliseconds.
fn beginning(now: UnixMillis) -> String {
    let time = time::UtcDateTime::from(now.to_system_time());
    let (date, (hour, minute, second, millis)) = (time.date(), time.as_hms_milli());
    format!(r#"{{"time":"{date}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z""#)
}

impl Lines {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits a little, and has written what came meanwhile. `false` when it was the last time.
    fn write_to(&self, output: &mut Output) -> bool {
        let waiting = self.lock();
        let waited = self.changed.wait_timeout_while(waiting, INTERVAL, |it| !it.is_over);
        let (mut waiting, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let is_over = waiting.is_over;
        // While the disk takes nothing the lines stay where they are counted.
        if output.is_ready() {
            output.take(&mut waiting.bytes);
        }
        drop(waiting);
        output.write();
        !is_over
    }
}
