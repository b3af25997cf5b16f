// SPDX-License-Identifier: Apache-2.0
//! Resolves an Iceberg snapshot: its metadata file names a manifest list, that names manifests, and
//! those name the data and delete files.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use larder_client::{
    message::ListEntry,
    table::{ColumnId, TableFile},
};
use larder_core::{
    Error, Path, Result,
    table_layout::{ICEBERG_METADATA, VERSION_HINT, has_uuid, iceberg_version},
};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::{
    Snapshot, SnapshotRef, avro, check_count,
    columns::Schema,
    corrupt,
    locations::Locations,
    reader::{CONCURRENT_FILES, TableReader, child, name_of},
};

const FORMAT_VERSION_MAX: u64 = 3;
const TIMESTAMP_PRECISION: Duration = Duration::from_secs(1);
/// Maximum recent metadata files that are read to find the current table among them.
const CANDIDATES_MAX: usize = 64;
/// The `status` of a manifest entry whose file is no longer part of the table.
const DELETED: i64 = 2;
const ENTRY_FIELDS: [&str; 7] = [
    "status",
    "data_file",
    "content",
    "file_path",
    "file_format",
    "file_size_in_bytes",
    "equality_ids",
];

#[derive(Deserialize, Default)]
#[serde(rename_all = "kebab-case", default)]
struct Metadata {
    format_version: u64,
    table_uuid: Option<String>,
    last_updated_ms: i64,
    location: Option<String>,
    current_snapshot_id: Option<i64>,
    snapshots: Option<Vec<SnapshotEntry>>,
    current_schema_id: Option<i64>,
    schemas: Vec<Value>,
    /// The only schema of format version 1.
    schema: Value,
    properties: Option<Map<String, Value>>,
    statistics: Option<Vec<Value>>,
    partition_statistics: Option<Vec<Value>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct SnapshotEntry {
    snapshot_id: i64,
    manifest_list: Option<String>,
    /// Format version 1 may name the manifests here.
    manifests: Option<Vec<String>>,
}

/// A live entry of a manifest.
#[derive(Deserialize)]
struct DataFile {
    file_path: String,
    file_format: String,
    file_size_in_bytes: u64,
    /// Not 0 for a delete file.
    content: Option<i64>,
    equality_ids: Option<Vec<i64>>,
}

/// Resolves the latest snapshot in a table's directory, if that has Iceberg metadata.
pub(crate) async fn find(
    reader: &TableReader,
    directory: &Path,
    wanted: &SnapshotRef,
) -> Result<Option<Snapshot>> {
    let metadata = child(directory, &format!("{ICEBERG_METADATA}/"))?;
    let is_wanted = |name: &str| name == VERSION_HINT || iceberg_version(name).is_some();
    let (hints, files): (Vec<_>, Vec<_>) =
        (reader.list(&metadata, "", is_wanted).await?.into_iter())
            .partition(|entry| name_of(&entry.key) == VERSION_HINT);
    let path = |it: &ListEntry| Path::new(directory.mount.clone(), it.key.clone());
    let Some(latest) = latest_metadata(reader, &files, path).await? else { return Ok(None) };
    let is_guess = has_uuid(latest.key.as_str());
    let latest = SnapshotRef { path: latest, ..*wanted };
    let mut snapshot = from_metadata(reader, directory.clone(), latest).await?;
    snapshot.whole_files.extend(hints.iter().map(|it| TableFile { path: path(it), length: 0 }));
    Ok(Some(Snapshot { is_guess, ..snapshot }))
}

/// Returns the metadata file with the highest number, unless that was left behind by a table that
/// was dropped without a purge.
async fn latest_metadata(
    reader: &TableReader,
    files: &[ListEntry],
    path: impl Fn(&ListEntry) -> Path,
) -> Result<Option<Path>> {
    let number = |it: &ListEntry| iceberg_version(name_of(&it.key)).unwrap_or(0);
    let mut files = files.to_vec();
    files.sort_by_key(|it| Reverse((number(it), it.status.modified)));
    let Some(newest) = files.iter().map(|it| it.status.modified).max() else { return Ok(None) };
    let is_one_series = files.windows(2).all(|it| number(&it[0]) - number(&it[1]) == 1);
    if is_one_series && files[0].status.modified == newest {
        return Ok(Some(path(&files[0])));
    }
    // Timestamps in a listing are too coarse to decide, so they only select the candidates.
    let is_recent = |it: &ListEntry| newest.since(it.status.modified) <= TIMESTAMP_PRECISION;
    let others = files[1..].iter().filter(|it| is_recent(it)).take(CANDIDATES_MAX);
    let candidates: Vec<Path> = files[..1].iter().chain(others).map(path).collect();
    let mut tables = Vec::new();
    for candidate in candidates {
        let Metadata { table_uuid, last_updated_ms, .. } =
            read_metadata(reader, &candidate).await?;
        tables.push((last_updated_ms, table_uuid, candidate));
    }
    let latest = tables.iter().max_by_key(|(updated_ms, ..)| *updated_ms);
    let current = latest.map(|(_, uuid, _)| uuid.clone());
    let found = tables.into_iter().find(|(_, uuid, _)| Some(uuid) == current.as_ref());
    Ok(found.map(|(.., path)| path))
}

/// Resolves the current snapshot of one metadata file.
pub(crate) async fn from_metadata(
    reader: &TableReader,
    directory: Path,
    reference: SnapshotRef,
) -> Result<Snapshot> {
    let file = reference.path.clone();
    let metadata = read_metadata(reader, &file).await?;
    metadata.check_features().map_err(|error| error.context(&directory))?;
    let locations =
        Locations::new(reader.filesystem.mounts(), &directory, metadata.location.as_deref());
    let mut snapshot = Snapshot {
        directory,
        reference,
        description: format!("Iceberg metadata {}", name_of(&file.key)),
        is_guess: false,
        whole_files: Vec::new(),
        parquet_files: Vec::new(),
        skipped_files: 0,
        schema: Schema { columns: metadata.columns(), required: Vec::new() },
    };
    let mut paths = vec![file.clone()];
    let mut manifests: Vec<Path> = Vec::new();
    if let Some(current) = metadata.current_snapshot().map_err(|why| corrupt(&file, why))? {
        let mut uris = current.manifests.clone().unwrap_or_default();
        if let Some(list) =
            current.manifest_list.as_deref().map(|it| locations.path(it)).transpose()?
            && snapshot.admit(&list)
        {
            uris = reader.parse(&list, manifest_uris).await?;
            paths.push(list);
        }
        manifests = uris.iter().map(|uri| locations.path(uri)).collect::<Result<_>>()?;
        manifests.retain(|manifest| snapshot.admit(manifest));
        for uri in metadata.statistics_of(current.snapshot_id) {
            paths.push(locations.path(uri)?);
        }
    }
    let keys = add_live_files(reader, &locations, manifests.clone(), &mut snapshot).await?;
    snapshot.schema.required = metadata.columns_containing(&keys);
    let metadata_files = paths.into_iter().chain(manifests);
    snapshot.whole_files.extend(metadata_files.map(|path| TableFile { path, length: 0 }));
    Ok(snapshot)
}

/// Adds the live files of manifests to a snapshot. Returns the field ids of equality deletes.
async fn add_live_files(
    reader: &TableReader,
    locations: &Locations,
    manifests: Vec<Path>,
    snapshot: &mut Snapshot,
) -> Result<BTreeSet<i64>> {
    let read = |path: Path| async move { reader.parse(&path, live_files).await };
    let mut manifests = stream::iter(manifests).map(read).buffer_unordered(CONCURRENT_FILES);
    let mut keys = BTreeSet::new();
    while let Some(files) = manifests.try_next().await? {
        for DataFile { file_path, file_format, file_size_in_bytes, content, equality_ids } in files
        {
            let file = TableFile { path: locations.path(&file_path)?, length: file_size_in_bytes };
            match content.unwrap_or(0) == 0 && file_format.eq_ignore_ascii_case("parquet") {
                true => snapshot.parquet_files.push(file),
                false => snapshot.whole_files.push(file),
            }
            keys.extend(equality_ids.into_iter().flatten());
        }
        check_count(snapshot.parquet_files.len() + snapshot.whole_files.len())?;
    }
    Ok(keys)
}

async fn read_metadata(reader: &TableReader, path: &Path) -> Result<Metadata> {
    let parse = |bytes: &[u8]| {
        let parse = |text: &[u8]| serde_json::from_slice(text).map_err(|error| error.to_string());
        match bytes {
            [0x1f, 0x8b, ..] => {
                parse(&avro::read_bounded(flate2::read::MultiGzDecoder::new(bytes))?)
            }
            text => parse(text),
        }
    };
    reader.parse(path, parse).await
}

fn manifest_uris(list: &[u8]) -> Result<Vec<String>, String> {
    let mut uris = Vec::new();
    avro::for_each_record(list, &["manifest_path"], |record| {
        uris.push(record["manifest_path"].as_str().ok_or("not a manifest list")?.to_owned());
        Ok(())
    })?;
    Ok(uris)
}

fn live_files(manifest: &[u8]) -> Result<Vec<DataFile>, String> {
    let mut files = Vec::new();
    avro::for_each_record(manifest, &ENTRY_FIELDS, |entry| {
        if entry["status"] != DELETED {
            files.push(DataFile::deserialize(&entry["data_file"]).map_err(|it| it.to_string())?);
        }
        Ok(())
    })?;
    Ok(files)
}

impl Metadata {
    fn check_features(&self) -> Result<()> {
        let feature = match self.format_version {
            0 => return Err(Error::corrupt("the Iceberg metadata has no format-version")),
            1..=FORMAT_VERSION_MAX if self.property("encryption.key-id").is_none() => return Ok(()),
            1..=FORMAT_VERSION_MAX => "encryption".to_owned(),
            version => format!("format version {version}"),
        };
        Err(Error::unsupported(format!(
            "the table needs Iceberg's {feature}, which Larder does not support; load its \
             directory without --table"
        )))
    }

    fn property(&self, name: &str) -> Option<&str> {
        self.properties.as_ref()?.get(name)?.as_str()
    }

    /// Returns `None` if nothing has been written to the table.
    fn current_snapshot(&self) -> Result<Option<&SnapshotEntry>, String> {
        let Some(id) = self.current_snapshot_id.filter(|id| *id != -1) else { return Ok(None) };
        let current = self.snapshots.iter().flatten().find(|it| it.snapshot_id == id);
        current.map(Some).ok_or_else(|| format!("the current snapshot {id} is missing"))
    }

    fn statistics_of(&self, snapshot: i64) -> impl Iterator<Item = &str> {
        let all = self.statistics.iter().chain(&self.partition_statistics).flatten();
        all.filter(move |it| it["snapshot-id"] == snapshot)
            .filter_map(|it| it["statistics-path"].as_str())
    }

    fn fields(&self) -> impl Iterator<Item = &Value> {
        let current =
            self.schemas.iter().find(|it| it["schema-id"].as_i64() == self.current_schema_id);
        current.unwrap_or(&self.schema)["fields"].as_array().into_iter().flatten()
    }

    fn columns(&self) -> Vec<(String, ColumnId)> {
        // Files that were imported without field ids are matched by these names.
        let mapping = self.property("schema.name-mapping.default").map(serde_json::from_str);
        let mapping: Vec<Value> = mapping.and_then(Result::ok).unwrap_or_default();
        let column = |field: &Value| {
            let mapped = mapping.iter().filter(|it| it["field-id"] == field["id"]);
            let mapped = mapped.filter_map(|it| it["names"].as_array()).flatten();
            let names = [&field["name"]].into_iter().chain(mapped).filter_map(Value::as_str);
            let id =
                ColumnId { field_id: field["id"].as_i64(), names: names.map(Into::into).collect() };
            Some((field["name"].as_str()?.to_owned(), id))
        };
        self.fields().filter_map(column).collect()
    }

    /// Returns the top-level columns that contain these fields. A dropped field stands for itself.
    fn columns_containing(&self, ids: &BTreeSet<i64>) -> Vec<ColumnId> {
        fn contains(field: &Value, id: i64) -> bool {
            let mut children = field["type"]["fields"].as_array().into_iter().flatten();
            field["id"] == id || children.any(|child| contains(child, id))
        }
        let columns = self.columns();
        let column = |id: &i64| {
            let top = self.fields().find(|it| contains(it, *id)).and_then(|it| it["id"].as_i64());
            let known = columns.iter().find(|(_, column)| column.field_id == top);
            known.map_or(ColumnId { field_id: Some(*id), names: Vec::new() }, |(_, column)| {
                column.clone()
            })
        };
        ids.iter().map(column).collect()
    }
}
