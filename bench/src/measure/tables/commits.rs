// SPDX-License-Identifier: Apache-2.0
//! Counts the queries through Larder that miss a commit made directly at the store, while the
//! mount's freshness has not expired.

use anyhow::Result;

use super::{Site, row, table::Table};
use crate::report::row::{Bound, Row};

pub(super) fn measure(site: &Site<'_>, table: &Table) -> Result<Row> {
    let home = site.plan.scratch_folder()?;
    let larder = site.start_node(home.path(), "freshness = \"1d\"")?;
    larder.load_with(&table.path, &["--table"])?;
    let commits = 2 * site.plan.rounds();
    let stale = table.follow(commits, &site.minio.s3, &larder.s3)?;
    let case = format!("{}, {commits} commits at the store", table.name);
    Ok(Row { larder: vec![stale], bound: Some(Bound::Always(0.0)), ..row(case, "stale queries") })
}
