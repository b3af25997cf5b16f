// SPDX-License-Identifier: Apache-2.0
//! Parquet files whose end passed through here and was none. Their readers get what the store has.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use larder_core::{Path, footer};

use crate::Filesystem;

const FILES_MAX: usize = 10_000;

type Files = BTreeMap<Path, &'static str>;

#[derive(Debug, Default)]
pub(crate) struct Broken(Mutex<Files>);

impl Broken {
    /// These bytes were read up to `end` of a file.
    pub(crate) fn note(&self, path: &Path, length: u64, end: u64, bytes: &[u8]) {
        if end != length || bytes.len() < 8 || !path.key.name().ends_with(".parquet") {
            return;
        }
        let mut files = self.lock();
        match footer::length(bytes, length) {
            Ok(_) => drop(files.remove(path)),
            Err(why) if files.len() < FILES_MAX => drop(files.insert(path.clone(), why)),
            Err(_) => {}
        }
    }

    fn lock(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Filesystem {
    /// How many such files were read since the start, and some of them with what is wrong.
    pub fn broken(&self, named: usize) -> (usize, Vec<String>) {
        let files = self.broken.lock();
        (
            files.len(),
            files.iter().take(named).map(|(path, why)| format!("{path}: {why}")).collect(),
        )
    }
}
