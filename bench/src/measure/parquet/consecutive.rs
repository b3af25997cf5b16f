// SPDX-License-Identifier: Apache-2.0
//! Runs the 22 queries back to back, as in an interactive session: data comes from the store on
//! first access and from Larder afterwards.
//!
//! Each round starts with an empty Larder. The queries run in one DuckDB process with its own
//! remote file cache disabled, so direct access rereads a table for each query. All routes must
//! produce the same results.

use std::fs;

use anyhow::{Result, bail};

use super::{
    Tables,
    cost::{self, Cost},
    dropped::drop_pages,
    duckdb::{self, TableSource},
};
use crate::{
    measure::remote_store::{BUCKET, CacheOptions, MOUNT},
    report::row::{Bound, Row},
};

const WARM_CEILING: f64 = 1.3;
/// Over S3, DuckDB's HTTP client shares the cores with the queries.
const WARM_S3_CEILING: f64 = 1.8;

/// Measures `rounds` rounds. `expected` is the digest of the correct results.
pub(super) fn measure(tables: &Tables<'_>, rounds: usize, expected: &str) -> Result<Vec<Row>> {
    let run = |source: TableSource<'_>| -> Result<Cost> {
        let (cost, digest) = tables.cost(|| duckdb::run(source))?;
        if digest != expected {
            bail!("{}: the query results differ from the expected ones", tables.case);
        }
        Ok(cost)
    };
    let direct = TableSource::S3(BUCKET, &tables.store.direct);
    let files = TableSource::Files(tables.files);
    let mut rows = Rows::new(&format!("{}, all queries in a row", tables.case));
    for round in 0..rounds {
        let home = tables.folder.join(format!("near{round}"));
        let mount = home.join("mount");
        let front =
            CacheOptions { folder: home.clone(), fuse: Some(mount.clone()), memory_group: None };
        let larder = tables.store.start_cache(tables.plan, front)?;
        let through = TableSource::S3(MOUNT, &larder.s3);
        if round % 2 == 0 {
            rows.direct(run(direct)?);
            rows.through(run(through)?);
        } else {
            rows.through(run(through)?);
            rows.direct(run(direct)?);
        }
        rows.warm(run(through)?, run(files)?);
        // Load the files completely, so that the kernel reads them by passthrough.
        larder.load(&format!("/{MOUNT}/"))?;
        rows.mounted(run(TableSource::Files(&mount.join(MOUNT)))?, run(files)?);
        // Dropping the page cache requires root.
        if drop_pages() {
            let [.., seconds] = run(TableSource::Files(&mount.join(MOUNT)))?;
            rows.dropped.larder.push(seconds);
            drop_pages();
            rows.dropped.reference.push(run(files)?[2]);
        }
        drop(larder);
        fs::remove_dir_all(home)?;
    }
    Ok(rows.into())
}

/// The result rows for one scale factor.
struct Rows {
    cold: [Row; 3],
    warm: Row,
    warm_requests: Row,
    mounted: Row,
    dropped: Row,
}

impl Rows {
    fn new(case: &str) -> Self {
        let row = |figure, ceiling: Option<f64>| Row {
            bench: "parquet",
            case: case.to_owned(),
            figure,
            bound: ceiling.map(Bound::AtMost),
            ..Row::default()
        };
        Self {
            cold: cost::rows(case),
            warm: Row {
                goal: Some(Bound::AtMost(WARM_CEILING)),
                ..row("s, warm (reference: local files)", Some(WARM_S3_CEILING))
            },
            // Only revalidations are expected, if a round outlasts the metadata's freshness.
            warm_requests: row("requests to the store, warm", None),
            mounted: row("s, loaded, on the mount (reference: local files)", Some(WARM_CEILING)),
            dropped: row("s, loaded, on the mount, page cache dropped", None),
        }
    }

    fn direct(&mut self, cost: Cost) {
        self.cold.iter_mut().zip(cost).for_each(|(row, value)| row.reference.push(value));
    }

    fn through(&mut self, cost: Cost) {
        self.cold.iter_mut().zip(cost).for_each(|(row, value)| row.larder.push(value));
    }

    fn warm(&mut self, [_, requests, seconds]: Cost, [.., local]: Cost) {
        self.warm.larder.push(seconds);
        self.warm.reference.push(local);
        self.warm_requests.larder.push(requests);
    }

    fn mounted(&mut self, [.., seconds]: Cost, [.., local]: Cost) {
        self.mounted.larder.push(seconds);
        self.mounted.reference.push(local);
    }
}

impl From<Rows> for Vec<Row> {
    fn from(rows: Rows) -> Self {
        let dropped = Some(rows.dropped).filter(|it| !it.larder.is_empty());
        let warm = [rows.warm, rows.warm_requests, rows.mounted];
        rows.cold.into_iter().chain(warm).chain(dropped).collect()
    }
}
