// SPDX-License-Identifier: Apache-2.0
//! Status reports for cache directories.

use larder_core::UnixMillis;
use larder_pages::{DiskUsage, DrainState, PageStore, ScrubProgress};
use larder_protocol::wire::message::{DiskReport, DiskState, ScrubReport};

/// Prefetched data may take the cache's capacity divided by this. That fits in the admission
/// window, so a full cache does not evict it before it is read.
pub(crate) const UNREAD_DIVISOR: u64 = 200;

pub(crate) fn report(disk: &DiskUsage, now: UnixMillis) -> DiskReport {
    DiskReport {
        directory: disk.path.display().to_string(),
        capacity_bytes: disk.capacity.0,
        resident_bytes: disk.resident.0,
        limit_bytes: disk.limit.0,
        state: state(disk),
        fault: disk.fault.clone(),
        scrub: disk.scrub_progress.map(|scrubbed| scrub(scrubbed, now)),
    }
}

/// Returns the total capacity in bytes of all directories in service.
pub(crate) fn capacity(pages: &PageStore) -> u64 {
    let usage = pages.usage();
    usage.iter().filter(|disk| is_in_service(disk)).map(|disk| disk.capacity.0).sum()
}

/// Returns how many bytes one reader may fetch ahead, so that the cache keeps them until they are
/// read: a quarter of its free space, or what the eviction policy takes in without a contest.
pub(crate) fn room_for_unread(pages: &PageStore) -> u64 {
    let room = |disk: &DiskUsage| {
        (disk.limit.0.saturating_sub(disk.resident.0) / 4).max(disk.limit.0 / UNREAD_DIVISOR)
    };
    pages.usage().iter().filter(|disk| is_in_service(disk)).map(room).sum()
}

fn scrub(scrubbed: ScrubProgress, now: UnixMillis) -> ScrubReport {
    ScrubReport {
        done_percent: (u32::from(scrubbed.shares_done) * 100 / 256) as u8,
        last_pass_age_s: scrubbed.last_pass.map(|passed| now.since(passed).as_secs()),
        rotten_pages: scrubbed.corrupt_pages,
    }
}

/// Returns the oldest last-scrub time among the cache directories in service, or `None` if any of
/// them has never completed a scrub.
pub(crate) fn scrub_passed(disks: &[DiskUsage]) -> Option<UnixMillis> {
    let counted = disks.iter().filter(|disk| is_in_service(disk));
    let passed = counted.map(|disk| disk.scrub_progress.and_then(|scrubbed| scrubbed.last_pass));
    passed.min().flatten()
}

/// Returns whether a directory is in service: neither drained nor on a failed disk.
pub(crate) fn is_in_service(disk: &DiskUsage) -> bool {
    disk.fault.is_none() && disk.drain_state != DrainState::Drained
}

fn state(disk: &DiskUsage) -> DiskState {
    match disk.drain_state {
        DrainState::Drained => DiskState::Drained,
        _ if disk.fault.is_some() => DiskState::Faulty,
        DrainState::Draining => DiskState::Draining,
        DrainState::Serving if disk.reconciling => DiskState::Comparing,
        DrainState::Serving if disk.limit < disk.capacity => DiskState::Full,
        DrainState::Serving => DiskState::Serving,
    }
}
