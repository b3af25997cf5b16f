// SPDX-License-Identifier: Apache-2.0
//! Reads a text file in UTF-8, or in UTF-16 with a byte order mark, as PowerShell saves it.

use std::io::{self, Read};

use encoding_rs::UTF_8;
use larder_core::{ByteSize, Error, Result};

const SETTINGS_MAX: ByteSize = ByteSize(4 << 20);
/// About ten million entries.
const LISTING_MAX: ByteSize = ByteSize(2 << 30);

/// A decoded file, whose lines end with `\n`.
pub struct Input {
    /// The name of the file, for messages.
    pub(crate) name: String,
    text: String,
}

impl Input {
    /// Reads and decodes `file`, which messages call `name`.
    ///
    /// Fails with `Invalid` if it could not be opened or read, is too large, or is not text in
    /// one of these encodings.
    pub fn read(name: String, file: io::Result<impl Read>) -> Result<Self> {
        Self::read_up_to(SETTINGS_MAX, name, file)
    }

    /// Like [`Self::read`], for a file with a line for each of Alluxio's files.
    pub fn read_listing(name: String, file: io::Result<impl Read>) -> Result<Self> {
        Self::read_up_to(LISTING_MAX, name, file)
    }

    fn read_up_to(limit: ByteSize, name: String, file: io::Result<impl Read>) -> Result<Self> {
        let mut bytes = Vec::new();
        let read = file.and_then(|it| it.take(limit.0 + 1).read_to_end(&mut bytes));
        read.map_err(|error| Error::invalid(format!("failed to read {name}: {error}")))?;
        if bytes.len() as u64 > limit.0 {
            return Err(Error::invalid(format!("{name} is larger than the limit of {limit}")));
        }
        let (text, _, is_malformed) = UTF_8.decode(&bytes);
        if is_malformed || text.contains('\0') {
            return Err(Error::invalid(format!(
                "{name} is not a text file in UTF-8, or in UTF-16 with a byte order mark; save it \
                 as UTF-8"
            )));
        }
        // Files that were concatenated have a byte order mark in the middle.
        let text = text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n");
        Ok(Self { name, text })
    }

    /// Returns each line with its number.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.text.lines())
    }

    /// Returns `FILE:LINE`.
    pub(crate) fn location(&self, line: usize) -> String {
        format!("{}:{line}", self.name)
    }
}
