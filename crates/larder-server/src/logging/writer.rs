// SPDX-License-Identifier: Apache-2.0
//! A non-blocking writer for log lines.
//!
//! A dedicated thread does the writing, so a slow log reader never blocks the server. Lines that
//! cannot be written are dropped and counted, and the count is logged after the next successful
//! write.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use larder_core::{TaskKind, background::BusyGuard};

/// Capacity of the queue; further lines are dropped.
const QUEUED_MAX: usize = 16 * 1024;
/// Maximum time to wait for the queue to drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Queues log lines for the writer thread.
#[derive(Debug, Clone)]
pub(super) struct LogWriter {
    queue: SyncSender<LogCommand>,
    dropped: Arc<AtomicU64>,
}

enum LogCommand {
    Line(Vec<u8>, BusyGuard),
    /// Requests a notification once all earlier lines have been written.
    Flush(SyncSender<()>),
}

impl LogWriter {
    /// Starts the thread that writes to `sink`.
    pub(super) fn spawn(sink: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, receiver) = sync_channel(QUEUED_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&dropped);
        thread::Builder::new()
            .name("larder-log".to_owned())
            .spawn(move || write(&receiver, sink, &counter))?;
        Ok(Self { queue, dropped })
    }

    /// Waits up to one second for the queued lines to be written.
    pub(super) fn drain(&self) {
        let (done_tx, done_rx) = sync_channel(1);
        // A full queue means that the writer is stalled, so do not wait for it.
        if self.queue.try_send(LogCommand::Flush(done_tx)).is_ok() {
            let _ = done_rx.recv_timeout(DRAIN_TIMEOUT);
        }
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(LogCommand::Line(line.to_vec(), TaskKind::Log.begin())).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write(receiver: &Receiver<LogCommand>, mut sink: impl Write, dropped: &AtomicU64) {
    for entry in receiver {
        let (line, _busy) = match entry {
            LogCommand::Line(line, busy) => (line, busy),
            LogCommand::Flush(done_tx) => {
                // The requester may have timed out.
                let _ = done_tx.try_send(());
                continue;
            }
        };
        if sink.write_all(&line).is_err() {
            dropped.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        let lines = dropped.swap(0, Ordering::Relaxed);
        if lines > 0 {
            tracing::warn!(lines, "log lines were dropped because they could not be written");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc};

    use super::*;

    /// A sink that blocks each write until the test allows it.
    struct GatedSink(mpsc::Receiver<io::Result<()>>, Arc<Mutex<Vec<u8>>>);

    impl Write for GatedSink {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.recv().expect("the test is still running")?;
            self.1.lock().expect("no panic").extend(line);
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn stalled_sink_never_blocks_and_drops_are_counted() {
        let (allow, allowed) = mpsc::channel();
        let written = Arc::default();
        let mut lines =
            LogWriter::spawn(GatedSink(allowed, Arc::clone(&written))).expect("a thread");
        for _ in 0..QUEUED_MAX + 10 {
            lines.write_all(b"x").expect("never fails");
        }
        // The writer thread may already have taken one line.
        let dropped = lines.dropped.load(Ordering::Relaxed) as usize;
        assert!((9..=10).contains(&dropped), "{dropped}");
        let taken = QUEUED_MAX + 10 - dropped;
        allow.send(Err(io::ErrorKind::StorageFull.into())).expect("the sink is alive");
        (1..taken).for_each(|_| allow.send(Ok(())).expect("the sink is alive"));
        while written.lock().expect("no panic").len() < taken - 1 {
            thread::yield_now();
        }
        // The counter is reset once the drops have been reported.
        while lines.dropped.load(Ordering::Relaxed) > 0 {
            thread::yield_now();
        }
    }
}
