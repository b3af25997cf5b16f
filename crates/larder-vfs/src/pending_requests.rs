// SPDX-License-Identifier: Apache-2.0
//! Journals the requests that need care when the kernel resends them.
//!
//! A change that cannot simply be repeated is journaled before it reaches the store, until it is
//! answered. Only a request with such a record may take `EEXIST` or `ENOENT` for its own success.
//!
//! A request that crashes the process would be resent forever. So a resent request is marked while
//! it executes, and fails if it was executing at two crashes in a row. One that was merely waiting
//! for a store is not to blame, and has a much higher limit.
//!
//! Locking: one mutex guards the table, and is held only for a single lookup or update.

use std::{
    collections::HashMap,
    future::poll_fn,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
};

use larder_core::{Error, Result, Version};
use larder_staging::mount_journal::{JournalField, MountJournal, Record, RecordKind, Slot};
use parking_lot::Mutex;

/// `FUSE_UNIQUE_RESEND` in the kernel's `linux/fuse.h`.
const RESENT: u64 = 1 << 63;
/// A request fails once this many processes in a row died while executing it after a resend.
const CRASHES_MAX: u64 = 2;
/// A request fails after this many resends, in case it crashes a task that works on its behalf.
const RESENDS_MAX: u64 = 32;

/// A record's counter is a sum of these units.
const EXECUTING: u64 = 1;
const CRASH: u64 = 1 << 8;
const RESEND: u64 = 1 << 32;

/// The kernel's id of a request. The default value stands for background work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestId(pub u64);

impl RequestId {
    /// Returns a number that is unique in the life of the mount, and the same after a resend.
    pub(crate) fn number(self) -> u64 {
        self.0 & !RESENT
    }

    /// Returns the id with which the kernel resends the request after a restart.
    #[must_use]
    pub fn resent(self) -> Self {
        Self(self.0 | RESENT)
    }

    pub(crate) fn is_resent(self) -> bool {
        self.0 & RESENT != 0
    }
}

/// A request whose new length the kernel may not have applied yet.
#[derive(Debug)]
pub(crate) struct Truncation {
    pub(crate) request: RequestId,
    pub(crate) inode: u64,
    pub(crate) length: u64,
}

/// The journaled requests, by number.
#[derive(Debug)]
pub(crate) struct PendingRequests {
    journal: MountJournal,
    pending: Mutex<HashMap<u64, PendingRequest>>,
    is_handed_over: AtomicBool,
}

#[derive(Debug, Default)]
struct PendingRequest {
    slot: Slot,
    /// The inode that the change applies to, or zero; `None` if no change has begun.
    subject: Option<u64>,
    /// The version that a rename has copied or replaced, and may remove from the old name.
    moved: Option<Version>,
    /// Whether a previous process began the change.
    is_repeat: bool,
    /// Whether the record is inherited, and the kernel has not resent the request.
    is_unclaimed: bool,
}

impl PendingRequests {
    pub(crate) fn new(journal: MountJournal) -> Self {
        Self { journal, pending: Mutex::default(), is_handed_over: AtomicBool::new(false) }
    }

    pub(crate) fn restore(&self, records: Vec<Record>) -> Result<()> {
        for record in records {
            let (subject, moved) = record.read_with(|input| {
                let subject = Option::<u64>::decode(input)?;
                Some((subject, if input.is_empty() { None } else { Some(Version::decode(input)?) }))
            })?;
            let slot = record.slot;
            let is_repeat = subject.is_some();
            let request = PendingRequest { slot, subject, moved, is_repeat, is_unclaimed: true };
            self.pending.lock().insert(record.key, request);
        }
        Ok(())
    }

    /// Drops the inherited records of requests that had been answered after all.
    pub(crate) fn drop_unclaimed(&self) {
        self.pending.lock().retain(|_, request| !request.is_unclaimed);
    }

    /// Journals that `id` is about to change the store. `subject` is the inode that it applies to.
    pub(crate) fn begin(&self, id: RequestId, subject: u64) {
        let mut pending = self.pending.lock();
        let request = pending.entry(id.number()).or_default();
        if request.subject.is_none() {
            request.subject = Some(subject);
            self.write(id, request);
        }
    }

    /// If a previous process began the change that `id` asks for, returns its subject.
    pub(crate) fn repeated(&self, id: RequestId) -> Option<u64> {
        let pending = id.is_resent().then(|| self.pending.lock())?;
        pending.get(&id.number()).filter(|request| request.is_repeat)?.subject
    }

    /// Journals the version that the rename `id` may remove, before the file takes its new name.
    /// A request that was answered because its program was killed needs no record.
    pub(crate) fn record_moved(&self, id: RequestId, version: Option<Version>) {
        if let Some(request) = self.pending.lock().get_mut(&id.number()) {
            request.moved = version;
            self.write(id, request);
        }
    }

    /// Returns the version that was journaled for the rename `id`.
    pub(crate) fn moved(&self, id: RequestId) -> Option<Version> {
        self.pending.lock().get(&id.number())?.moved.clone()
    }

    /// Removes the record of a request that has been answered.
    pub(crate) fn end(&self, id: RequestId) {
        if !self.is_handed_over.load(Ordering::SeqCst) {
            self.pending.lock().remove(&id.number());
        }
    }

    /// Keeps all records from here on, because replies will not reach the kernel.
    pub(crate) fn hand_over(&self) {
        self.is_handed_over.store(true, Ordering::SeqCst);
    }

    /// Runs the work of a resent request, unless it seems to crash the process.
    pub(crate) async fn supervise<T>(
        &self,
        id: RequestId,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let _resent = ResentRequest { requests: self, id };
        let counter = self.count_resend(id);
        let crashes = counter % RESEND / CRASH;
        if crashes >= CRASHES_MAX || counter / RESEND > RESENDS_MAX {
            return Err(Error::internal(
                "gave up on a request because Larder ended repeatedly while serving it",
            ));
        }
        if crashes > 0 {
            tracing::info!("retrying a request that was executing when Larder ended");
        }
        let set_counter = |value| {
            if let Some(request) = self.pending.lock().get(&id.number()) {
                request.slot.set_counter(value);
            }
        };
        let mut work = pin!(work);
        poll_fn(|context| {
            set_counter(counter + EXECUTING);
            let polled = work.as_mut().poll(context);
            set_counter(counter);
            polled
        })
        .await
    }

    /// Counts a resend, and a crash if the request was executing. Returns the new counter.
    fn count_resend(&self, id: RequestId) -> u64 {
        let mut pending = self.pending.lock();
        let request = pending.entry(id.number()).or_default();
        let before = request.slot.counter();
        let crashes = if before & EXECUTING == 0 { 0 } else { before % RESEND / CRASH + 1 };
        let counter = (before / RESEND + 1) * RESEND + crashes * CRASH;
        request.is_unclaimed = false;
        self.write(id, request);
        request.slot.set_counter(counter);
        counter
    }

    fn write(&self, id: RequestId, request: &mut PendingRequest) {
        let counter = request.slot.counter();
        request.slot = self.journal.put(RecordKind::Request, id.number(), counter, |out| {
            request.subject.encode(out);
            request.moved.iter().for_each(|version| version.encode(out));
        });
    }
}

/// Removes the record of a resent request when its work ends, unless it has begun a change.
struct ResentRequest<'a> {
    requests: &'a PendingRequests,
    id: RequestId,
}

impl Drop for ResentRequest<'_> {
    fn drop(&mut self) {
        let mut pending = self.requests.pending.lock();
        if pending.get(&self.id.number()).is_some_and(|request| request.subject.is_none()) {
            pending.remove(&self.id.number());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, future::pending, io, mem::forget, os::fd::AsRawFd, sync::Arc};

    use futures::FutureExt;

    use super::*;

    const FIRST: RequestId = RequestId(10);
    const AGAIN: RequestId = RequestId(10 | RESENT);

    fn first_process() -> Arc<PendingRequests> {
        Arc::new(PendingRequests::new(MountJournal::create(1).unwrap()))
    }

    /// Returns what a successor would load if this process were killed at this moment.
    fn successor(of: &PendingRequests) -> Arc<PendingRequests> {
        use std::io::Read;
        let path = format!("/proc/self/fd/{}", of.journal.descriptor().unwrap().as_raw_fd());
        let flags = rustix::fs::MemfdFlags::CLOEXEC;
        let mut copy = File::from(rustix::fs::memfd_create("copy", flags).unwrap());
        io::copy(&mut File::open(path).unwrap().take(4096), &mut copy).unwrap();
        copy.set_len(64 << 20).unwrap();
        let (journal, mut records) = MountJournal::open(copy.into()).unwrap();
        let requests = PendingRequests::new(journal);
        requests.restore(records.take(RecordKind::Request)).unwrap();
        Arc::new(requests)
    }

    #[test]
    fn only_a_change_begun_by_a_predecessor_is_a_repeat() {
        let first = first_process();
        assert_eq!(successor(&first).repeated(AGAIN), None);
        first.begin(FIRST, 5);
        assert_eq!((first.repeated(AGAIN), successor(&first).repeated(AGAIN)), (None, Some(5)));
        first.end(FIRST);
        assert_eq!(successor(&first).repeated(AGAIN), None);
        first.begin(FIRST, 6);
        first.hand_over();
        first.end(FIRST);
        assert_eq!(successor(&first).repeated(AGAIN), Some(6), "the reply was discarded");
    }

    #[test]
    fn the_moved_version_follows_the_record_that_earlier_releases_wrote() {
        let first = first_process();
        let encoded = |out: &mut Vec<u8>| out.extend([1, 5]);
        let _slot = first.journal.put(RecordKind::Request, FIRST.number(), 0, encoded);
        let second = successor(&first);
        assert_eq!((second.repeated(AGAIN), second.moved(AGAIN)), (Some(5), None));
        second.record_moved(AGAIN, Some(Version::new("v1")));
        let third = successor(&second);
        assert_eq!(
            (third.repeated(AGAIN), third.moved(AGAIN)),
            (Some(5), Some(Version::new("v1")))
        );
    }

    #[test]
    fn crashing_request_fails_at_the_third_adoption() {
        let mut process = successor(&first_process());
        for _ in 0..2 {
            let crash = async { Ok(successor(&process)) };
            let next = process.supervise(AGAIN, crash).now_or_never();
            process = next.unwrap().unwrap();
        }
        assert!(process.supervise(AGAIN, async { Ok(()) }).now_or_never().unwrap().is_err());
    }

    #[test]
    fn kills_that_only_sometimes_meet_a_request_are_not_its_fault() {
        let mut process = successor(&first_process());
        for _ in 0..5 {
            let killed = process.supervise(AGAIN, async { Ok(successor(&process)) });
            let next = killed.now_or_never().unwrap().unwrap();
            let mut waiting = pin!(next.supervise(AGAIN, pending::<Result<()>>()));
            assert!(waiting.as_mut().now_or_never().is_none());
            process = successor(&next);
        }
    }

    #[test]
    fn waiting_request_survives_many_adoptions() {
        let mut process = first_process();
        for adoption in 1..=RESENDS_MAX + 1 {
            process = successor(&process);
            let mut work = Box::pin(process.supervise(AGAIN, pending::<Result<()>>()));
            assert_eq!(work.as_mut().now_or_never().is_some(), adoption > RESENDS_MAX);
            forget(work);
        }
    }
}
