// SPDX-License-Identifier: Apache-2.0
//! Finds the files that a query of an Iceberg or Delta table reads: the metadata of one snapshot,
//! and its live data and delete files.
//!
//! | module | responsibility |
//! |---|---|
//! | `iceberg`, `delta` | resolve a snapshot of their format |
//! | `avro`, `checkpoint` | decode manifests and checkpoints to JSON |
//! | `columns` | identifies columns in data files |
//! | `locations` | maps the URIs in a table's metadata to mounts |
//! | `reader` | reads through the cache, with a caller's rights |
//!
//! Nothing outside a mount is read, and no catalog is asked. Whoever can commit to a table chooses
//! the names in its metadata, so files outside its directory count only on request.

mod avro;
mod checkpoint;
mod columns;
mod delta;
mod iceberg;
mod locations;
mod reader;

use std::mem::take;

pub use columns::column_ranges;
use futures::future::BoxFuture;
use larder_client::table::{ColumnId, TableFile};
use larder_core::{Error, Path, Result, table_layout::iceberg_version};
pub use reader::TableReader;
use serde::{Deserialize, Serialize};

/// Maximum files of a snapshot. They are held in memory.
const FILES_MAX: usize = 3_000_000;

/// Names a snapshot of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRef {
    /// The table's directory, or an Iceberg metadata file.
    pub path: Path,
    /// The version of a Delta table; `None` for the latest.
    pub delta_version: Option<u64>,
    /// Whether the snapshot includes the files that are outside the table's directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub external_files: bool,
}

/// One state of a table.
#[derive(Debug)]
pub struct Snapshot {
    /// The table's directory, whose key is empty or ends with a slash.
    pub directory: Path,
    /// Resolves to this snapshot again, whatever is committed later.
    pub reference: SnapshotRef,
    /// The format and the version.
    pub description: String,
    /// Whether only the table's catalog can confirm that this is the current snapshot.
    pub is_guess: bool,
    /// Metadata, delete files and data files that are not Parquet.
    pub whole_files: Vec<TableFile>,
    /// The data files of which single columns can be read.
    pub parquet_files: Vec<TableFile>,
    /// The number of files that were left out because they are outside the table's directory.
    pub skipped_files: u64,
    schema: columns::Schema,
}

impl TableReader {
    /// Resolves a snapshot to its files.
    ///
    /// Fails with `NotFound` if there is no table, `Unsupported` if it needs a feature that is
    /// unknown here, `Corrupt` if its metadata is, or an error from the store.
    pub fn snapshot<'a>(&'a self, wanted: &'a SnapshotRef) -> BoxFuture<'a, Result<Snapshot>> {
        Box::pin(async move {
            let directory = table_directory(&wanted.path)?;
            let mut snapshot = if is_metadata_file(&wanted.path) {
                iceberg::from_metadata(self, directory, wanted.clone()).await?
            } else if let Some(found) = delta::find(self, &directory, wanted).await? {
                found
            } else {
                iceberg::find(self, &directory, wanted)
                    .await?
                    .ok_or_else(|| no_table(&directory))?
            };
            let mut lists = [take(&mut snapshot.whole_files), take(&mut snapshot.parquet_files)];
            for files in &mut lists {
                files.sort_unstable();
                files.dedup_by(|one, other| one.path == other.path);
                files.retain(|file| snapshot.admit(&file.path));
            }
            [snapshot.whole_files, snapshot.parquet_files] = lists;
            Ok(snapshot)
        })
    }
}

impl Snapshot {
    /// Identifies columns by their current names, and adds those that deletes depend on.
    ///
    /// Fails with `Invalid` if the table has no such column.
    pub fn columns(&self, names: &[String]) -> Result<Vec<ColumnId>> {
        self.schema.select(names).map_err(|error| error.context(&self.directory))
    }

    /// Returns whether a file that the metadata names may be read, and counts it if not.
    fn admit(&mut self, file: &Path) -> bool {
        let relative = file.key.as_str().strip_prefix(self.directory.key.as_str());
        let relative = relative.filter(|_| file.mount == self.directory.mount);
        let is_inside = relative.is_some_and(|it| it.split(['/', '\\']).all(|name| name != ".."));
        let is_admitted = is_inside || self.reference.external_files;
        self.skipped_files += u64::from(!is_admitted);
        is_admitted
    }
}

/// Returns the directory of the table that `path` names, by that directory or by a metadata file.
///
/// Fails with `Invalid` if the key is too long.
pub fn table_directory(path: &Path) -> Result<Path> {
    let mut key = path.key.as_str().trim_end_matches('/');
    if is_metadata_file(path) {
        let parent = key.rsplit_once('/').map_or("", |(parent, _)| parent);
        let (above, name) = parent.rsplit_once('/').unwrap_or(("", parent));
        key = if name == larder_core::table_layout::ICEBERG_METADATA { above } else { parent };
    }
    let key = if key.is_empty() { String::new() } else { format!("{key}/") };
    Ok(Path::new(path.mount.clone(), larder_core::Key::new(&key)?))
}

fn is_metadata_file(path: &Path) -> bool {
    let name = path.key.as_str().rsplit('/').next().unwrap_or_default();
    name.ends_with(".metadata.json") || iceberg_version(name).is_some()
}

fn no_table(directory: &Path) -> Error {
    Error::not_found(format!(
        "{directory} is not an Iceberg or Delta table: it has neither _delta_log/ nor \
         numbered metadata/*.metadata.json; name the table's directory or its metadata file, or \
         load the directory without --table"
    ))
}

fn check_count(files: usize) -> Result<()> {
    if files <= FILES_MAX {
        return Ok(());
    }
    Err(Error::unsupported(format!(
        "the table has more than {FILES_MAX} live files; load its partitions without --table"
    )))
}

fn corrupt(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::corrupt(format!("cannot read the table's metadata in {path}: {why}"))
}
