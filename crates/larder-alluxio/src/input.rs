// SPDX-License-Identifier: Apache-2.0
//! Reads a text file in the encodings that editors and shells save it in.

use std::io::{self, Read};

use larder_core::{ByteSize, Error, Result};

const LENGTH_MAX: ByteSize = ByteSize(4 << 20);

/// A decoded file, whose lines end with `\n`.
pub struct Input {
    /// The name of the file, for messages.
    pub(crate) name: String,
    text: String,
}

impl Input {
    /// Reads and decodes `file`, which messages call `name`.
    ///
    /// Fails with `Invalid` if it could not be opened or read, is too large, or is not text.
    pub fn read(name: String, file: io::Result<impl Read>) -> Result<Self> {
        let mut bytes = Vec::new();
        let read = file.and_then(|it| it.take(LENGTH_MAX.0 + 1).read_to_end(&mut bytes));
        read.map_err(|error| Error::invalid(format!("failed to read {name}: {error}")))?;
        if bytes.len() as u64 > LENGTH_MAX.0 {
            return Err(Error::invalid(format!("{name} is larger than the limit of {LENGTH_MAX}")));
        }
        let text = decode(&bytes);
        if text.contains('\0') {
            return Err(Error::invalid(format!("{name} is not a text file; save it as UTF-8")));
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

/// Decodes UTF-16 or UTF-8, or else Latin-1, which is the encoding that Java assumes.
fn decode(bytes: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks::<2>().0.iter().copied().map(unit).collect();
        String::from_utf16_lossy(&units)
    };
    match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, ..] => utf16(u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            // Line by line, so that one Latin-1 comment does not garble the UTF-8 of other lines.
            let line = |line: &[u8]| match std::str::from_utf8(line) {
                Ok(text) => text.to_owned(),
                Err(_) => line.iter().copied().map(char::from).collect(),
            };
            bytes.split_inclusive(|byte| *byte == b'\n').map(line).collect()
        }
    }
}
