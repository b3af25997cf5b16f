// SPDX-License-Identifier: Apache-2.0
//! Measures the rows of a plan, one after the other.

use std::{sync::Arc, time::Duration};

use larder_control::{BenchMode, BenchRow};
use larder_core::{ByteSize, Result, TaskKind, background::task_counts};

use super::{
    context::RunContext,
    limit::{self, RateLimits},
    measurement::Measurement,
    pass::{self, PassBounds},
    plan::{COMPARISON_DIVISOR, CachePlan, Plan},
    reads::{ReadMethod, Reads},
    sample::{Chunk, total_bytes},
    writes,
};

/// A shorter comparison would compete with the responses that the direct row has abandoned.
const COMPARISON_TIME_MIN: Duration = Duration::from_secs(2);
/// The longest wait for the cold row's pages to reach the disk. A busy node always has some queued.
const FILL_WAIT_MAX: Duration = Duration::from_secs(5);
const FILL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Passes each row to `report` as soon as it is measured.
pub(super) async fn measure(
    context: &Arc<RunContext>,
    plan: Plan,
    limits: RateLimits,
    report: &impl Fn(BenchRow),
) -> Result<()> {
    let direct = full_pass(context, &Reads::new(ReadMethod::Direct, plan.direct)).await?;
    let with_fewer = compare(context, &direct, plan.comparison).await?;
    let direct_limit = limit::of_direct(&direct, with_fewer.as_ref(), limits);
    report(direct.row(BenchMode::Direct, direct_limit.clone()));
    match plan.through_cache {
        CachePlan::Uncached(chunks) => {
            let reads = Reads::new(ReadMethod::Cold, chunks);
            let cold = full_pass(context, &reads).await?;
            let limit = limit::of_cold(&cold, &direct, &direct_limit, limits);
            wait_for_fills(context).await;
            let loads = Reads::new(ReadMethod::Load, reads.covered());
            let refetched = full_pass(context, &loads).await?.tally.bytes;
            let note = note_on_refetch(refetched, total_bytes(&loads.covered()));
            report(BenchRow { note, ..cold.row(BenchMode::Cold, limit) });
            report(warm_row(context, loads.covered()).await?);
        }
        // The first read of prefetched data counts as a miss, unless the data has been loaded.
        CachePlan::Cached(chunks) | CachePlan::PartlyCached(chunks) => {
            let loads = Reads::new(ReadMethod::Load, chunks);
            full_pass(context, &loads).await?;
            report(warm_row(context, loads.covered()).await?);
        }
        CachePlan::Nothing => {}
    }
    if let Some(prefix) = &plan.write_prefix {
        let steps = writes::measure(context, prefix).await?;
        let limits = RateLimits { read_bytes_per_s: None, ..limits };
        let limit = limit::of_direct(&steps.last, steps.with_fewer.as_ref(), limits);
        report(steps.last.row(BenchMode::Write, limit));
    }
    Ok(())
}

async fn full_pass(context: &Arc<RunContext>, reads: &Arc<Reads>) -> Result<Measurement> {
    let bounds = PassBounds { concurrency: context.options.readers, time: context.options.time };
    pass::measure(context, reads, bounds).await
}

/// Reads with a fraction of the connections that `direct` had, to see whether their number matters.
async fn compare(
    context: &Arc<RunContext>,
    direct: &Measurement,
    chunks: Vec<Chunk>,
) -> Result<Option<Measurement>> {
    let connections = direct.connections().round() as usize;
    if connections < 2 {
        return Ok(None);
    }
    let time = context.options.time;
    let bounds = PassBounds {
        concurrency: connections.div_ceil(COMPARISON_DIVISOR),
        time: (time / COMPARISON_DIVISOR as u32).max(time.min(COMPARISON_TIME_MIN)),
    };
    pass::measure(context, &Reads::new(ReadMethod::Direct, chunks), bounds).await.map(Some)
}

async fn wait_for_fills(context: &RunContext) {
    let clock = context.filesystem.clock();
    let drained = async {
        while task_counts().iter().any(|it| it.kind == TaskKind::CacheFill && it.busy > 0) {
            clock.sleep(FILL_POLL_INTERVAL).await;
        }
    };
    clock.timeout(FILL_WAIT_MAX, drained).await;
}

/// Reports that more than a tenth of the cold row's data had to be fetched again.
fn note_on_refetch(refetched_bytes: u64, loaded_bytes: u64) -> Option<String> {
    (refetched_bytes > loaded_bytes / 10).then(|| {
        format!(
            "The cache disks did not keep up, and {} was not cached. Add disks, or use `larder \
             load`, which waits for them.",
            ByteSize(refetched_bytes)
        )
    })
}

async fn warm_row(context: &Arc<RunContext>, chunks: Vec<Chunk>) -> Result<BenchRow> {
    let reads = Reads::new(ReadMethod::Warm, chunks);
    let warm = full_pass(context, &reads).await?;
    let limit = if reads.has_missed() { limit::of_warm_miss() } else { limit::of_warm(&warm) };
    Ok(warm.row(BenchMode::Warm, limit))
}
