// SPDX-License-Identifier: Apache-2.0
//! How much a run may add to the cache without causing an eviction.

use std::time::Duration;

use larder_client::{
    dataset::RoomRequest,
    message::{DiskReport, DiskState},
};
use larder_core::Result;
use larder_overview::{StatsRecorder, Viewer};

use super::{context::RunContext, sample::SampleBounds};

/// A run takes one part in this many of the free space. The rest allows for uneven placement, the
/// overhead of small files, and other readers.
const FREE_SPACE_DIVISOR: u64 = 2;
/// With less room than this, the cache counts as full.
const BYTES_MIN: u64 = 1 << 20;

/// The space for a run's data.
pub(super) struct CacheRoom {
    pub(super) bounds: SampleBounds,
    /// Why there is no more, and the remedy.
    pub(super) shortage: String,
}

impl CacheRoom {
    /// Returns the room on the fullest node, since any node may own all of a sample, or less if a
    /// rule may apply to the path.
    pub(super) async fn find(context: &RunContext, observer: &StatsRecorder) -> Result<Self> {
        let path = &context.options.path;
        let is_shared = context.filesystem.mount(&path.mount)?.is_shared;
        let request =
            RoomRequest { path, key: None, pins: false, is_everywhere: false, zone: None };
        if context.filesystem.admin().room(request).is_none() {
            let shortage = "a rule keeps files there out of the cache; see `larder rules`".into();
            return Ok(Self { bounds: SampleBounds::of_bytes(0), shortage });
        }
        let viewer = Viewer::of(&context.caller);
        let overview =
            observer.overview(Duration::from_secs(60), None, Vec::new(), &viewer).await?;
        let nodes = overview.disks_by_node().take(if is_shared { usize::MAX } else { 1 });
        let free = nodes.filter_map(free_bytes).min().unwrap_or(0);
        let mut bounds = SampleBounds::of_bytes(free / FREE_SPACE_DIVISOR);
        let mut tightest = "the cache".to_owned();
        for rule in overview.rules.iter().filter(|it| may_overlap(&it.path, &path.to_string())) {
            let room = |quota: Option<u64>, used| {
                quota.map_or(u64::MAX, |it| it.saturating_sub(used) / FREE_SPACE_DIVISOR)
            };
            let within_quota = bounds.min(SampleBounds {
                bytes: room(rule.quota_bytes, rule.resident_bytes),
                files: room(rule.quota_files, rule.resident_files),
            });
            if within_quota != bounds {
                bounds = within_quota;
                tightest = format!("the quota of {}", rule.path);
            }
        }
        if bounds.bytes < BYTES_MIN {
            bounds.bytes = 0;
        }
        let shortage = format!(
            "{tightest} is full, so a cold read would evict data; make room with `larder free`"
        );
        Ok(Self { bounds, shortage })
    }
}

/// Returns a node's free space, as if each of its disks were as full as the fullest. Returns `None`
/// if it caches nothing, or has not reported.
fn free_bytes(disks: &[DiskReport]) -> Option<u64> {
    let serving = disks.iter().filter(|it| {
        matches!(it.state, DiskState::Serving | DiskState::Comparing | DiskState::Full)
    });
    let free = serving.clone().map(|it| it.limit_bytes.saturating_sub(it.resident_bytes));
    Some(free.min()?.saturating_mul(serving.count() as u64))
}

/// Returns whether a rule's path, which may have wildcards, can match a file at or below `path`.
fn may_overlap(rule: &str, path: &str) -> bool {
    let literal = rule.split('*').next().unwrap_or(rule);
    path.starts_with(literal) || literal.starts_with(path)
}
