// SPDX-License-Identifier: Apache-2.0
//! Caller identities and the access log.
//!
//! Each file system call names its [`Caller`]. The call is authorized (`admission`) before any
//! lookup, so cache hits and misses get the same decision. This yields an `AccessRecord`, which
//! collects the version found and the bytes served, and writes its log line when dropped. A read on
//! the mount is a single access from open to close, even with kernel passthrough.
//!
//! An S3 request may involve several file system calls, and only the front end knows the details of
//! its reply. The calls' records are therefore merged into one [`AccessLogEntry`], which the front
//! end completes and logs as a single line.

mod caller;
mod entry;
mod file;
mod line;
mod log;
mod outcome;
mod permissions;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use larder_core::{ErrorKind, FileStatus, MountName, Path, Result, Version};
use larder_protocol::wire::message::{CacheOutcome, LiveOutcome, ReadHead};
use larder_rights::{Identity, PolicyDecision, action};

pub use caller::{Caller, FrontEndKind, Principal};
pub use entry::{AccessLogEntry, BatchItem, LoggedRequest, SentReply};
pub use log::{AccessLog, AccessLogTarget};
pub use outcome::FinalStatus;
pub(crate) use permissions::AuthBasis;
pub use permissions::Permissions;

tokio::task_local! {
    /// The source of the copy that this task is writing.
    static SOURCE: String;
}

/// Runs the copy operation `work`. The access log lines of all writes that it makes record `source`
/// as the copy source.
pub fn with_copy_source<F: Future>(source: String, work: F) -> impl Future<Output = F::Output> {
    SOURCE.scope(source, work)
}

/// An operation on a file, or on the names under a prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Read a file's metadata.
    Stat,
    /// List names.
    List,
    /// Read a file's contents.
    Read,
    /// Write a file, or change its metadata.
    Write,
    /// Remove a file.
    Remove,
    /// Copy a file server-side.
    Copy,
}

impl Action {
    /// Returns whether the action requires a writable mount.
    pub(crate) fn is_mutation(self) -> bool {
        matches!(self, Self::Write | Self::Remove | Self::Copy)
    }

    /// Returns the IAM action required for `key`, which may name a version.
    pub(crate) fn iam_action(self, key: &str) -> &'static str {
        match self {
            Self::Stat | Self::Read if key.contains('\0') => action::GET_VERSION,
            Self::Stat | Self::Read => action::GET,
            Self::List => action::LIST,
            Self::Write | Self::Copy => action::PUT,
            Self::Remove => action::DELETE,
        }
    }

    /// Returns the operation name used in S3 access logs, without the front end prefix.
    fn log_name(self) -> &'static str {
        match self {
            Self::Stat => "HEAD.OBJECT",
            Self::List => "GET.BUCKET",
            Self::Read => "GET.OBJECT",
            Self::Write => "PUT.OBJECT",
            Self::Remove => "DELETE.OBJECT",
            Self::Copy => "COPY.OBJECT",
        }
    }
}

/// The access log record of an admitted call, kept until the call ends.
#[derive(Debug, Default)]
pub(crate) struct AccessRecord(Option<Box<CallDetails>>);

/// The result of a policy evaluation, for the access log.
#[derive(Debug)]
pub(crate) struct Decision {
    pub(crate) identity: Arc<Identity>,
    pub(crate) action: String,
    pub(crate) verdict: PolicyDecision,
}

/// The details of a call that are written to the access log.
#[derive(Debug)]
struct CallDetails {
    log: Arc<AccessLog>,
    caller: Caller,
    action: Action,
    mount: MountName,
    /// A key, or the prefix of a listing.
    key: String,
    started: Duration,
    bytes_sent: AtomicU64,
    /// The part of `bytes_sent` whose reads were not served from the cache.
    bytes_missed: AtomicU64,
    found: Option<FoundVersion>,
    decision: Option<Decision>,
    error: Option<(ErrorKind, String)>,
    progress: Progress,
    /// The source of a copy, a hard link or a rename.
    source: Option<String>,
}

/// How far a mutating call has progressed. Determines which outcome is logged if the call is
/// cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Admitted,
    Sent,
    Completed,
}

/// The file version that a call accessed, and its cache outcome (such as hit or miss).
#[derive(Debug, Clone)]
struct FoundVersion {
    length: u64,
    version: Version,
    outcome: CacheOutcome,
    live: Option<LiveOutcome>,
}

impl AccessLog {
    /// Starts the access log record of a call. Internal and peer calls are logged only if they
    /// modify a store.
    pub(crate) fn begin(
        self: &Arc<Self>,
        caller: &Caller,
        action: Action,
        mount: &MountName,
        key: &str,
    ) -> AccessRecord {
        if matches!(caller.front_end, FrontEndKind::Node | FrontEndKind::Larder)
            && !action.is_mutation()
        {
            return AccessRecord(None);
        }
        let writes = matches!(action, Action::Write | Action::Copy);
        AccessRecord(Some(Box::new(CallDetails {
            log: Arc::clone(self),
            caller: caller.clone(),
            action,
            mount: mount.clone(),
            key: key.to_owned(),
            started: self.clock().elapsed(),
            bytes_sent: AtomicU64::new(0),
            bytes_missed: AtomicU64::new(0),
            found: None,
            decision: None,
            error: None,
            progress: Progress::Admitted,
            source: writes.then(|| SOURCE.try_with(String::clone).ok()).flatten(),
        })))
    }
}

impl AccessRecord {
    /// Records the result of the call, or of one of its steps, and returns it.
    pub(crate) fn record_result<T>(&mut self, result: Result<T>) -> Result<T> {
        if let (Some(details), Err(error)) = (&mut self.0, &result) {
            details.error = Some((error.kind(), error.to_string()));
        }
        result
    }

    /// Runs `change`, an authorized store mutation, and records its result. If the future is
    /// cancelled, the outcome is logged as unknown, since the store may still complete the change.
    pub(crate) async fn run<T>(&mut self, change: impl Future<Output = Result<T>>) -> Result<T> {
        self.set_progress(Progress::Sent);
        let result = change.await;
        self.set_progress(Progress::Completed);
        self.record_result(result)
    }

    /// Records the source of a copy, a hard link or a rename.
    pub(crate) fn set_source(&mut self, source: &Path) {
        if let Some(details) = &mut self.0 {
            details.source = Some(source.to_string());
        }
    }

    fn set_progress(&mut self, progress: Progress) {
        if let Some(details) = &mut self.0 {
            details.progress = progress;
        }
    }

    /// Records the policy decision.
    pub(crate) fn record_decision(
        &mut self,
        identity: &Arc<Identity>,
        action: &str,
        verdict: PolicyDecision,
    ) {
        if let Some(details) = &mut self.0 {
            let identity = Arc::clone(identity);
            details.decision = Some(Decision { identity, action: action.to_owned(), verdict });
        }
    }

    /// Records the version that was found.
    pub(crate) fn record_version(&mut self, status: &FileStatus, outcome: CacheOutcome) {
        if let Some(details) = &mut self.0 {
            let length = status.length;
            let version = status.version.clone();
            details.found = Some(FoundVersion { length, version, outcome, live: None });
        }
    }

    /// Has the log show the outcome that a streaming read has at its end.
    pub(crate) fn follow_outcome(&mut self, head: &ReadHead) {
        if let Some(found) = self.0.as_mut().and_then(|it| it.found.as_mut()) {
            found.live.clone_from(&head.live);
        }
    }

    /// Counts bytes returned to the caller.
    pub(crate) fn add_bytes_sent(&self, bytes: u64) {
        if let Some(details) = &self.0 {
            details.bytes_sent.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Records how one read of an open file was served.
    pub(crate) fn record_read(&self, bytes: u64, outcome: CacheOutcome) {
        if let (Some(details), CacheOutcome::Part | CacheOutcome::Miss) = (&self.0, outcome) {
            details.bytes_missed.fetch_add(bytes, Ordering::Relaxed);
        }
    }
}

impl Drop for CallDetails {
    fn drop(&mut self) {
        if let Some(FoundVersion { outcome, live: Some(live), .. }) = &mut self.found {
            *outcome = *live.lock();
        }
        let missed = *self.bytes_missed.get_mut();
        let sent = *self.bytes_sent.get_mut();
        if let Some(found) = self.found.as_mut().filter(|_| missed > 0) {
            let outcome = if missed < sent { CacheOutcome::Part } else { CacheOutcome::Miss };
            found.outcome = found.outcome.max(outcome);
        }
        match self.caller.entry.take() {
            Some(entry) => entry.merge_call(self),
            None => _ = self.write_own_line(),
        }
    }
}

impl CallDetails {
    fn status(&self) -> FinalStatus {
        match (&self.error, self.progress) {
            (Some((kind, _)), _) => FinalStatus::of_error(*kind),
            (None, Progress::Sent) => FinalStatus::Unknown,
            (None, Progress::Admitted) if self.action.is_mutation() => FinalStatus::Allowed,
            (None, _) => FinalStatus::Ok,
        }
    }

    /// Writes a separate log line for this call, unless it is a kind that is not logged. Returns
    /// whether a line was written.
    fn write_own_line(&self) -> bool {
        let is_logged = match self.status() {
            FinalStatus::Denied => true,
            // The change is logged when it is executed.
            FinalStatus::Allowed => false,
            // Skip lookups: a program may stat hundreds of names before it opens one.
            _ => self.action != Action::Stat,
        };
        if is_logged {
            self.log.write(|line| line.access(self, self.caller.front_end.log_prefix()));
        }
        is_logged
    }
}
