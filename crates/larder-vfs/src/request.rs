// SPDX-License-Identifier: Apache-2.0
//! A request of the kernel: its id, and the program that waits for the reply.
//!
//! Once a request has been delivered, the program cannot exit until it gets a reply, even on
//! SIGKILL. So this module polls /proc for fatal signals. Such a signal appears first as pending,
//! and then as the exit code while the process exits and closes its files.
//!
//! `FUSE_INTERRUPT` cannot be used instead. The FUSE library hides it, and the kernel sends it for
//! every signal, even a handled one after which the program expects its close(2) to succeed.

use std::{sync::Arc, time::Duration};

use larder_client::{Caller, Filesystem, FrontEndKind, Grant, Principal};
use larder_core::Clock;
use larder_staging::Cancellation;
use tokio::task_local;

use crate::{pending_requests::RequestId, process::ProcessTask};

/// Initial interval for polling whether a waiting program is being killed. It delays the exit of a
/// killed program by this much per open file. The interval doubles up to `KILL_POLL_MAX`.
const KILL_POLL_INITIAL: Duration = Duration::from_millis(50);
const KILL_POLL_MAX: Duration = Duration::from_millis(400);

/// The caller's id on a mount that allows id mappings, unless the request creates an inode.
const HIDDEN_USER: u32 = u32::MAX;

task_local! {
    /// The grant of the request that is being served.
    static GRANT: Grant;
    /// The cancellation state of the mutation that is being served.
    static CANCELLATION: Cancellation;
    /// The request that is being served.
    static REQUEST: Request;
}

/// A request of the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// The calling thread's id in Larder's PID namespace, or zero if it is not visible.
    pub thread: u32,
    /// The calling user.
    pub user: u32,
    /// The calling user's group.
    pub group: u32,
    /// The kernel's id of the request.
    pub id: RequestId,
}

impl Request {
    /// Returns a stand-in for a program of `user` that is not waiting for a reply.
    pub(crate) fn as_user(user: u32) -> Self {
        Self { thread: 0, user, group: HIDDEN_USER, id: RequestId::default() }
    }

    /// Completes when the program is being killed.
    pub async fn killed(self, clock: &Clock) {
        let mut wait = KILL_POLL_INITIAL;
        loop {
            clock.sleep(wait).await;
            if self.task().has_fatal_signal_pending() || self.task().is_killed().unwrap_or(false) {
                return;
            }
            wait = (2 * wait).min(KILL_POLL_MAX);
        }
    }

    /// Completes when any signal waits for the program. One that another of its threads takes is
    /// pending only for a moment, so it must be seen twice.
    pub async fn signalled(self, clock: &Clock) {
        let mut seen = 0;
        while seen < 2 {
            clock.sleep(KILL_POLL_INITIAL).await;
            seen = if self.task().has_signal_pending() { seen + 1 } else { 0 };
        }
    }

    /// Returns the calling thread.
    pub(crate) fn task(self) -> ProcessTask {
        ProcessTask(self.thread)
    }
}

/// Decides whose rights apply to the programs on a mount: those of their user, or of one key.
#[derive(Debug, Clone)]
pub(crate) struct Callers {
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) key: Option<Arc<str>>,
}

impl Callers {
    /// Returns the caller for a program of `user`.
    pub(crate) fn of(&self, user: u32) -> Caller {
        match &self.key {
            Some(key) => self.filesystem.key_caller(key),
            None => Caller::new(FrontEndKind::Mount, Principal::User(user)),
        }
    }

    /// Returns a grant with which each file system call is authorized individually.
    pub(crate) fn grant(&self, user: u32) -> Grant {
        Grant::deferred(self.of(user))
    }

    pub(crate) fn ignores_modes(&self) -> bool {
        ignores_modes(&self.filesystem, self.key.as_deref())
    }
}

/// Returns whether policies alone decide about access on a mount with this `key`, so that the
/// kernel must ignore the permission bits.
pub fn ignores_modes(filesystem: &Filesystem, key: Option<&str>) -> bool {
    key.is_some() || filesystem.rights().has_per_user_keys()
}

/// Runs `work` with the permissions of `grant`.
pub(crate) fn with_grant<T>(
    grant: Grant,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    GRANT.scope(grant, work)
}

/// Returns the grant of the current request, or Larder's internal grant in a background task.
pub(crate) fn current_grant() -> Grant {
    GRANT.try_with(Grant::clone).unwrap_or_else(|_| Grant::internal())
}

/// Runs `work` on behalf of `request`.
pub(crate) fn with_request<T>(
    request: Request,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    REQUEST.scope(request, work)
}

/// Runs a mutation so that `cancellation` can keep it from changing a file's data.
pub fn with_cancellation<T>(
    cancellation: Cancellation,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    CANCELLATION.scope(cancellation, work)
}

/// Returns the id of the current request.
pub(crate) fn current_request() -> RequestId {
    current_caller().id
}

/// Returns the current request, or a stand-in in a background task.
pub(crate) fn current_caller() -> Request {
    REQUEST.try_with(Request::clone).unwrap_or(Request::as_user(HIDDEN_USER))
}

/// Returns the cancellation state of the current mutation. Outside a mutation, returns a state that
/// is never cancelled.
pub(crate) fn current_cancellation() -> Cancellation {
    CANCELLATION.try_with(Cancellation::clone).unwrap_or_default()
}
