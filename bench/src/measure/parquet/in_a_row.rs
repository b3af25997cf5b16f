// SPDX-License-Identifier: Apache-2.0
//! The 22 queries in a row, as somebody asks them who works with the tables: bytes come from the
//! store at their first touch, and from Larder ever after.
//!
//! Each round has a Larder that has seen nothing. The queries run in one process of DuckDB, whose
//! own cache of remote files is off, so that going direct reads a table again for each query. All
//! ways must give the same answers.

use std::fs;

use anyhow::{Result, bail};

use super::{
    Tables,
    cost::{self, Cost},
    duckdb::{self, Way},
};
use crate::{
    measure::scene::{BUCKET, Front, MOUNT},
    report::row::{Bound, Row},
};

const WARM_CEILING: f64 = 1.3;

/// Measures so many rounds; `expected` is what the queries answer.
pub(super) fn measure(tables: &Tables<'_>, rounds: usize, expected: &str) -> Result<Vec<Row>> {
    let ask = |way: Way<'_>| -> Result<Cost> {
        let (cost, digest) = tables.cost(|| duckdb::run(way))?;
        if digest != expected {
            bail!("{}: the queries gave other answers than before", tables.case);
        }
        Ok(cost)
    };
    let (direct, files) = (Way::S3(BUCKET, &tables.store.direct), Way::Files(tables.files));
    let mut rows = Rows::new(&format!("{}, all queries in a row", tables.case));
    for round in 0..rounds {
        let home = tables.folder.join(format!("near{round}"));
        let mount = home.join("mount");
        let front = Front { folder: home.clone(), fuse: Some(mount.clone()), memory_group: None };
        let larder = tables.store.front(tables.plan, front)?;
        let through = Way::S3(MOUNT, &larder.s3);
        if round % 2 == 0 {
            rows.direct(ask(direct)?);
            rows.through(ask(through)?);
        } else {
            rows.through(ask(through)?);
            rows.direct(ask(direct)?);
        }
        rows.warm(ask(through)?, ask(files)?);
        // Whole files are the kernel's to read.
        larder.load(&format!("/{MOUNT}/"))?;
        rows.mounted(ask(Way::Files(&mount.join(MOUNT)))?, ask(files)?);
        // Only root can make the kernel forget.
        if drop_pages() {
            let [.., seconds] = ask(Way::Files(&mount.join(MOUNT)))?;
            rows.dropped.larder.push(seconds);
            drop_pages();
            rows.dropped.reference.push(ask(files)?[2]);
        }
        drop(larder);
        fs::remove_dir_all(home)?;
    }
    Ok(rows.into())
}

fn drop_pages() -> bool {
    rustix::fs::sync();
    fs::write("/proc/sys/vm/drop_caches", "3\n").is_ok()
}

/// The figures of one scale.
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
            warm: row("s, warm (reference: local files)", Some(WARM_CEILING)),
            // None but revalidations, where the rounds take longer than a status is fresh.
            warm_requests: row("requests to the store, warm", None),
            mounted: row("s, loaded, on the mount (reference: local files)", Some(WARM_CEILING)),
            dropped: row("s, the same with the kernel's pages dropped", None),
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
