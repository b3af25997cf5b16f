// SPDX-License-Identifier: Apache-2.0
//! The pending work of one directory's fill threads. Pages are grouped by segment, so that adjacent
//! pages are written with one call.

use std::collections::{HashMap, VecDeque};

use larder_core::{ContentId, SegmentIndex};

use super::{FillJob, QueuedPage};
use crate::{IndexKey, slab};

/// Maximum number of segments queued for a recheck.
const CHECKS_MAX: usize = 1024;

/// Maximum number of small files written in one job.
const SMALLS_MAX: usize = 128;

/// The key by which pages are grouped into batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct BatchKey {
    content: ContentId,
    length: u64,
    segment: SegmentIndex,
}

/// Pages of one segment, to be written together.
pub(crate) struct FillBatch {
    pub(crate) key: IndexKey,
    pub(crate) length: u64,
    pub(crate) pages: Vec<QueuedPage>,
}

impl FillBatch {
    fn bytes(&self) -> u64 {
        self.pages.iter().map(|queued| queued.page.bytes.length()).sum()
    }
}

/// Whether there is enough work to wake another thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MoreWork {
    Yes,
    No,
}

/// A job that has left the queue.
pub(super) struct DequeuedJob {
    pub(super) job: FillJob,
    /// The bytes that the job writes.
    pub(super) bytes: u64,
    pub(super) more: MoreWork,
}

/// The pending work of one directory's fill threads.
#[derive(Default)]
pub(super) struct DirectoryQueue {
    groups: HashMap<BatchKey, VecDeque<QueuedPage>>,
    order: VecDeque<BatchKey>,
    smalls: VecDeque<QueuedPage>,
    /// Whether small files are served next; they alternate with segment batches.
    smalls_next: bool,
    sweep: bool,
    checks: VecDeque<IndexKey>,
    /// Bytes queued or being written.
    pub(super) bytes: u64,
}

impl DirectoryQueue {
    /// Enqueues a page.
    pub(super) fn push(&mut self, queued: QueuedPage) -> MoreWork {
        let page = &queued.page;
        self.bytes += page.bytes.length();
        if slab::is_small(page.length) {
            self.smalls.push_back(queued);
            return MoreWork::Yes;
        }
        let group =
            BatchKey { content: page.content, length: page.length, segment: page.index.segment() };
        let waiting = self.groups.entry(group).or_default();
        waiting.push_back(queued);
        if waiting.len() > 1 {
            return MoreWork::No;
        }
        self.order.push_back(group);
        MoreWork::Yes
    }

    /// Schedules a recheck of a segment.
    pub(super) fn check(&mut self, key: IndexKey) -> MoreWork {
        if self.checks.len() == CHECKS_MAX || self.checks.contains(&key) {
            return MoreWork::No;
        }
        self.checks.push_back(key);
        MoreWork::Yes
    }

    /// Schedules a job that frees the slab slots of removed small files that no longer have
    /// readers.
    pub(super) fn sweep(&mut self) {
        self.sweep = true;
    }

    /// Dequeues the next job, if any. It writes at most about `bytes_max`.
    pub(super) fn next(&mut self, bytes_max: u64) -> Option<DequeuedJob> {
        if let Some(key) = self.checks.pop_front() {
            return Some(DequeuedJob { job: FillJob::Check(key), bytes: 0, more: MoreWork::No });
        }
        if std::mem::take(&mut self.sweep) {
            return Some(DequeuedJob { job: FillJob::Sweep, bytes: 0, more: MoreWork::No });
        }
        self.smalls_next = !self.smalls_next;
        if self.smalls_next && !self.smalls.is_empty() {
            return Some(self.next_smalls(bytes_max));
        }
        if let Some((batch, more)) = self.next_batch(bytes_max) {
            let bytes = batch.bytes();
            return Some(DequeuedJob { job: FillJob::Write(batch), bytes, more });
        }
        (!self.smalls.is_empty()).then(|| self.next_smalls(bytes_max))
    }

    /// Removes and returns all queued pages.
    pub(super) fn take_all(&mut self) -> Vec<QueuedPage> {
        self.order.clear();
        let groups = std::mem::take(&mut self.groups);
        let smalls = std::mem::take(&mut self.smalls);
        let all: Vec<QueuedPage> = groups.into_values().flatten().chain(smalls).collect();
        self.bytes -= all.iter().map(|queued| queued.page.bytes.length()).sum::<u64>();
        all
    }

    fn next_smalls(&mut self, bytes_max: u64) -> DequeuedJob {
        let mut files = Vec::new();
        let mut bytes = 0;
        let mut more = MoreWork::No;
        while let Some(next) = self.smalls.front() {
            let length = next.page.bytes.length();
            let full = files.len() == SMALLS_MAX || bytes + length > bytes_max;
            if full && !files.is_empty() {
                more = MoreWork::Yes;
                break;
            }
            bytes += length;
            files.extend(self.smalls.pop_front());
        }
        DequeuedJob { job: FillJob::WriteSmall(files), bytes, more }
    }

    fn next_batch(&mut self, bytes_max: u64) -> Option<(FillBatch, MoreWork)> {
        let group = self.order.pop_front()?;
        let waiting = self.groups.get_mut(&group)?;
        let mut pages = Vec::new();
        let mut bytes = 0;
        while let Some(next) = waiting.front() {
            bytes += next.page.bytes.length();
            if bytes > bytes_max && !pages.is_empty() {
                break;
            }
            pages.extend(waiting.pop_front());
        }
        let more = if waiting.is_empty() {
            self.groups.remove(&group);
            MoreWork::No
        } else {
            self.order.push_back(group);
            MoreWork::Yes
        };
        let key = IndexKey { content: group.content, segment: group.segment };
        Some((FillBatch { key, length: group.length, pages }, more))
    }
}
