// SPDX-License-Identifier: Apache-2.0
//! Jobs over an explicit list of files. Each file is requested individually; nothing is listed.
//!
//! The ranges of a job are bounded by strings that ascend. For a sorted list, these are its keys.
//! For a list in another order they are positions, which start with NUL as no key does.

use std::{collections::HashSet, ops::Range, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use larder_core::{Key, Result};
use ring::digest::{Context, SHA256};

/// Distinct keys, relative to the job's directory.
#[derive(Debug, Clone)]
pub(crate) struct FileList {
    pub(crate) keys: Arc<[String]>,
    is_sorted: bool,
}

impl FileList {
    /// Creates a list in key order.
    pub(crate) fn sorted(mut keys: Vec<String>) -> Result<Self> {
        keys.sort_unstable();
        Self::in_given_order(keys)
    }

    /// Creates a list in the order of `keys`. Of a repeated key, the first is kept.
    pub(crate) fn in_given_order(mut keys: Vec<String>) -> Result<Self> {
        keys.iter().try_for_each(|key| Key::new(key).map(drop))?;
        let is_sorted = keys.is_sorted();
        if is_sorted {
            keys.dedup();
            return Ok(Self { keys: keys.into(), is_sorted });
        }
        let mut seen = HashSet::with_capacity(keys.len());
        let is_first: Vec<bool> = keys.iter().map(|key| seen.insert(key.as_str())).collect();
        let mut is_first = is_first.into_iter();
        keys.retain(|_| is_first.next() == Some(true));
        // The list is sorted if only repeated keys were out of order.
        Ok(Self { is_sorted: keys.is_sorted(), keys: keys.into() })
    }

    /// Returns a hash of the keys and their order.
    pub(crate) fn digest(&self) -> String {
        let mut hash = Context::new(&SHA256);
        self.keys
            .iter()
            .for_each(|key| [key.as_bytes(), b"\0"].iter().for_each(|it| hash.update(it)));
        BASE64_STANDARD.encode(hash.finish())
    }

    /// Returns whether the keys ascend, so that any of them can bound a range.
    pub(crate) fn is_sorted(&self) -> bool {
        self.is_sorted
    }

    /// Returns whether the job's locations are single files.
    pub(crate) fn is_one_file(&self) -> bool {
        matches!(&*self.keys, [key] if key.is_empty())
    }

    /// Returns the keys between the bounds `after` and `end`. An empty `after` means from the
    /// beginning.
    pub(crate) fn between(&self, after: &str, end: Option<&str>) -> &[String] {
        self.keys.get(self.positions(after, end)).unwrap_or_default()
    }

    /// Returns the next `count` keys after the bound `after`, and their upper bound unless they are
    /// the last.
    pub(crate) fn next_range(&self, after: &str, count: usize) -> (&[String], Option<String>) {
        let Range { start, end: length } = self.positions(after, None);
        let end = length.min(start + count);
        let bound = (end < length).then(|| match self.is_sorted {
            true => self.keys[end - 1].clone(),
            false => format!("\0{end:012}"),
        });
        (&self.keys[start..end], bound)
    }

    fn positions(&self, after: &str, end: Option<&str>) -> Range<usize> {
        let position = |bound: &str| match bound.strip_prefix('\0') {
            Some(position) => position.parse().unwrap_or(usize::MAX).min(self.keys.len()),
            None => self.keys.partition_point(|key| **key <= *bound),
        };
        let start = if after.is_empty() { 0 } else { position(after) };
        start..end.map_or(self.keys.len(), position)
    }
}
