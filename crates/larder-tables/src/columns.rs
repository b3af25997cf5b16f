// SPDX-License-Identifier: Apache-2.0
//! Selects columns by their current names, and finds them in data files that may predate a rename.

use larder_client::table::ColumnId;
use larder_core::{ByteRange, Error, FileStatus, Path, Result};

use crate::TableReader;

/// The number of columns that an error message lists.
const NAMES_SHOWN: usize = 30;

/// The top-level columns of a table.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    /// The current name of each column, and how it is found in data files.
    pub(crate) columns: Vec<(String, ColumnId)>,
    /// The columns that every query reads, to apply equality deletes.
    pub(crate) required: Vec<ColumnId>,
}

impl Schema {
    pub(crate) fn select(&self, names: &[String]) -> Result<Vec<ColumnId>> {
        let find = |name: &String| {
            let exact = self.columns.iter().find(|(known, _)| known == name);
            let found =
                exact.or_else(|| self.columns.iter().find(|(it, _)| it.eq_ignore_ascii_case(name)));
            found.map(|(_, id)| id.clone()).ok_or_else(|| self.unknown(name))
        };
        let required = self.required.iter().filter(|_| !names.is_empty()).cloned().map(Ok);
        names.iter().map(find).chain(required).collect()
    }

    fn unknown(&self, name: &str) -> Error {
        let known: Vec<&str> =
            self.columns.iter().take(NAMES_SHOWN).map(|(name, _)| name.as_str()).collect();
        let more = if self.columns.len() > NAMES_SHOWN { ", …" } else { "" };
        Error::invalid(format!(
            "the table has no top-level column '{name}'; it has {}{more}",
            known.join(", ")
        ))
    }
}

/// Returns the ranges of a Parquet file that a query of `columns` reads.
///
/// Fails with `Corrupt` if the file has no valid footer, or an error from the store.
pub async fn column_ranges(
    reader: &TableReader,
    path: &Path,
    status: &FileStatus,
    columns: &[ColumnId],
) -> Result<Vec<ByteRange>> {
    let columns = columns.to_vec();
    let is_wanted = move |field_id: Option<i64>, name: &str| {
        columns.iter().any(|column| match column.field_id.zip(field_id) {
            Some((wanted, found)) => wanted == found,
            None => column.names.iter().any(|it| it.eq_ignore_ascii_case(name)),
        })
    };
    let fetch = reader.ranges_of(path, status);
    larder_formats::parquet_column_ranges(status.length, fetch, Box::new(is_wanted)).await
}
