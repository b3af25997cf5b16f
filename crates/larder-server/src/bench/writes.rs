// SPDX-License-Identifier: Apache-2.0
//! Measures writes of temporary files, and removes them.
//!
//! An upload that is abandoned may still arrive after its removal, so each one is awaited. To keep
//! within the time on a slow link, the number of writers starts at one and grows in steps. The
//! files of a step are removed before the next, so a store that denies removals keeps only one.

use std::{mem, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_client::{
    Grant,
    write::{Precondition, WriteRequest},
};
use larder_core::{Attributes, ErrorKind, Key, Path, Random, Result, unblock};
use parking_lot::Mutex;

use super::{
    context::{RunContext, RunOptions},
    measurement::{Measurement, Tally},
    pass::{self, PassBounds, Workload},
};

const FILE_BYTES_MIN: u64 = 256 << 10;
const FILE_BYTES_MAX: u64 = 8 << 20;
/// The factor by which the number of writers grows.
const GROWTH: u32 = 4;
const CONCURRENT_REMOVALS: usize = 64;

/// The last step, and the one before it.
pub(super) struct WriteMeasurements {
    pub(super) last: Measurement,
    pub(super) with_fewer: Option<Measurement>,
}

/// The writes of one step.
struct Writes {
    prefix: Path,
    first_number: usize,
    count: usize,
    content: Bytes,
    /// The files that may exist.
    written: Mutex<Vec<Path>>,
}

pub(super) async fn measure(context: &Arc<RunContext>, prefix: &Path) -> Result<WriteMeasurements> {
    let RunOptions { size_bytes, readers, mut time, .. } = context.options;
    let file_bytes = (size_bytes / (4 * readers as u64)).clamp(FILE_BYTES_MIN, FILE_BYTES_MAX);
    let content = Bytes::from(unblock(move || Random::new().bytes(file_bytes as usize)).await?);
    let files_max = (size_bytes / file_bytes) as usize;
    let mut first_number = 0;
    let mut concurrency = 1;
    let mut is_last = false;
    let mut with_fewer = None;
    loop {
        let writes = Arc::new(Writes {
            prefix: prefix.clone(),
            first_number,
            count: if is_last { files_max - first_number } else { concurrency },
            content: content.clone(),
            written: Mutex::default(),
        });
        let outcome = pass::measure(context, &writes, PassBounds { concurrency, time }).await;
        writes.remove_all(context).await?;
        let last = outcome?;
        time = time.saturating_sub(last.elapsed);
        if is_last || last.elapsed * GROWTH > time {
            return Ok(WriteMeasurements { last, with_fewer });
        }
        first_number += writes.count;
        let concurrency_max = readers.min(files_max - first_number);
        concurrency = concurrency_max.min(concurrency * GROWTH as usize);
        is_last = concurrency * 2 > concurrency_max;
        with_fewer = Some(last);
    }
}

impl Writes {
    async fn remove_all(&self, context: &RunContext) -> Result<()> {
        let grant = Grant::deferred(context.caller.clone());
        let written = mem::take(&mut *self.written.lock());
        let removals = stream::iter(written).map(|path| context.filesystem.remove(&grant, path));
        let outcomes: Vec<_> = removals.buffer_unordered(CONCURRENT_REMOVALS).collect().await;
        let Some(error) = outcomes.into_iter().find_map(Result::err) else { return Ok(()) };
        let prefix = &self.prefix;
        // The client may have left.
        tracing::warn!(%prefix, %error, "failed to remove the temporary files of `larder bench`");
        Err(error.context(format!("failed to remove {prefix}*; remove what is left by hand")))
    }
}

impl Workload for Writes {
    const IS_INTERRUPTIBLE: bool = false;

    fn count(&self) -> usize {
        self.count
    }

    async fn request(&self, context: &RunContext, index: usize, tally: &mut Tally) -> Result<()> {
        let started = context.filesystem.clock().elapsed();
        let key = Key::new(&format!("{}{}", self.prefix.key, self.first_number + index))?;
        let path = Path::new(self.prefix.mount.clone(), key);
        let request = WriteRequest {
            path: path.clone(),
            length: self.content.len() as u64,
            body: stream::iter([Ok(self.content.clone())]).boxed(),
            attributes: Attributes::default(),
            only_if: Some(Precondition::Unique),
            // A bulk write is not cached, and so evicts nothing.
            is_bulk: true,
        };
        let grant = Grant::deferred(context.caller.clone());
        let outcome = context.filesystem.write(&grant, request).await;
        if !outcome.as_ref().is_err_and(|it| it.kind() == ErrorKind::Denied) {
            self.written.lock().push(path.clone());
        }
        tally.bytes += outcome.map_err(|it| it.context(format!("failed to write {path}")))?.length;
        tally.requests += 1;
        tally.latency += context.filesystem.clock().elapsed().saturating_sub(started);
        Ok(())
    }
}
