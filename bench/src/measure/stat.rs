// SPDX-License-Identifier: Apache-2.0
//! Measures lookups per second in the metadata store, called directly from one thread.
//!
//! The store is small and stays in the page cache, so this measures the lookup rather than the
//! disk. The second row measures puts, including the final flush to disk.

use std::sync::Arc;

use anyhow::{Result, bail};
use larder_core::{
    Attributes, Clock, FileStatus, Key, MountName, Path, Random, UnixMillis, Version,
};
use larder_meta::{MetaStore, MetaStoreOptions, MetadataEntry, PathState};

use super::plan::{Effort, Plan};
use crate::report::row::{Bound, Row};

/// Minimum lookups per second per core.
const FLOOR: f64 = 100_000.0;
/// Number of files in each generated directory.
const DIRECTORY: u64 = 1000;
/// Number of lookups per round.
const LOOK_UPS: u64 = 300_000;

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let files: u64 = match plan.effort {
        Effort::Quick => 100_000,
        Effort::Full => 1_000_000,
    };
    let clock = Clock::system();
    let folder = plan.scratch_folder()?;
    let row =
        |figure| Row { bench: "stat", case: format!("{files} files"), figure, ..Row::default() };
    let mut puts = row("puts / s");
    let mut stats = Row { bound: Some(Bound::AtLeast(FLOOR)), ..row("stats / s, one thread") };
    let paths: Result<Vec<Path>> = (0..files).map(path).collect();
    let paths = paths?;
    let store = MetaStore::open(MetaStoreOptions::new(folder.path().join("meta")), Arc::default())?;
    let start = clock.elapsed();
    for (number, path) in (0..).zip(&paths) {
        store.put_status(path, metadata_record(number))?;
    }
    store.flush()?;
    puts.larder.push(count(files) / (clock.elapsed() - start).as_secs_f64());
    let random = Random::seeded(11);
    for _ in 0..plan.rounds() {
        let start = clock.elapsed();
        for _ in 0..LOOK_UPS {
            let number = random.below(files);
            let found = store.status(&paths[usize::try_from(number)?])?;
            let length = found.and_then(|known| match known.state {
                PathState::Present(status) => Some(status.length),
                PathState::Absent => None,
            });
            if length != Some(number) {
                bail!("file {number} has the wrong length in the metadata store: {length:?}");
            }
        }
        stats.larder.push(count(LOOK_UPS) / (clock.elapsed() - start).as_secs_f64());
    }
    store.close()?;
    Ok(vec![stats, puts])
}

fn path(number: u64) -> Result<Path> {
    let directory = number / DIRECTORY;
    let name = number % DIRECTORY;
    let key = format!("warehouse/events/day={directory:04}/part-{name:05}.parquet");
    Ok(Path::new(MountName::new("bench")?, Key::new(&key)?))
}

/// Builds a metadata record like one from S3, with a content type.
fn metadata_record(number: u64) -> MetadataEntry {
    let attributes = Attributes {
        content_type: Some("application/octet-stream".into()),
        ..Attributes::default()
    };
    let status = FileStatus {
        length: number,
        version: Version::new(format!("{number:032x}")),
        modified: UnixMillis(1_700_000_000_000 + number.cast_signed()),
        attributes: Some(Box::new(attributes)),
        execute_bits: 0,
    };
    let fact = PathState::Present(status);
    let checked = UnixMillis(1_700_000_000_000);
    MetadataEntry { state: fact, checked_at: checked, is_leaf: true, needs_revalidation: false }
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
