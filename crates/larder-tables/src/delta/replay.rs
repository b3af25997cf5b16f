// SPDX-License-Identifier: Apache-2.0
//! Applies the actions of a Delta log in order, to find the live files.

use std::collections::HashMap;

use larder_client::table::{ColumnId, TableFile};
use larder_core::{Error, Result};
use serde_json::Value;

use super::action::{Action, DeletionVector, Protocol, TableMetadata};
use crate::{check_count, columns::Schema, locations::Locations};

const READER_VERSION_MAX: u64 = 3;
/// The reader features that are handled here, or that don't affect which files are read.
const KNOWN_FEATURES: [&str; 8] = [
    "columnMapping",
    "deletionVectors",
    "timestampNtz",
    "typeWidening",
    "v2Checkpoint",
    "vacuumProtocolCheck",
    "variantShredding",
    "variantType",
];

/// A table after some of its actions.
#[derive(Debug, Default)]
pub(super) struct TableState {
    /// The length of each live file. A file with another deletion vector counts as another file.
    files: HashMap<(String, Option<DeletionVector>), u64>,
    sidecars: Vec<String>,
    protocol: Option<Box<Protocol>>,
    metadata: Option<Box<TableMetadata>>,
}

impl TableState {
    /// Applies the actions of one file.
    pub(super) fn apply(&mut self, mut actions: Vec<Action>) -> Result<()> {
        // The actions of a commit have no order. A file that it removes and adds is live.
        for removed in actions.iter_mut().filter_map(|action| action.remove.take()) {
            self.files.remove(&(removed.uri(), removed.deletion_vector));
        }
        for Action { add, sidecar, protocol, meta_data, .. } in actions {
            self.files.extend(add.map(|it| ((it.uri(), it.deletion_vector), it.size.unwrap_or(0))));
            self.sidecars.extend(sidecar.map(|it| it.uri()));
            self.protocol = protocol.or(self.protocol.take());
            self.metadata = meta_data.or(self.metadata.take());
        }
        check_count(self.files.len())
    }

    pub(super) fn take_sidecars(&mut self) -> impl Iterator<Item = String> + use<> {
        std::mem::take(&mut self.sidecars).into_iter()
    }

    pub(super) fn check_features(&self) -> Result<()> {
        let protocol = self.protocol.as_deref();
        let protocol = protocol.ok_or_else(|| Error::corrupt("the Delta log has no protocol"))?;
        let is_known =
            |it: &str| KNOWN_FEATURES.contains(&it.strip_suffix("-preview").unwrap_or(it));
        let features = protocol.reader_features.iter().flatten().map(String::as_str);
        let unknown: Vec<&str> = features.filter(|it| !is_known(it)).collect();
        let needs = match (protocol.min_reader_version, &unknown[..]) {
            (..=READER_VERSION_MAX, []) => return Ok(()),
            (..=READER_VERSION_MAX, unknown) => format!("feature {}", unknown.join(", ")),
            (version, _) => format!("version {version}"),
        };
        Err(Error::unsupported(format!(
            "the table needs Delta's reader {needs}, which Larder does not support; load its \
             directory without --table"
        )))
    }

    pub(super) fn schema(&self) -> Result<Schema, String> {
        let metadata = self.metadata.as_deref().ok_or("there is no metaData action")?;
        let schema = serde_json::from_str(metadata.schema_string.as_deref().unwrap_or("{}"));
        let schema: Value = schema.map_err(|error| format!("invalid schema: {error}"))?;
        let mode =
            metadata.configuration.as_ref().and_then(|it| it.get("delta.columnMapping.mode"));
        let mode = mode.cloned().flatten().unwrap_or_default().to_ascii_lowercase();
        let column = |field: &Value| {
            let name = field["name"].as_str()?;
            let mapping = &field["metadata"];
            let physical = mapping["delta.columnMapping.physicalName"].as_str();
            let physical = physical.filter(|_| mode == "name" || mode == "id").unwrap_or(name);
            let field_id = mapping["delta.columnMapping.id"].as_i64().filter(|_| mode == "id");
            Some((name.to_owned(), ColumnId { field_id, names: vec![physical.to_owned()] }))
        };
        let columns =
            schema["fields"].as_array().into_iter().flatten().filter_map(column).collect();
        Ok(Schema { columns, required: Vec::new() })
    }

    /// Returns the data files, and the files of their deletion vectors.
    pub(super) fn into_files(
        self,
        locations: &Locations,
    ) -> Result<(Vec<TableFile>, Vec<TableFile>)> {
        let mut data = Vec::new();
        let mut vectors = Vec::new();
        for ((uri, vector), length) in self.files {
            data.push(TableFile { path: locations.path(&uri)?, length });
            if let Some(uri) = vector.map_or(Ok(None), |it| it.uri()).map_err(Error::corrupt)? {
                vectors.push(TableFile { path: locations.path(&uri)?, length: 0 });
            }
        }
        Ok((data, vectors))
    }
}
