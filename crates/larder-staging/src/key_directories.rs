// SPDX-License-Identifier: Apache-2.0
//! The staging directories of the FUSE mounts that serve one access key each. They lie inside the
//! main staging directory, and have its format.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{kept_note::NOTE, queue::LOSS};

/// The directory that holds them, in the main staging directory.
const KEYS: &str = "keys";
/// Precedes the key's name, which may be `.` or `..`.
const PREFIX: &str = "key-";

/// Returns the name of the directory that belongs to `key`.
pub fn key_directory_name(key: &str) -> String {
    format!("{PREFIX}{key}")
}

/// Returns the staging directory of `key`.
pub fn key_staging(staging: &Path, key: &str) -> PathBuf {
    staging.join(KEYS).join(key_directory_name(key))
}

/// Returns the keys whose staging directories hold files that only a mount uploads or removes.
pub fn keys_with_leftovers(staging: &Path) -> Vec<String> {
    let has_leftovers = |key: &String| {
        let entries = fs::read_dir(key_staging(staging, key)).into_iter().flatten().flatten();
        let is_note = |path: &Path| path.extension().is_some_and(|it| it == NOTE || it == LOSS);
        entries.map(|it| it.path()).any(|it| it.is_file() && !is_note(&it))
    };
    keys_in(staging).filter(has_leftovers).collect()
}

/// Returns the main staging directory, and those of all keys.
pub fn staging_directories(staging: &Path) -> Vec<PathBuf> {
    let of_keys = keys_in(staging).map(|key| key_staging(staging, &key));
    [staging.to_owned()].into_iter().chain(of_keys).collect()
}

fn keys_in(staging: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(staging.join(KEYS)).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_prefix(PREFIX)?.to_owned()))
}
