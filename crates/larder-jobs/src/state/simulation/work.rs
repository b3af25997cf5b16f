// SPDX-License-Identifier: Apache-2.0
//! A simulated node's share of a job whose keys are numbers.

use std::path::Path;

use larder_core::Clock;
use larder_protocol::{
    member::WorkerId,
    wire::job::{JobUpdate, KeyRange},
};

use crate::state::{
    range_table::Coverage, registry::JobRegistry, tombstones::Tombstones, tracked::TrackedJob,
};

pub(super) const ID: &str = "j";
const JOB: &str = r#"{"job":{"id":"j","work":{"remove":{"path":"/lake/"}},"uid":0,"began":0,
    "node":0,"schedule":"s"},"order":{"number":0,"at":0,"course":"running"},"ranges":[]}"#;

pub(super) fn new_job() -> JobUpdate {
    serde_json::from_str(JOB).unwrap()
}

/// Returns an empty registry, whose tombstones are never saved.
pub(super) fn new_registry(clock: &Clock) -> JobRegistry {
    JobRegistry::new(Tombstones::open(Path::new("/nonexistent"), clock).unwrap())
}

pub(super) struct Work {
    id: WorkerId,
    keys: u64,
    /// The nodes that this node considers alive.
    pub(super) live_nodes: Vec<WorkerId>,
    /// The range in progress, and its next key.
    pub(super) range: Option<(KeyRange, u64)>,
}

impl Work {
    pub(super) fn new(id: WorkerId, nodes: u64, keys: u64) -> Self {
        Self { id, keys, live_nodes: (0..nodes).map(WorkerId).collect(), range: None }
    }

    /// Adds a range of `length` keys, if this node considers itself the planner.
    pub(super) fn plan(&self, tracked: &mut TrackedJob, length: u64) {
        let Coverage::Key(after) = tracked.table.coverage(0, false) else { return };
        if self.live_nodes[0] == self.id {
            let end = after.parse().unwrap_or(0) + length;
            let end = (end < self.keys).then(|| format!("{end:04}"));
            let number = tracked.table.next_number(0);
            tracked.publish(KeyRange { after, end, number, ..KeyRange::default() });
        }
    }

    /// Returns the key to process next. Without a range in progress, only claims one.
    pub(super) fn next_key(&mut self, tracked: &mut TrackedJob) -> Option<u64> {
        if self.range.is_some() {
            self.range.take_if(|(range, _)| tracked.is_taken(range));
            return self.range.as_ref().map(|(_, key)| *key);
        }
        let next = tracked.table.next_for(0, self.id, &self.live_nodes, |_| false)?.clone();
        let key = next.after.parse().unwrap_or(0);
        self.advance(tracked, KeyRange { by: Some(self.id), ..next }, key);
        None
    }

    /// Records that the key from [`Work::next_key`] has been processed.
    pub(super) fn finish_key(&mut self, tracked: &mut TrackedJob) {
        let Some((range, key)) = self.range.take() else { return };
        let end = range.end.as_ref().map_or(self.keys, |end| end.parse().unwrap());
        self.advance(tracked, KeyRange { is_done: key + 1 == end, ..range }, key + 1);
    }

    fn advance(&mut self, tracked: &mut TrackedJob, mut range: KeyRange, key: u64) {
        if tracked.advance(&mut range) && !range.is_done {
            self.range = Some((range, key));
        }
    }
}
