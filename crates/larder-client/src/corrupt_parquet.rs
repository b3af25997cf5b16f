// SPDX-License-Identifier: Apache-2.0
//! Tracks Parquet files that were found to have an invalid footer. Such files are still served
//! unchanged.
//!
//! The footer parser is injected, so that this crate's build does not wait for the compression
//! libraries of `larder-formats`.

use std::{collections::BTreeMap, sync::OnceLock};

use larder_core::Path;
use parking_lot::Mutex;

const FILES_MAX: usize = 10_000;

type Files = BTreeMap<Path, &'static str>;
/// Takes a file's last bytes and its length; returns the footer's length, or why it is invalid.
pub(crate) type FooterParser = fn(&[u8], u64) -> Result<u64, &'static str>;

#[derive(Debug, Default)]
pub(crate) struct CorruptParquetFiles {
    parser: OnceLock<FooterParser>,
    files: Mutex<Files>,
}

impl CorruptParquetFiles {
    pub(crate) fn set_parser(&self, parser: FooterParser) {
        self.parser.get_or_init(|| parser);
    }

    /// Checks `bytes`, which end at offset `end`, if they are the tail of a Parquet file.
    pub(crate) fn check_footer(&self, path: &Path, length: u64, end: u64, bytes: &[u8]) {
        if end != length || bytes.len() < 8 || !path.key.name().ends_with(".parquet") {
            return;
        }
        let Some(parse) = self.parser.get() else { return };
        let mut files = self.files.lock();
        match parse(bytes, length) {
            Ok(_) => drop(files.remove(path)),
            Err(reason) if files.len() < FILES_MAX => drop(files.insert(path.clone(), reason)),
            Err(_) => {}
        }
    }

    /// Returns the number of corrupt files, and up to `max_examples` of them with the reason.
    pub(crate) fn report(&self, max_examples: usize) -> (usize, Vec<String>) {
        let files = self.files.lock();
        let examples = files.iter().take(max_examples);
        (files.len(), examples.map(|(path, reason)| format!("{path}: {reason}")).collect())
    }
}
