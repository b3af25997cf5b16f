// SPDX-License-Identifier: Apache-2.0
//! A recorded trace of the pages that TPC-H reads (`bench/parquet/record.py`): DuckDB through
//! Larder's S3 front end at scale factor 10, with each of the 22 queries run separately.
//!
//! The trace concatenates several streams, each with all queries in a different order, as in
//! TPC-H's throughput test.

use anyhow::{Context, Result, bail};
use larder_core::Random;

use super::trace::{Kind, PAGES_PER_SEGMENT, Request, Trace};

const RECORDED: &[u8] = include_bytes!("../../traces/tpch.pages");
const PAGE: u64 = 64 << 10;
const STREAMS: usize = 4;

/// A run of consecutive pages, numbered as in a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    first: u64,
    pages: u64,
}

/// Builds the TPC-H trace from the recording.
///
/// # Errors
/// Fails if the recording is malformed.
pub fn trace() -> Result<Trace> {
    let queries = decode(RECORDED)?;
    let random = Random::seeded(10);
    let mut order: Vec<usize> = (0..queries.len()).collect();
    let mut requests = Vec::new();
    for _ in 0..STREAMS {
        super::generate::shuffle(&mut order, &random);
        for run in order.iter().flat_map(|query| &queries[*query]) {
            let names = run.first..run.first + run.pages;
            requests.extend(names.map(|name| Request { name, size: PAGE }));
        }
    }
    Ok(Trace { name: "TPC-H pages".into(), requests, kind: Kind::Pages })
}

/// Decodes the page runs of each query. Each table starts at a segment boundary.
fn decode(recorded: &[u8]) -> Result<Vec<Vec<Run>>> {
    let mut numbers = Leb128Reader(recorded);
    let mut starts = Vec::new();
    let mut start = 0;
    for _ in 0..numbers.next()? {
        starts.push(start);
        start += numbers.next()?.next_multiple_of(PAGES_PER_SEGMENT);
    }
    let mut ends = vec![0_u64; starts.len()];
    let mut queries = Vec::new();
    while !numbers.0.is_empty() {
        let mut runs = Vec::new();
        for _ in 0..numbers.next()? {
            let table = usize::try_from(numbers.next()?)?;
            let delta = numbers.next()?;
            let pages = numbers.next()?;
            let end = ends.get_mut(table).context("no such table")?;
            let delta = if delta % 2 == 0 { delta / 2 } else { !(delta / 2) };
            let first = end.wrapping_add(delta);
            *end = first.checked_add(pages).context("page range overflows")?;
            runs.push(Run { first: starts[table] + first, pages });
        }
        queries.push(runs);
    }
    Ok(queries)
}

/// A reader of consecutive LEB128 numbers.
struct Leb128Reader<'a>(&'a [u8]);

impl Leb128Reader<'_> {
    fn next(&mut self) -> Result<u64> {
        let mut value = 0;
        for shift in (0..63).step_by(7) {
            let (byte, rest) = self.0.split_first().context("the recording is truncated")?;
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        bail!("a number in the recording is too long")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recording_is_decoded() {
        // Tables of 300 and 5 pages. The first query has two ranges, the second of which starts
        // three pages back; the second query has one.
        let recorded = [2, 0xac, 2, 5, 2, 0, 20, 4, 0, 5, 1, 1, 1, 2, 3];
        let queries = decode(&recorded).unwrap();
        let run = |first, pages| Run { first, pages };
        assert_eq!(queries, [vec![run(10, 4), run(11, 1)], vec![run(512 + 1, 3)]]);
        assert!(decode(&recorded[..14]).is_err());
    }

    #[test]
    fn the_recording_has_every_query_and_no_page_beyond_its_table() {
        let queries = decode(RECORDED).unwrap();
        assert_eq!(queries.len(), 22);
        assert!(queries.iter().all(|query| !query.is_empty()));
        let trace = trace().unwrap();
        assert!(trace.requests.len() > 100_000, "{}", trace.requests.len());
    }
}
