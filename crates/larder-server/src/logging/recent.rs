// SPDX-License-Identifier: Apache-2.0
//! Keeps the last lines of the log in memory, wherever the log itself goes.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::Arc,
};

use parking_lot::Mutex;

const BYTES_MAX: usize = 256 << 10;

/// The end of the log. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentLines(Arc<Mutex<VecDeque<u8>>>);

/// Passes lines on to a sink, and keeps a copy.
pub(super) struct RecordingWriter<W> {
    pub(super) sink: W,
    pub(super) recent: RecentLines,
}

impl RecentLines {
    /// Returns the lines, the oldest first.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(self.0.lock().make_contiguous()).into_owned()
    }

    fn add(&self, line: &[u8]) {
        let mut bytes = self.0.lock();
        bytes.extend(line);
        while bytes.len() > BYTES_MAX {
            let end = bytes.iter().position(|it| *it == b'\n').map_or(bytes.len(), |at| at + 1);
            bytes.drain(..end);
        }
    }
}

impl<W: Write> Write for RecordingWriter<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.recent.add(line);
        self.sink.write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_lines_are_dropped_whole() {
        let recent = RecentLines::default();
        (0..100_000).for_each(|number| recent.add(format!("line {number}\n").as_bytes()));
        let text = recent.text();
        assert!(text.starts_with("line ") && text.ends_with("line 99999\n"));
        assert!((BYTES_MAX - 11..=BYTES_MAX).contains(&text.len()));
    }
}
