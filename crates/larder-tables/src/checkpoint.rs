// SPDX-License-Identifier: Apache-2.0
//! Reads some columns of a Parquet checkpoint as JSON. The rest of the file, mostly statistics, is
//! not read.

use std::{
    io::{self, BufReader, Read},
    sync::Arc,
};

use bytes::Bytes;
use larder_client::{FileHandle, Filesystem};
use larder_core::{Path, Result};
use parquet::{
    errors::ParquetError,
    file::reader::{ChunkReader, FileReader, Length, SerializedFileReader},
    record::{Field, Row},
    schema::types::Type,
};
use serde_json::Value;

use crate::reader::{FILE_BYTES_MAX, TableReader, explain_missing, unblock};

/// Top-level structs, each with the fields to read.
type Columns = [(&'static str, &'static [&'static str])];

/// Reads `columns`, and converts each row that has one of them with `parse`.
pub(crate) async fn read_rows<T: Send + 'static>(
    reader: &TableReader,
    path: &Path,
    columns: &'static Columns,
    parse: fn(Value) -> Result<T, String>,
) -> Result<Vec<T>> {
    let TableReader { filesystem, caller } = reader;
    // Queries need the whole file, and a failing store must not look like a corrupt file below.
    filesystem.load_current(caller, path.clone()).await.map_err(|it| explain_missing(path, it))?;
    let handle = Arc::new(filesystem.open(caller, path).await?);
    let file = CachedFile { filesystem: Arc::clone(filesystem), handle, position: 0 };
    unblock(path, move || {
        let text = |error: ParquetError| error.to_string();
        let file = SerializedFileReader::new(file).map_err(text)?;
        let projection =
            project(file.metadata().file_metadata().schema(), columns).map_err(text)?;
        let mut rows = Vec::new();
        for row in file.get_row_iter(Some(projection)).map_err(text)? {
            let row = row.map_err(text)?;
            if row.get_column_iter().any(|(_, field)| *field != Field::Null) {
                rows.push(parse(row_to_json(&row))?);
                crate::check_count(rows.len()).map_err(|error| error.to_string())?;
            }
        }
        Ok(rows)
    })
    .await
}

fn project(schema: &Type, columns: &Columns) -> Result<Type, ParquetError> {
    let mut groups = Vec::new();
    for group in schema.get_fields().iter().filter(|it| it.is_group()) {
        let Some((name, wanted)) = columns.iter().find(|(name, _)| *name == group.name()) else {
            continue;
        };
        let fields = group.get_fields().iter().filter(|field| wanted.contains(&field.name()));
        let group =
            Type::group_type_builder(name).with_repetition(group.get_basic_info().repetition());
        groups.push(Arc::new(group.with_fields(fields.cloned().collect()).build()?));
    }
    Type::group_type_builder(schema.name()).with_fields(groups).build()
}

fn row_to_json(row: &Row) -> Value {
    row.get_column_iter().map(|(name, field)| (name.clone(), to_json(field))).collect()
}

fn to_json(field: &Field) -> Value {
    match field {
        Field::Int(number) => (*number).into(),
        Field::Long(number) => (*number).into(),
        Field::Str(text) => text.as_str().into(),
        Field::Bytes(bytes) => String::from_utf8_lossy(bytes.data()).into(),
        Field::Group(row) => row_to_json(row),
        Field::ListInternal(list) => list.elements().iter().map(to_json).collect(),
        Field::MapInternal(map) => {
            let entry = |(key, value): &(Field, Field)| {
                Some((to_json(key).as_str()?.to_owned(), to_json(value)))
            };
            map.entries().iter().filter_map(entry).collect()
        }
        _ => Value::Null,
    }
}

/// A blocking reader of an open file.
#[derive(Clone)]
struct CachedFile {
    filesystem: Arc<Filesystem>,
    handle: Arc<FileHandle>,
    position: u64,
}

impl Read for CachedFile {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count =
            self.filesystem.read_at(&self.handle, self.position, into).map_err(io::Error::other)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Length for CachedFile {
    fn len(&self) -> u64 {
        self.handle.status().length
    }
}

impl ChunkReader for CachedFile {
    type T = BufReader<Self>;

    fn get_read(&self, start: u64) -> Result<Self::T, ParquetError> {
        Ok(BufReader::new(Self { position: start, ..self.clone() }))
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        if length as u64 > self.len().saturating_sub(start).min(FILE_BYTES_MAX) {
            return Err(ParquetError::EOF("a page or the footer is too long".into()));
        }
        let mut bytes = vec![0; length];
        self.get_read(start)?.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}
