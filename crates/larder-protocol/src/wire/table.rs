// SPDX-License-Identifier: Apache-2.0
//! Loads and pins of Iceberg and Delta tables.

use std::sync::Arc;

use larder_core::Path;
use serde::{Deserialize, Serialize};

/// The options of a load whose path is a table.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TableOptions {
    /// The columns to load. If empty, whole files are loaded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<String>,
    /// Whether the table is pinned from now on. `None` leaves that as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin: Option<bool>,
    /// Whether files outside the table's directory are loaded too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub external_files: bool,
    /// The Iceberg metadata file that the request named. The job's path is the table's directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata_file: Option<String>,
    /// The Delta version that the request named, instead of the latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delta_version: Option<u64>,
    /// The snapshot that the job loads. The node that received the request sets this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<LoadedSnapshot>,
}

/// What all nodes of a job need to know about a snapshot, besides the list of its files.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LoadedSnapshot {
    /// The format and the version, such as `Delta version 12`.
    pub description: String,
    /// Whether only the table's catalog can confirm that this is the current snapshot.
    pub is_guess: bool,
    /// The number of files at the start of the list that are loaded whole.
    pub whole_files: u64,
    /// The columns to load of the other files.
    pub columns: Vec<ColumnId>,
    /// The number of files that are not loaded because they are outside the table's directory.
    #[serde(default)]
    pub skipped_files: u64,
}

/// How a top-level column is identified in a table's data files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnId {
    /// The field id, which decides in files that have field ids.
    pub field_id: Option<i64>,
    /// The column's names in other files.
    pub names: Vec<String>,
}

/// A file of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableFile {
    /// The file's path.
    pub path: Path,
    /// The length according to the table's metadata, or 0 if that has none.
    pub length: u64,
}

/// One pin of a [`CachePolicy`].
#[derive(Debug, Clone)]
pub struct PinPolicy {
    /// The pinned directory, or that of the table.
    pub directory: Path,
    /// The files of a table's snapshot. `None` stands for all files in the directory.
    pub table_files: Option<Arc<[TableFile]>>,
    /// The size of the files when they were pinned.
    pub bytes: u64,
    /// Whether each node keeps all files, and not only those that it owns.
    pub is_everywhere: bool,
    /// The access key against whose share the pin counts.
    pub share: Option<String>,
}

/// The pins and rules that commands have set for the cluster.
#[derive(Debug, Clone, Default)]
pub struct CachePolicy {
    /// The pins of loads.
    pub pins: Vec<PinPolicy>,
    /// The rules.
    pub rules: Vec<super::message::RuleReport>,
    /// The directories in which cached files may have been pinned or released.
    pub changed: Vec<Path>,
}
