// SPDX-License-Identifier: Apache-2.0
//! Keeps a program from changing a store after it has lost its lock.
//!
//! A lock file usually stands for other files. So all changes by the holder of an exclusive lock,
//! and by its descendants, run under the session's fence. The process that has opened the file
//! counts as a holder too, for a shell's `flock 9`. Such a change is never repeated later.
//! A program counts as a descendant also if /proc hides whether it is one.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use larder_coordination::{HeldLock, Lock, Session};
use larder_core::Result;
use larder_staging::{Draft, OpenMode};
use parking_lot::Mutex;

use super::file_locks::FileLocks;
use crate::{
    handles::{DeferredClose, DraftHandle},
    process::ProcessTask,
    request::Request,
};

const ANCESTORS_MAX: usize = 32;
/// How often the calls of killed programs are checked, and how many checks wait for their next
/// close to begin.
pub(crate) const KILLED_POLL: Duration = Duration::from_millis(5);
const CLOSE_CHECKS_MAX: u32 = 400;
/// How long a release may take to arrive. The kernel queues it before the last close(2) returns.
const RELEASE_WAIT: Duration = Duration::from_secs(1);

/// A process and its ancestors, nearest first.
struct Ancestry {
    known: Vec<ProcessTask>,
    end: AncestryEnd,
}

/// Why an [`Ancestry`] has no further process.
enum AncestryEnd {
    Complete,
    /// The last ancestor is hidden, as a user's `sshd` is with `hidepid`.
    HiddenAncestor,
    /// The process itself is hidden, /proc has failed, or there are too many ancestors.
    Unknown,
}

/// Lists a thread for as long as its change under a lock is in progress.
struct FencedCall<'a> {
    calls: &'a Mutex<Vec<ProcessTask>>,
    thread: ProcessTask,
}

impl FileLocks {
    /// Serves `work`, which changes a store or the file `inode`, under the fence of its caller.
    pub(crate) async fn serve_change<T>(
        &self,
        request: Request,
        inode: Option<u64>,
        work: Pin<&mut impl Future<Output = Result<T>>>,
    ) -> Result<T> {
        let sessions = self.sessions_of(request, inode);
        let mut fence = None;
        let _call =
            (!sessions.is_empty()).then(|| FencedCall::new(&self.fenced_calls, request.task()));
        for session in &sessions {
            fence = Box::pin(session.fence()).await?;
        }
        let work = pin!(self.context.serve(request, work));
        match fence {
            Some(fence) => fence.scope(work).await,
            None => work.await,
        }
    }

    /// Returns whether a change under a lock is in progress.
    pub(crate) fn has_fenced_calls(&self) -> bool {
        !self.fenced_calls.lock().is_empty()
    }

    /// Returns the sessions whose exclusive locks guard a change by `request`, or of `inode`.
    pub(crate) fn sessions_of(&self, request: Request, inode: Option<u64>) -> Vec<Arc<Session>> {
        let guards = self.guards_of(request, inode).into_iter();
        let mut sessions: Vec<_> = guards.map(|(session, _)| session).collect();
        sessions.dedup_by(|one, other| Arc::ptr_eq(one, other));
        sessions
    }

    /// Returns whether an exclusive lock guards a program that has `draft` open for writing.
    pub(crate) fn is_writing_under_lock(&self, draft: &Draft) -> bool {
        let is_writer = |it: &DraftHandle| it.access == OpenMode::Write && it.draft.id == draft.id;
        let is_guarded =
            |it: &Arc<DraftHandle>| !self.sessions_of(writer_of(it), Some(draft.number)).is_empty();
        self.handles.drafts.find(is_writer).iter().any(is_guarded)
    }

    /// Returns the exclusive locks that guard a change by `request`, or of `inode`.
    fn guards_of(&self, request: Request, inode: Option<u64>) -> Vec<(Arc<Session>, Lock)> {
        let mut locks = self.held.find(|it| it.span.is_exclusive);
        locks.retain(|HeldLock { session, .. }| session.domain().is_some());
        if locks.is_empty() {
            return Vec::new();
        }
        let ancestry = Ancestry::of(request.task().process());
        locks.retain(|HeldLock { session, lock, .. }| {
            [lock.process, lock.opener].into_iter().any(|it| ancestry.may_contain(ProcessTask(it)))
                || (inode == Some(lock.inode) && !session.has_ended())
        });
        locks.into_iter().map(|HeldLock { session, lock, .. }| (session, lock)).collect()
    }

    /// Records that the close `request` leaves the upload to the release. If a lock guards the
    /// close, that upload gets its fence, and the unlock waits for it.
    pub(crate) fn defer_under_lock(&self, handle: &DraftHandle, request: Request) {
        let guard = self.guards_of(request, Some(handle.draft.number)).pop();
        *handle.deferred_close.lock() = guard.map(|(_, lock)| DeferredClose::AwaitingRelease {
            at: self.context.elapsed(),
            holder: ProcessTask(lock.process),
        });
    }

    /// Keeps aside the unsaved files of a holder whose lock has lapsed, before it releases that.
    pub(crate) fn forfeit_lapsed(&self) {
        for handle in
            self.handles.drafts.find(|it| it.access == OpenMode::Write && it.draft.has_own_data())
        {
            if self.sessions_of(writer_of(&handle), None).iter().any(|it| it.has_ended()) {
                self.versions.forfeit(&handle.draft);
            }
        }
    }

    /// Waits for the last changes of the holders that were killed. Their calls have been answered
    /// early, and they close a locked file before its journal. Also waits for deferred closes.
    pub(crate) async fn wait_for_killed_writers(&self) {
        let is_killed =
            |task: ProcessTask| task.has_fatal_signal_pending() || task.is_killed().unwrap_or(true);
        for checks in 0.. {
            let running = self.fenced_calls.lock().clone();
            let unsaved =
                self.handles.drafts.find(|it| checks < CLOSE_CHECKS_MAX && it.draft.has_own_data());
            let deferred = self.handles.drafts.find(|it| match *it.deferred_close.lock() {
                Some(DeferredClose::AwaitingRelease { at, .. }) => {
                    checks < CLOSE_CHECKS_MAX && self.context.elapsed() < at + RELEASE_WAIT
                }
                Some(DeferredClose::Saving) => true,
                None => false,
            });
            if deferred.is_empty()
                && !running.iter().any(|it| is_killed(*it) || it.is_gone())
                && !unsaved.iter().any(|it| is_killed(it.opener))
            {
                return;
            }
            self.context.clock().sleep(KILLED_POLL).await;
        }
    }
}

/// Returns a request of the thread that last wrote through `handle`, or else opened it.
fn writer_of(handle: &DraftHandle) -> Request {
    let ProcessTask(thread) = handle.last_writer().unwrap_or(handle.opener);
    Request { thread, ..Request::as_user(0) }
}

impl Ancestry {
    fn of(mut process: ProcessTask) -> Self {
        let mut known = Vec::new();
        let end = loop {
            known.push(process);
            match process.parent() {
                Ok(Some(parent)) if known.len() < ANCESTORS_MAX => process = parent,
                Ok(None) => break AncestryEnd::Complete,
                // Its ancestors are outside too, and so have the same id.
                Err(_) if process.is_outside_namespace() => break AncestryEnd::Complete,
                Err(_) if known.len() > 1 && process.is_hidden() => {
                    break AncestryEnd::HiddenAncestor;
                }
                Ok(Some(_)) | Err(_) => break AncestryEnd::Unknown,
            }
        };
        Self { known, end }
    }

    fn may_contain(&self, process: ProcessTask) -> bool {
        self.known.contains(&process)
            || match self.end {
                AncestryEnd::Complete => false,
                AncestryEnd::HiddenAncestor => process.is_hidden(),
                AncestryEnd::Unknown => true,
            }
    }
}

impl<'a> FencedCall<'a> {
    fn new(calls: &'a Mutex<Vec<ProcessTask>>, thread: ProcessTask) -> Self {
        calls.lock().push(thread);
        Self { calls, thread }
    }
}

impl Drop for FencedCall<'_> {
    fn drop(&mut self) {
        let mut calls = self.calls.lock();
        if let Some(at) = calls.iter().position(|it| *it == self.thread) {
            calls.swap_remove(at);
        }
    }
}
