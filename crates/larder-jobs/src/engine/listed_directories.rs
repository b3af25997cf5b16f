// SPDX-License-Identifier: Apache-2.0
//! Replaces the directories in the file list of a load by their files.

use futures::TryStreamExt;
use larder_core::{Error, Result};

use crate::location::directory::Location;

/// The list is kept in memory and sent to the other nodes.
const ADDED_MAX: usize = 2_000_000;

/// Returns `keys` with the files below each one that ends with a slash in its place.
///
/// Fails with `NotFound` if such a directory has none, and with `Invalid` if they are too many.
pub(super) async fn expand_directories(top: &Location, keys: Vec<String>) -> Result<Vec<String>> {
    let length_max = keys.len() + ADDED_MAX;
    let mut files = Vec::with_capacity(keys.len());
    for key in keys {
        if !key.ends_with('/') {
            files.push(key);
            continue;
        }
        let before = files.len();
        let mut entries = top.below(&key);
        while let Some(entry) = entries.try_next().await? {
            if files.len() == length_max {
                return Err(Error::invalid(format!(
                    "the directories of --files-from have more than {ADDED_MAX} files; load {} by \
                     itself",
                    top.name(&key)
                )));
            }
            if !entry.is_marker() {
                files.push(entry.key);
            }
        }
        if files.len() == before {
            return Err(Error::not_found(format!("no files found under {}", top.name(&key))));
        }
    }
    Ok(files)
}
