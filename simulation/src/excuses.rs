// SPDX-License-Identifier: Apache-2.0
//! What the manual allows a request that has met a fault. Each excuse names the fault, its nodes,
//! its file and its time, so that it covers no other request of the history.

use larder_core::{RangeSpec, page::SMALL_FILE_MAX};

use crate::history::{Freeze, History, Moment, NodeIndex, Operation, Request, StoreRequest};

/// How long after a disruption a node may still be catching up.
pub(crate) const CATCH_UP_MS: u64 = 4_000;
/// The shortest time that a node waits for the store.
const STORE_TIMEOUT_MS: u64 = 5_000;

impl History {
    /// Returns whether what `from` knew at `since` must be known at `to` by `until`: their link was
    /// undisturbed at some moment in between.
    pub(crate) fn reaches(
        &self,
        from: NodeIndex,
        since: Moment,
        to: NodeIndex,
        until: Moment,
    ) -> bool {
        let mut calm_ms = since.ms;
        for it in &self.disruptions {
            if from != to && (it.from, it.to) == (from, to) && it.start_ms <= calm_ms {
                calm_ms = calm_ms.max(it.end_ms + CATCH_UP_MS);
            }
        }
        since < until && calm_ms <= until.ms
    }

    /// Returns whether the store has failed the request's node, for its file and while it ran.
    /// A node that is frozen for long finds its requests to the store timed out.
    pub(crate) fn met_store_error(&self, request: &Request, end: Moment) -> bool {
        let source = match request.operation {
            Operation::CopyFrom(source) => source,
            _ => request.key,
        };
        let has_timed_out = |Freeze { node, at, ms }: &Freeze| {
            *node == request.node
                && request.begin.ms <= at.ms
                && *at < end
                && at.ms + ms >= request.begin.ms + STORE_TIMEOUT_MS
        };
        self.freezes.iter().any(has_timed_out)
            || self.failed.iter().any(|it| {
                it.node == request.node
                    && (request.begin..end).contains(&it.at)
                    && (it.concerns(request.key) || it.concerns(source))
            })
    }

    /// Returns whether `node` may not have been told in time of a commit that was written at
    /// `since` and has been shown by `reader`. The nodes that got it from the store had to tell.
    pub(crate) fn may_miss_commit(
        &self,
        node: NodeIndex,
        reader: NodeIndex,
        commit: &str,
        since: Moment,
        end: Moment,
    ) -> bool {
        let asked = self.applied.iter().filter(|it| (since..end).contains(&it.at));
        let mut asked = asked.filter(|it| it.concerns(commit));
        node != reader
            && asked.any(|it| it.node != node && self.is_disrupted(it.node, node, it.at, end))
    }

    /// Returns whether a read may fail because its version is gone or was listed wrongly. `oldest`
    /// is the oldest state that it may show, and listings from `fresh_since` on are fresh.
    pub(crate) fn may_be_stale(
        &self,
        request: &Request,
        fresh_since: Moment,
        end: Moment,
        oldest: usize,
    ) -> bool {
        // A copy, like a read, gives up on a file that is overwritten during each of its attempts.
        let outruns = |key| self.newest(key, end) - self.newest(key, request.begin) > 2;
        if let Operation::CopyFrom(source) = request.operation {
            return outruns(source);
        }
        let key = request.key;
        let newest = self.newest(request.key, end);
        let is_untold_after = |state: usize, node| {
            (state + 1..=newest).any(|later| self.may_be_untold(key, later, node, end))
        };
        // A GET is refused if a cached listing may have shown a query planner another version.
        let contradicts = |plan: &Request| {
            let listed = self.listed_state(plan, key).filter(|_| plan.begin < end);
            listed.is_some_and(|listed| is_untold_after(listed.min(oldest), plan.node))
        };
        let is_refused =
            matches!(request.operation, Operation::Get(_)) && self.requests.iter().any(contradicts);
        // A range may also have been computed from any cached metadata.
        let is_misplanned = matches!(request.operation, Operation::Get(RangeSpec::Range(_)))
            && is_untold_after(self.newest(key, fresh_since), request.node);
        // A handle and a large file are read in several steps, between which the version may go.
        let is_open = matches!(request.operation, Operation::Open);
        self.states[key][oldest..newest].iter().any(|it| is_open || it.value > Some(SMALL_FILE_MAX))
            || outruns(key)
            || is_refused
            || is_misplanned
    }

    /// Returns the state of a file that a request has listed for a query planner.
    fn listed_state(&self, request: &Request, key: &str) -> Option<usize> {
        let (Operation::List(true, ..), Some((end, _))) = (request.operation, &request.end) else {
            return None;
        };
        let (_, value) =
            request.shown().iter().find(|(shown, value)| *shown == key && value.is_some())?;
        self.states[key][..=self.newest(key, *end)].iter().rposition(|it| it.value == *value)
    }

    /// Returns whether `node` may not have been told of a file's state when it was written.
    fn may_be_untold(&self, key: &str, state: usize, node: NodeIndex, until: Moment) -> bool {
        let state = self.states[key][state];
        state.writer.is_none_or(|writer| {
            writer != node && self.is_disrupted(writer, node, state.since, until)
                || self.requests.iter().any(|it| it.is_lost && (it.node, it.key) == (writer, key))
        })
    }

    fn is_disrupted(&self, from: NodeIndex, to: NodeIndex, since: Moment, until: Moment) -> bool {
        let mut of_link = self.disruptions.iter().filter(|it| it.from == from && it.to == to);
        of_link.any(|it| it.start_ms <= until.ms && since.ms < it.end_ms + CATCH_UP_MS)
    }
}

impl StoreRequest {
    /// Returns whether this is about a file, a directory above it, or the names below it.
    fn concerns(&self, key: &str) -> bool {
        key.starts_with(&self.name) || self.name.starts_with(key)
    }
}
