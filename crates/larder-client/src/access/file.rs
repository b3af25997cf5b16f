// SPDX-License-Identifier: Apache-2.0
//! The file of the access log. Lines stay whole, also where the disk was full in the middle of one.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::{
        fd::AsFd,
        unix::fs::{MetadataExt, OpenOptionsExt},
    },
    path::Path,
};

use larder_core::{Error, Result};

use super::Target;

/// Names of files are nobody else's business.
const MODE: u32 = 0o600;

/// Where lines go, and what it has not taken yet.
#[derive(Debug)]
pub(super) struct Output {
    target: Target,
    file: File,
    rest: Vec<u8>,
    /// How much of the rest was written.
    written: usize,
    is_failing: bool,
}

impl Output {
    pub(super) fn open(target: Target) -> Result<Self> {
        let file = match &target {
            // Not through the library's buffer, which knows of no line that was cut.
            Target::Stdout => io::stdout().as_fd().try_clone_to_owned().map(File::from),
            Target::File(path) => open(path),
        };
        let file = file.map_err(|error| {
            let place = match &target {
                Target::Stdout => "standard output".to_owned(),
                Target::File(path) => path.display().to_string(),
            };
            Error::invalid(format!("can't write the access log to {place}")).with_source(error)
        })?;
        Ok(Self { target, file, rest: Vec::new(), written: 0, is_failing: false })
    }

    /// Whether it has written all that it has taken.
    pub(super) fn is_ready(&self) -> bool {
        self.rest.is_empty()
    }

    /// Takes lines and leaves its empty buffer for the next: fresh memory costs more than they do.
    pub(super) fn take(&mut self, lines: &mut Vec<u8>) {
        std::mem::swap(&mut self.rest, lines);
    }

    /// Writes what is left, as far as that can be done now.
    pub(super) fn write(&mut self) {
        if self.rest.is_empty() {
            return;
        }
        let outcome = self.follow().and_then(|()| self.write_rest());
        match outcome {
            Ok(()) => {
                self.rest.clear();
                self.written = 0;
                if std::mem::take(&mut self.is_failing) {
                    tracing::info!("the access log is written again");
                }
            }
            Err(error) if !std::mem::replace(&mut self.is_failing, true) => {
                tracing::error!(%error, "the access log can't be written; lines will be missing");
            }
            Err(_) => {}
        }
    }

    fn write_rest(&mut self) -> io::Result<()> {
        while self.written < self.rest.len() {
            match self.file.write(&self.rest[self.written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Begins a new file where the former was moved away or removed.
    fn follow(&mut self) -> io::Result<()> {
        let Target::File(path) = &self.target else { return Ok(()) };
        let identity = |it: &fs::Metadata| (it.dev(), it.ino());
        if fs::metadata(path).is_ok_and(|there| {
            self.file.metadata().is_ok_and(|own| identity(&own) == identity(&there))
        }) {
            return Ok(());
        }
        self.file = open(path)?;
        // The new file begins with a whole line.
        let line = self.rest[..self.written].iter().rposition(|byte| *byte == b'\n');
        self.written = line.map_or(0, |end| end + 1);
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(MODE).open(path)
}
