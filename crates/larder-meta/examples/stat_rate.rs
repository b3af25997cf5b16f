// SPDX-License-Identifier: Apache-2.0
//! Measures how many metadata entries per second one thread can read, decode, put and list, to
//! check the target of 100,000 per second per core. Rates are also given per second of CPU time,
//! which machine load does not affect. Run with `cargo run --release -p larder-meta --example
//! stat_rate [COUNT] [DIRECTORY]`. An explicitly given directory is not deleted afterwards.

use std::{path::PathBuf, sync::Arc};

use larder_core::{
    Attributes, Clock, FileStatus, Key, MountName, Path, Random, Result, UnixMillis, Version,
};
use larder_meta::{MetaStore, MetaStoreOptions, MetadataEntry, PathState};

const READS: u64 = 1_000_000;
const FILES_PER_DIRECTORY: u64 = 1_000;

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let count = arguments.next().and_then(|text| text.parse().ok()).unwrap_or(1_000_000);
    let scratch = tempfile::tempdir().map_err(|error| {
        larder_core::Error::unavailable("failed to create a temporary directory").with_source(error)
    })?;
    let directory = arguments.next().map_or_else(|| scratch.path().to_owned(), PathBuf::from);
    let store = MetaStore::open(MetaStoreOptions::new(directory), Arc::default())?;
    let clock = Clock::system();
    let mount = MountName::new("lake")?;
    let path = |number| Ok(Path::new(mount.clone(), Key::new(&name(number))?));

    report(&clock, "put and flush", count, || {
        for number in 0..count {
            store.put_status(&path(number)?, entry(number))?;
        }
        store.flush()
    })?;
    let random = Random::seeded(7);
    let picked: Vec<Path> = (0..READS).map(|_| path(random.below(count))).collect::<Result<_>>()?;
    report(&clock, "stat, random", READS, || {
        picked.iter().try_for_each(|path| {
            store.status(path).map(|known| assert!(known.is_some(), "every path was inserted"))
        })
    })?;
    report(&clock, "stat, random, with pending writes", READS, || {
        picked.iter().enumerate().try_for_each(|(number, path)| {
            if number % 100 == 0 {
                store.put_status(path, entry(1))?;
            }
            store.status(path).map(|known| assert!(known.is_some(), "every path was inserted"))
        })
    })?;
    report(&clock, "list, 1,000 per page", count, || {
        let mut after: Option<Key> = None;
        loop {
            let page = store.statuses(&mount, "", after.as_ref(), 1_000)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(last.clone());
        }
    })?;
    store.close()
}

fn name(number: u64) -> String {
    let directory = number / FILES_PER_DIRECTORY;
    format!("warehouse/table/part={directory:06}/part-{number:010}.snappy.parquet")
}

fn entry(number: u64) -> MetadataEntry {
    let attributes = Attributes {
        content_type: Some("application/octet-stream".to_owned()),
        ..Attributes::default()
    };
    let fact = PathState::Present(FileStatus {
        length: number,
        version: Version::new(format!("{number:032x}")),
        modified: UnixMillis(number.cast_signed()),
        attributes: Some(Box::new(attributes)),
        execute_bits: 0,
    });
    let checked = UnixMillis(number.cast_signed());
    MetadataEntry { state: fact, checked_at: checked, is_leaf: true, needs_revalidation: false }
}

fn report(clock: &Clock, what: &str, count: u64, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let start = clock.elapsed();
    let cpu_start = cpu_seconds();
    work()?;
    let seconds = (clock.elapsed() - start).as_secs_f64();
    let rate = count as f64 / seconds;
    let cpu = count as f64 / (cpu_seconds() - cpu_start);
    println!("{what}: {rate:.0} per second, {cpu:.0} per second of this thread's CPU");
    Ok(())
}

/// Returns this thread's CPU time in seconds, or NaN if the kernel does not report it.
fn cpu_seconds() -> f64 {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanoseconds = statistics.split(' ').next().and_then(|text| text.parse::<f64>().ok());
    nanoseconds.unwrap_or(f64::NAN) / 1e9
}
