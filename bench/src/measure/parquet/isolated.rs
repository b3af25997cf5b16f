// SPDX-License-Identifier: Apache-2.0
//! Runs each query with an empty cache, to measure the cost of first access.
//!
//! Before each query, Larder frees all cached pages and metadata of the tables, so it has to fetch
//! everything that DuckDB requests. It keeps its connections and its estimates of the store's
//! latency and bandwidth; DuckDB keeps its connections too. The same query runs directly against
//! the store just before or after, and must produce the same result. The report shows the total
//! over all queries and the worst query for each metric.

use std::ops::RangeInclusive;

use anyhow::{Result, bail};

use super::{
    Tables,
    cost::{self, Cost},
    duckdb::{OwnCache, Session, TableSource},
};
use crate::{
    measure::remote_store::{BUCKET, CacheOptions, MOUNT},
    report::row::{Row, Spread},
};

const QUERIES: RangeInclusive<usize> = 1..=22;

/// Measures `rounds` rounds of all queries.
pub(super) fn measure(tables: &Tables<'_>, rounds: usize, own_cache: OwnCache) -> Result<Vec<Row>> {
    let case = match own_cache {
        OwnCache::Off => format!("{}, each query cold", tables.case),
        OwnCache::On => format!("{}, each query cold, DuckDB's own cache on", tables.case),
    };
    let home = tempfile::tempdir_in(tables.folder)?;
    let front = CacheOptions { folder: home.path().to_owned(), ..CacheOptions::default() };
    let larder = tables.store.start_cache(tables.plan, front)?;
    let mut direct = Session::start(TableSource::S3(BUCKET, &tables.store.direct), own_cache)?;
    let mut through = Session::start(TableSource::S3(MOUNT, &larder.s3), own_cache)?;
    let mut queries: Vec<_> =
        QUERIES.map(|query| cost::rows(&format!("{case}, worst: query {query}"))).collect();
    for round in 0..rounds {
        for (query, rows) in QUERIES.zip(&mut queries) {
            let mut run_direct = || tables.cost(|| direct.run_query(query));
            let mut run_through = || {
                larder.free(&format!("/{MOUNT}/"))?;
                tables.cost(|| through.run_query(query))
            };
            let (theirs, ours) = if round % 2 == 0 {
                (run_direct()?, run_through()?)
            } else {
                let ours = run_through()?;
                (run_direct()?, ours)
            };
            let (their_cost, their_digest) = theirs;
            let (our_cost, our_digest) = ours;
            if their_digest != our_digest {
                bail!("{case}: the result of query {query} differs from the direct run");
            }
            record(rows, our_cost, their_cost);
        }
    }
    let sums = cost::rows(&case).into_iter().enumerate().map(|(figure, row)| {
        let of_queries: Vec<&Row> = queries.iter().map(|rows| &rows[figure]).collect();
        (sum(row, &of_queries), worst(&of_queries))
    });
    let (sums, worst): (Vec<_>, Vec<_>) = sums.unzip();
    Ok(sums.into_iter().chain(worst.into_iter().flatten()).collect())
}

fn record(rows: &mut [Row; 3], ours: Cost, theirs: Cost) {
    for ((row, ours), theirs) in rows.iter_mut().zip(ours).zip(theirs) {
        row.larder.push(ours);
        row.reference.push(theirs);
    }
}

/// Fills `row` with the total cost of all queries in each round.
fn sum(row: Row, queries: &[&Row]) -> Row {
    let add = |values: fn(&Row) -> &Vec<f64>| {
        let rounds = queries.iter().map(|query| values(query).len()).min().unwrap_or(0);
        (0..rounds).map(|round| queries.iter().map(|query| values(query)[round]).sum()).collect()
    };
    Row { larder: add(|query| &query.larder), reference: add(|query| &query.reference), ..row }
}

/// Returns the row of the query with the highest ratio. No bound applies to it.
fn worst(queries: &[&Row]) -> Option<Row> {
    let ratio = |row: &Row| Spread::of(&row.ratios()).map_or(0.0, |spread| spread.median);
    let worst = queries.iter().max_by(|one, other| ratio(one).total_cmp(&ratio(other)))?;
    Some(Row { bound: None, ..(*worst).clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_queries_are_summed_by_round_and_the_worst_is_named() {
        let query = |case: &str, larder: [f64; 2], reference: [f64; 2]| Row {
            case: case.to_owned(),
            larder: larder.into(),
            reference: reference.into(),
            ..Row::default()
        };
        let large = query("1", [100.0, 90.0], [100.0, 100.0]);
        let small = query("2", [3.0, 3.0], [2.0, 2.0]);
        let all = [&large, &small];
        let sum = sum(Row::default(), &all);
        assert_eq!((sum.larder, sum.reference), (vec![103.0, 93.0], vec![102.0, 102.0]));
        assert_eq!(worst(&all).expect("there are two").case, "2");
    }
}
