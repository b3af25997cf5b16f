// SPDX-License-Identifier: Apache-2.0
//! Remembers who has asked for which bytes, in order. No I/O; the caller supplies the time.
//!
//! A reader follows only a node that asked for the same bytes earlier. A reader that asks again
//! after a failure keeps its place, so that no reader waits for one of its own followers.

use std::{collections::HashMap, mem, time::Duration};

use larder_core::{ByteRange, ContentId, SEGMENT_SIZE};
use larder_protocol::member::WorkerId;

/// How long after its request a reader is expected to have the data.
pub(super) const RECEIPT_TTL: Duration = Duration::from_secs(60);
/// The receipts of one generation. Beyond that, they are forgotten before they expire.
const GENERATION_RECEIPTS_MAX: usize = 32_768;
/// The receipts of one segment, each of which a request looks at.
const SEGMENT_RECEIPTS_MAX: usize = 4_096;

/// A reader's request to the owner.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RouteRequest<'a> {
    pub(crate) reader: WorkerId,
    pub(crate) content: ContentId,
    pub(crate) range: ByteRange,
    /// The relays that have failed the reader.
    pub(crate) failed: &'a [WorkerId],
}

/// Where a reader gets the start of its range. It asks again for the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    /// `None` if the owner sends the data.
    pub(crate) relay: Option<WorkerId>,
    pub(crate) end: u64,
}

/// The receipts of each segment, oldest first. A segment that nobody asks for during a whole
/// generation is dropped with it.
#[derive(Debug, Default)]
pub(super) struct Chains {
    current: HashMap<Segment, Vec<Receipt>>,
    previous: HashMap<Segment, Vec<Receipt>>,
    current_receipts: usize,
    current_since: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Segment {
    content: ContentId,
    number: u64,
}

/// A range within one segment that a node has received or is receiving.
#[derive(Debug, Clone, Copy)]
struct Receipt {
    node: WorkerId,
    range: ByteRange,
    is_from_owner: bool,
    at: Duration,
}

impl Chains {
    /// Adds the reader to the chain of its first byte. The owner sends what no relay has, and what
    /// it has sent to fewer than `copies_max` nodes.
    ///
    /// A referral ends with its segment, so that a fast reader can soon overtake a slow relay.
    pub(super) fn join(
        &mut self,
        request: RouteRequest<'_>,
        copies_max: usize,
        now: Duration,
    ) -> Route {
        self.end_generation_if_due(now);
        let mut start = request.range.start;
        while start < request.range.end {
            let segment = Segment { content: request.content, number: start / SEGMENT_SIZE };
            let end = request.range.end.min((segment.number + 1).saturating_mul(SEGMENT_SIZE));
            let part = RouteRequest { range: ByteRange::new(start, end), ..request };
            let receipts = self.receipts(segment, now);
            let route = choose(receipts, part, copies_max);
            if route.relay.is_some() && start > request.range.start {
                break;
            }
            if receipts.len() < SEGMENT_RECEIPTS_MAX && place_of(receipts, part).is_none() {
                receipts.push(Receipt {
                    node: request.reader,
                    range: ByteRange::new(start, route.end),
                    is_from_owner: route.relay.is_none(),
                    at: now,
                });
                self.current_receipts += 1;
            }
            if route.relay.is_some() {
                return route;
            }
            start = route.end;
        }
        Route { relay: None, end: start }
    }

    /// Returns the receipts of a segment that have not expired.
    fn receipts(&mut self, segment: Segment, now: Duration) -> &mut Vec<Receipt> {
        let receipts = self.current.entry(segment).or_insert_with(|| {
            let kept = self.previous.remove(&segment).unwrap_or_default();
            self.current_receipts += kept.len();
            kept
        });
        let expired = receipts.partition_point(|it| it.at + RECEIPT_TTL < now);
        receipts.drain(..expired);
        receipts
    }

    fn end_generation_if_due(&mut self, now: Duration) {
        let is_full = self.current_receipts >= GENERATION_RECEIPTS_MAX;
        if is_full || self.current_since + RECEIPT_TTL < now {
            self.previous = mem::take(&mut self.current);
            self.current_receipts = 0;
            self.current_since = now;
        }
    }
}

/// Chooses the route of a request within one segment.
fn choose(receipts: &[Receipt], request: RouteRequest<'_>, copies_max: usize) -> Route {
    let ByteRange { start, end } = request.range;
    // A route ends where the reader's place in the order changes.
    let (earlier, end) = match place_of(receipts, request) {
        Some(place) => (&receipts[..place], end.min(receipts[place].range.end)),
        None => {
            let own = receipts.iter().filter(|it| it.node == request.reader);
            (receipts, next_start(own, start).min(end))
        }
    };
    let is_usable = |it: &&Receipt| it.node != request.reader && !request.failed.contains(&it.node);
    let usable = || earlier.iter().filter(is_usable);
    let holders = || usable().filter(|it| it.covers(start));
    let copies = holders().filter(|it| it.is_from_owner).count();
    let Some(relay) = holders().next_back().filter(|_| copies >= copies_max) else {
        return Route { relay: None, end: next_start(usable(), start).min(end) };
    };
    let mut reach = relay.range.end;
    while reach < end
        && let Some(next) = earlier.iter().find(|it| it.node == relay.node && it.covers(reach))
    {
        reach = next.range.end;
    }
    Route { relay: Some(relay.node), end: reach.min(end) }
}

/// Returns the index of the reader's own receipt for its first byte.
fn place_of(receipts: &[Receipt], request: RouteRequest<'_>) -> Option<usize> {
    receipts.iter().position(|it| it.node == request.reader && it.covers(request.range.start))
}

/// Returns the first offset after `start` at which one of `receipts` begins.
fn next_start<'a>(receipts: impl Iterator<Item = &'a Receipt>, start: u64) -> u64 {
    receipts.map(|it| it.range.start).filter(|it| *it > start).min().unwrap_or(u64::MAX)
}

impl Receipt {
    fn covers(&self, offset: u64) -> bool {
        (self.range.start..self.range.end).contains(&offset)
    }
}
