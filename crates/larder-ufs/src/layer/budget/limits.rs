// SPDX-License-Identifier: Apache-2.0
//! The request limits and byte rate limits of a store. This module does no I/O.

use std::time::Duration;

use larder_core::TokenBucket;

use super::{
    admission::AdmissionLimits,
    allowance::{ActivePeerCount, MountRateLimiter, rate_limit},
    queue::{AdmissionGate, Readiness},
};
use crate::priority::Urgency;

/// Body bytes are admitted in slices of this size. The amount charged to the rate limit is
/// corrected once the actual chunk size is known.
pub(super) const SLICE: u64 = 64 << 10;

/// One in this many permits is reserved for foreground requests, so that bulk traffic cannot block
/// readers.
const RESERVED_DIVISOR: u32 = 8;

/// The configured request limits of each mount of one store.
#[derive(Debug, Default)]
pub(super) struct RequestLimits {
    mounts: Vec<MountRequestLimits>,
}

#[derive(Debug)]
struct MountRequestLimits {
    bucket: Option<MountRateLimiter>,
    permits: u32,
    held: [u32; 2],
}

/// The concurrency slot held by an admitted request.
#[derive(Debug)]
pub(super) struct RequestSlot {
    mount: usize,
    urgency: Urgency,
}

impl RequestLimits {
    pub(super) fn add_mount(
        &mut self,
        permits: u32,
        per_second: Option<u32>,
        active_peers: ActivePeerCount,
        now: Duration,
    ) {
        let bucket = per_second.map(|rate| {
            let bucket = TokenBucket::new(rate_limit(f64::from(rate), 1.0), now);
            MountRateLimiter::new(bucket, active_peers)
        });
        self.mounts.push(MountRequestLimits { bucket, permits, held: [0; 2] });
    }

    /// Returns whether at least half of a mount's permits would remain free after `more` requests.
    pub(super) fn is_half_free_with(&self, more: u32, mount: usize) -> bool {
        self.mounts[mount].is_half_free_with(more)
    }
}

impl MountRequestLimits {
    fn rate(&self) -> f64 {
        self.bucket.as_ref().map_or(f64::INFINITY, MountRateLimiter::rate)
    }

    fn is_half_free_with(&self, more: u32) -> bool {
        self.held.iter().sum::<u32>().saturating_add(more) <= self.permits / 2
    }

    fn has_permit(&self, urgency: Urgency) -> bool {
        let for_bulk = (self.permits - self.permits.div_ceil(RESERVED_DIVISOR)).max(1);
        self.held.iter().sum::<u32>() < self.permits
            && (urgency == Urgency::Foreground || self.held[Urgency::Bulk as usize] < for_bulk)
    }
}

impl AdmissionGate for RequestLimits {
    fn readiness(&mut self, mount: usize, urgency: Urgency, now: Duration) -> Readiness {
        let mount_limits = &mut self.mounts[mount];
        if !mount_limits.has_permit(urgency) {
            return Readiness::Blocked;
        }
        let bucket = mount_limits.bucket.as_mut();
        Readiness::at(bucket.map_or(now, |bucket| bucket.ready_at(urgency, now)), now)
    }
}

impl AdmissionLimits for RequestLimits {
    type Grant = RequestSlot;

    fn acquire(&mut self, mount: usize, urgency: Urgency, now: Duration) -> RequestSlot {
        let mount_limits = &mut self.mounts[mount];
        mount_limits.held[urgency as usize] += 1;
        if let Some(bucket) = &mut mount_limits.bucket {
            bucket.take(1.0, urgency, now);
        }
        RequestSlot { mount, urgency }
    }

    fn release(&mut self, slot: RequestSlot, _now: Duration) {
        self.mounts[slot.mount].held[slot.urgency as usize] -= 1;
    }

    fn estimate_wait(&mut self, mount: usize, count: usize, _now: Duration) -> Duration {
        seconds(tokens(count as u64) / self.mounts[mount].rate())
    }

    fn capacity_within(&mut self, mount: usize, time: Duration, _now: Duration) -> usize {
        whole(self.mounts[mount].rate() * time.as_secs_f64()).max(1)
    }

    fn blocking_reason(&mut self, mount: usize, urgency: Urgency, _now: Duration) -> &'static str {
        match self.mounts[mount].has_permit(urgency) {
            true => "the mount's max_requests_per_second limit is reached",
            false => "the mount's max_concurrent_requests limit is reached",
        }
    }
}

/// The download rate limit of one mount.
#[derive(Debug)]
pub(super) struct ByteLimit(MountRateLimiter);

/// A grant to receive one slice of bytes.
#[derive(Debug)]
pub(super) struct ByteGrant {
    /// The number of bytes actually received.
    pub(super) used: u64,
    urgency: Urgency,
}

impl ByteLimit {
    pub(super) fn new(per_second: u64, active_peers: ActivePeerCount, now: Duration) -> Self {
        Self(MountRateLimiter::new(
            TokenBucket::new(rate_limit(tokens(per_second), tokens(SLICE)), now),
            active_peers,
        ))
    }
}

#[expect(clippy::cast_precision_loss, reason = "no rate comes near 2^52 bytes")]
pub(super) fn tokens(bytes: u64) -> f64 {
    bytes as f64
}

pub(super) fn seconds(number: f64) -> Duration {
    Duration::try_from_secs_f64(number).unwrap_or(Duration::MAX)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "saturates")]
pub(super) fn whole(number: f64) -> usize {
    number as usize
}

impl AdmissionGate for ByteLimit {
    fn readiness(&mut self, _mount: usize, urgency: Urgency, now: Duration) -> Readiness {
        // Admit a slice as soon as one token is available. The bucket may go negative, which delays
        // the next slice.
        Readiness::at(self.0.ready_at(urgency, now), now)
    }
}

impl AdmissionLimits for ByteLimit {
    type Grant = ByteGrant;

    fn acquire(&mut self, _mount: usize, urgency: Urgency, now: Duration) -> ByteGrant {
        self.0.take(tokens(SLICE), urgency, now);
        ByteGrant { used: 0, urgency }
    }

    fn release(&mut self, slice: ByteGrant, now: Duration) {
        self.0.take(tokens(slice.used) - tokens(SLICE), slice.urgency, now);
    }

    fn estimate_wait(&mut self, _mount: usize, count: usize, _now: Duration) -> Duration {
        seconds(tokens(count as u64 * SLICE) / self.0.rate())
    }

    fn capacity_within(&mut self, _mount: usize, time: Duration, _now: Duration) -> usize {
        whole(self.0.rate() * time.as_secs_f64() / tokens(SLICE)).max(1)
    }

    fn blocking_reason(&mut self, _mount: usize, _class: Urgency, _now: Duration) -> &'static str {
        "the mount's max_bytes_per_second limit is reached"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader splits a read into parallel requests only if there is spare capacity for two
    /// requests: its own and one more.
    #[test]
    fn two_extra_requests_need_at_least_four_permits() {
        for (permits, held, two, one_more) in [
            (1, 0, false, false),
            (2, 0, false, false),
            (3, 0, false, false),
            (4, 0, true, true),
            (4, 1, false, false),
            (8, 2, true, true),
            (8, 3, false, false),
        ] {
            let mount = MountRequestLimits { bucket: None, permits, held: [held, 0] };
            assert_eq!(mount.is_half_free_with(2), two, "{permits} {held}");
            let with_own = MountRequestLimits { held: [held, 1], ..mount };
            assert_eq!(with_own.is_half_free_with(1), one_more, "{permits} {held}");
        }
    }
}
