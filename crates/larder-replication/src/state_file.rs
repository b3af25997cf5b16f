// SPDX-License-Identifier: Apache-2.0
//! Reads and writes the files that hold cluster-wide state.
//!
//! A file consists of one line with a CRC-32C, followed by the JSON that the checksum covers. Files
//! are replaced atomically and durably, and only their owner can read them.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use larder_atomic_file::{AtomicFile, Durability};
use larder_core::crc32c;
use serde::{Serialize, de::DeserializeOwned};

/// The length of the checksum line in bytes.
const HEAD_LENGTH: usize = 9;

/// The result of reading a state file.
#[derive(Debug)]
pub enum Stored<T> {
    /// The file does not exist.
    Missing,
    /// The checksum or the JSON is invalid. Contains the path that the file was moved to, if the
    /// move succeeded.
    Damaged(Option<PathBuf>),
    /// The file's content.
    Intact(T),
}

/// Reads a state file, and moves a damaged one aside.
///
/// Fails if the file exists but can't be read.
pub fn read<T: DeserializeOwned>(file: &Path) -> io::Result<Stored<T>> {
    let bytes = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Stored::Missing),
        read => read?,
    };
    Ok(match decode(&bytes) {
        Some(content) => Stored::Intact(content),
        None => {
            let aside = file.with_extension("damaged");
            Stored::Damaged(fs::rename(file, &aside).is_ok().then_some(aside))
        }
    })
}

/// Decodes a state file. Returns `None` if it is corrupt.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (checksum, json) = bytes.split_at_checked(HEAD_LENGTH)?;
    (checksum == head(json).as_bytes()).then(|| serde_json::from_slice(json).ok())?
}

/// Replaces a state file, and returns once the change is durable.
///
/// # Errors
/// Any I/O error. The previous content is then preserved.
pub fn write(file: &Path, content: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(content)?;
    let bytes = [head(&json).as_bytes(), &json].concat();
    AtomicFile::new(file, Durability::SyncFileAndDirectory).private().write(bytes)
}

fn head(json: &[u8]) -> String {
    format!("{:08x}\n", crc32c(json))
}
