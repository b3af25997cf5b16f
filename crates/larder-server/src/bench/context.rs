// SPDX-License-Identifier: Apache-2.0
//! The validated options of a run, and what it works with.

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use larder_client::{Caller, Filesystem};
use larder_control::BenchBody;
use larder_core::{Error, Path, Result};
use tokio_util::sync::CancellationToken;

use crate::machine::cores;

const TIME_MS: RangeInclusive<u64> = 100..=600_000;
const SIZE_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;
const READERS_MAX: usize = 4_096;
/// Filling 100 Gbit/s takes about 170 connections to Amazon S3, and such machines have 32 cores or
/// more.
const DEFAULT_READERS_PER_CORE: usize = 8;
const DEFAULT_READERS_MIN: usize = 64;

/// What all tasks of a run share.
pub(super) struct RunContext {
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) caller: Caller,
    pub(super) options: RunOptions,
    /// Cancelled when the client disconnects.
    pub(super) cancelled: CancellationToken,
}

/// A valid [`BenchBody`].
pub(super) struct RunOptions {
    pub(super) path: Path,
    pub(super) time: Duration,
    pub(super) size_bytes: u64,
    pub(super) readers: usize,
    pub(super) writes: bool,
    pub(super) is_dry_run: bool,
}

impl RunOptions {
    pub(super) fn parse(body: &BenchBody, filesystem: &Filesystem) -> Result<Self> {
        let default = (cores() * DEFAULT_READERS_PER_CORE).clamp(DEFAULT_READERS_MIN, READERS_MAX);
        let readers = body.readers.map_or(default, |it| it as usize);
        if !(1..=READERS_MAX).contains(&readers) {
            let message = format!("--readers is out of range; use 1 to {READERS_MAX}");
            return Err(Error::invalid(message));
        }
        if !TIME_MS.contains(&body.time_ms) {
            return Err(Error::invalid("--time is out of range; use 100ms to 10m"));
        }
        if !SIZE_BYTES.contains(&body.size_bytes) {
            return Err(Error::invalid("--size is out of range; use 1MiB to 1TiB"));
        }
        Ok(Self {
            path: filesystem.resolve(&body.path)?,
            time: Duration::from_millis(body.time_ms),
            size_bytes: body.size_bytes,
            readers,
            writes: body.write,
            is_dry_run: body.dry_run,
        })
    }
}
