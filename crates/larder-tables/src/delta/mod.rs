// SPDX-License-Identifier: Apache-2.0
//! Resolves a version of a Delta table. `segment` selects the last checkpoint and the commits after
//! it, and `replay` applies their `action`s in order.

mod action;
mod replay;
mod segment;

use futures::{StreamExt, TryStreamExt, stream};
use larder_client::table::TableFile;
use larder_core::{Path, Result, table_layout::DELTA_LOG};
use serde::Deserialize;

use crate::{
    Snapshot, SnapshotRef, checkpoint,
    locations::Locations,
    reader::{CONCURRENT_FILES, TableReader, child},
};
use action::{Action, CHECKPOINT_COLUMNS};
use replay::TableState;
use segment::LogSegment;

/// Resolves a version of the table in `directory`, if that has a Delta log.
pub(crate) async fn find(
    reader: &TableReader,
    directory: &Path,
    wanted: &SnapshotRef,
) -> Result<Option<Snapshot>> {
    let log = child(directory, &format!("{DELTA_LOG}/"))?;
    let Some(segment) = LogSegment::find(reader, &log, wanted.delta_version).await? else {
        return Ok(None);
    };
    let LogSegment { version, checkpoint, commits, others } = segment;
    let mut state = TableState::default();
    replay(reader, &checkpoint, &mut state).await?;
    // A sidecar is named by its URI or its file name, and is always in this directory.
    let sidecar =
        |uri: String| child(&log, &format!("_sidecars/{}", uri.rsplit('/').next().unwrap_or(&uri)));
    let sidecars: Vec<Path> = state.take_sidecars().map(sidecar).collect::<Result<_>>()?;
    replay(reader, &sidecars, &mut state).await?;
    replay(reader, &commits, &mut state).await?;
    state.check_features().map_err(|error| error.context(directory))?;
    let schema = state.schema().map_err(|why| crate::corrupt(&log, why))?;
    let locations = Locations::new(reader.filesystem.mounts(), directory, None);
    let (parquet_files, mut whole_files) = state.into_files(&locations)?;
    let log_files = [checkpoint, sidecars, commits, others].into_iter().flatten();
    whole_files.extend(log_files.map(|path| TableFile { path, length: 0 }));
    Ok(Some(Snapshot {
        directory: directory.clone(),
        reference: SnapshotRef { path: directory.clone(), delta_version: Some(version), ..*wanted },
        description: format!("Delta version {version}"),
        is_guess: false,
        whole_files,
        parquet_files,
        skipped_files: 0,
        schema,
    }))
}

async fn replay(reader: &TableReader, files: &[Path], state: &mut TableState) -> Result<()> {
    let read = |path: Path| async move { read_actions(reader, &path).await };
    let mut files = stream::iter(files.to_vec()).map(read).buffered(CONCURRENT_FILES);
    while let Some(actions) = files.try_next().await? {
        state.apply(actions)?;
    }
    Ok(())
}

async fn read_actions(reader: &TableReader, path: &Path) -> Result<Vec<Action>> {
    if path.key.as_str().ends_with(".json") {
        let parse = |text: &[u8]| {
            let actions = serde_json::Deserializer::from_slice(text).into_iter();
            actions.collect::<Result<_, _>>().map_err(|error| error.to_string())
        };
        return reader.parse(path, parse).await;
    }
    let parse =
        |row| Action::deserialize(row).map_err(|error: serde_json::Error| error.to_string());
    checkpoint::read_rows(reader, path, &CHECKPOINT_COLUMNS, parse).await
}
